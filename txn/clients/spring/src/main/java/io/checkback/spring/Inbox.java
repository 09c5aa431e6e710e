package io.checkback.spring;

import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Function;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.support.DefaultTransactionDefinition;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.Assert;

/**
 * Lets a message change the database once, however often it is delivered. {@link InboxListener} uses this class; call
 * it directly from a consumer of your own. This class is thread-safe.
 */
public class Inbox {
    static final String NOT_COMMITTED =
            "the transaction did not commit: it was marked as rollback-only, or a handler committed only a part of it";
    /** The names come from messages. */
    private static final int MAX_SHARDS = 4096;

    private final Database database;
    /** Null if the database has no shards. */
    private final ShardRouter router;
    /** The database that the DataSource chooses by itself has the empty name. */
    private final Map<String, InboxDatabase> shards;
    private final TransactionDefinition definition;
    /** Each of these two may be null. */
    private final Function<ReceivedMessage, String> shardOf;
    private final Function<ReceivedMessage, String> keyOf;

    /** Creates an inbox in the database of a JDBC or JPA transaction manager. */
    public Inbox(PlatformTransactionManager transactions) {
        this(transactions, null);
    }

    /** Creates an inbox on a routing DataSource. The router may be null if the starter knows the sharding library. */
    public Inbox(PlatformTransactionManager transactions, ShardRouter router) {
        this.database = new Database(transactions);
        this.router = router == null ? ShardRouters.builtIn(database.dataSource()) : router;
        this.shards = new ConcurrentHashMap<>(Map.of("", new InboxDatabase(database, Runnable::run)));
        this.definition = TransactionDefinition.withDefaults();
        this.shardOf = null;
        this.keyOf = null;
    }

    private Inbox(Inbox original, TransactionDefinition definition,
            Function<ReceivedMessage, String> shardOf, Function<ReceivedMessage, String> keyOf) {
        this.database = original.database;
        this.router = original.router;
        this.shards = original.shards;
        this.definition = definition;
        this.shardOf = shardOf;
        this.keyOf = keyOf;
    }

    /** Returns an inbox that chooses a shard. The name must depend only on the message, so that a duplicate finds its row. */
    public Inbox withShard(Function<ReceivedMessage, String> shard) {
        Assert.state(router != null, "the inbox cannot choose a shard: declare a ShardRouter bean");
        return new Inbox(this, definition, shard, keyOf);
    }

    /**
     * Returns an inbox that handles only the first message with each business key, in each group, topic and tag. The relay
     * deletes a key after seven days.
     */
    public Inbox withKey(Function<ReceivedMessage, String> businessKey) {
        return new Inbox(this, definition, shardOf, businessKey);
    }

    /** Returns an inbox with this isolation and timeout. A handler that exceeds the timeout, by default a minute, never commits. */
    public Inbox withTransaction(TransactionDefinition wanted) {
        Assert.isTrue(!wanted.isReadOnly(), "the inbox writes a row, so its transaction cannot be read-only");
        var own = new DefaultTransactionDefinition(wanted);
        own.setPropagationBehavior(TransactionDefinition.PROPAGATION_REQUIRED);
        return new Inbox(this, own, shardOf, keyOf);
    }

    /**
     * Runs the handler in a new transaction, unless the group has already handled the message. Acknowledge the message
     * if this method returns, and let the broker deliver it again if it throws. Only the driver's timeouts limit this call.
     *
     * @return false if the message was a duplicate and the handler did not run
     * @throws DatabaseUnavailableException if the caller should wait and call this method again
     */
    public boolean handle(String group, ReceivedMessage message, Runnable handler) {
        if (TransactionSynchronizationManager.isActualTransactionActive()) {
            throw new CheckbackException("the inbox commits its own transaction: call handle outside of one");
        }
        var shard = databaseOf(message);
        var rows = List.of(rowOf(group, message));
        var commit = shard.commit(shard.newCall(), definition, rows, handler);
        if (shard.confirm(shard.newCall(), rows, List.of(commit)).isEmpty()) {
            throw new CheckbackException(NOT_COMMITTED);
        }
        return commit.isNew();
    }

    InboxRow rowOf(String group, ReceivedMessage message) {
        return InboxRow.of(group, message, keyOf);
    }

    InboxDatabase databaseOf(ReceivedMessage message) {
        if (shardOf == null) {
            return onlyDatabase();
        }
        var name = shardOf.apply(message);
        Assert.hasText(name, "the name of the shard is empty");
        Assert.state(shards.size() < MAX_SHARDS || shards.containsKey(name), "the messages name too many different shards");
        return shards.computeIfAbsent(name, it -> new InboxDatabase(database, work -> router.runOn(name, work)));
    }

    /** Returns null if the messages choose their shards. */
    InboxDatabase onlyDatabase() {
        return shardOf == null ? shards.get("") : null;
    }

    Collection<InboxDatabase> knownDatabases() {
        return shards.values();
    }

    TransactionDefinition definition() {
        return definition;
    }

    Database database() {
        return database;
    }
}
