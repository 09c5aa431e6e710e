package io.checkback.spring.shardingsphere;

import io.checkback.spring.CheckbackException;
import java.util.Collections;
import java.util.LinkedHashSet;
import java.util.Locale;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.WeakHashMap;
import org.apache.shardingsphere.infra.session.connection.ConnectionContext;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.support.TransactionSynchronization;

/**
 * The shards that one transaction of ShardingSphere has written to.
 *
 * <p>ShardingSphere commits its shards one by one, and continues after a failure. So a row of the outbox or the inbox
 * commits atomically only with the writes in its own shard.
 */
final class ShardWrites implements TransactionSynchronization {
    /** Has at most one entry for each logical connection. */
    private static final Map<ConnectionContext, ShardWrites> CURRENT = Collections.synchronizedMap(new WeakHashMap<>());

    /** A data source of a logical database. */
    record Shard(String database, String name) {
        Shard {
            database = database.toLowerCase(Locale.ROOT);
        }
    }

    private final Set<Shard> shards = new LinkedHashSet<>();
    private JdbcTemplate pinned;

    static ShardWrites of(ConnectionContext connection) {
        // ShardingSphere-JDBC has no callback for the end of a transaction, but it resets beginMills then, and never
        // reads it. So zero means a new transaction, and the writes of the previous one are forgotten.
        var transaction = connection.getTransactionContext();
        if (transaction.getBeginMills() == 0) {
            transaction.setBeginMills(System.currentTimeMillis());
            CURRENT.remove(connection);
        }
        return CURRENT.computeIfAbsent(connection, it -> new ShardWrites());
    }

    /** Returns the shard of all writes so far. Throws if there are several. */
    Optional<Shard> only() {
        requireOneShard();
        return shards.stream().findFirst();
    }

    /** Returns the template of the shard that has the inbox's row, or null. */
    JdbcTemplate pinned() {
        return pinned;
    }

    void add(Shard shard) {
        shards.add(shard);
        requireOneShardIfPinned();
    }

    /** Rejects all writes to other shards, earlier and later ones. */
    void pin(Shard shard, JdbcTemplate jdbc) {
        pinned = jdbc;
        add(shard);
    }

    /** Checks the shards again, because the application may have caught the exception that rejected a write. */
    @Override
    public void beforeCommit(boolean readOnly) {
        requireOneShardIfPinned();
    }

    private void requireOneShardIfPinned() {
        if (pinned != null) {
            requireOneShard();
        }
    }

    private void requireOneShard() {
        if (shards.size() > 1) {
            throw new CheckbackException("the transaction writes to several shards, "
                    + shards.stream().map(Shard::name).toList() + ", which cannot commit together with a message:"
                    + " give each write the same sharding key, and change other shards in a listener");
        }
    }
}
