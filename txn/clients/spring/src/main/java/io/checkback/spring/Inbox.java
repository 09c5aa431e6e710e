package io.checkback.spring;

import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicReference;
import org.apache.rocketmq.common.message.MessageExt;
import org.springframework.dao.DuplicateKeyException;
import org.springframework.jdbc.BadSqlGrammarException;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;
import org.springframework.util.Assert;

/**
 * Lets a message change the database once, however often it is delivered. {@link InboxListener} uses this class; call
 * it directly from a consumer of your own. This class is thread-safe.
 */
public class Inbox {
    private static final String WHERE_KEY = " WHERE consumer_group = ? AND topic = ? AND tag = ? AND message_key = ?";
    private static final String SELECT_ROW = "SELECT born_ms FROM checkback_inbox" + WHERE_KEY;
    private static final String RAISE_BORN = "UPDATE checkback_inbox SET born_ms = GREATEST(born_ms, ?)" + WHERE_KEY;
    /** Finds a row only if the message must be rejected. */
    private static final String SELECT_HORIZON = "SELECT horizon_ms FROM checkback_inbox_horizon"
            + " WHERE consumer_group = ? AND topic = ? AND horizon_ms > ? AND allow_until_ms <= ?";
    /** A message that was born this close to the present is after every horizon, so its delivery needs no query. */
    private static final long RECENT_MS = 3_600_000;

    private final Database database;
    private final TransactionTemplate transaction;
    /** Null if the database has no shards. */
    private final ShardRouter router;
    /** Null if the DataSource chooses. */
    private final String shard;

    /** Creates an inbox in the database of a JDBC or JPA transaction manager. */
    public Inbox(PlatformTransactionManager transactions) {
        this(transactions, null);
    }

    /** Creates an inbox on a routing DataSource. The router may be null if the starter knows the sharding library. */
    public Inbox(PlatformTransactionManager transactions, ShardRouter router) {
        this.database = new Database(transactions);
        this.transaction = new TransactionTemplate(transactions);
        this.router = router == null ? ShardRouters.builtIn(database.jdbc().getDataSource()) : router;
        this.shard = null;
    }

    private Inbox(Inbox original, TransactionTemplate transaction, String shard) {
        this.database = original.database;
        this.transaction = transaction;
        this.router = original.router;
        this.shard = shard;
    }

    /** Returns the inbox of one shard. Choose the shard from the message alone, so that a duplicate finds its row. */
    public Inbox onShard(String shard) {
        requireRouter();
        Assert.hasText(shard, "the name of the shard is empty");
        return new Inbox(this, transaction, shard);
    }

    void requireRouter() {
        Assert.state(router != null, "the inbox cannot choose a shard: declare a ShardRouter bean");
    }

    /**
     * Runs the handler in a new transaction, unless the group has already handled the message. Acknowledge the message
     * if this method returns, and let the broker deliver it again if it throws. It also throws for a message whose row
     * may have been deleted.
     *
     * @return false if the message was a duplicate and the handler did not run
     * @throws DatabaseUnavailableException if the caller should wait and call this method again
     */
    public boolean handle(String group, MessageExt message, Runnable handler) {
        return handle(InboxRow.of(group, message), handler);
    }

    /**
     * Runs the handler only for the first message with this business key, in each group, topic and tag. The checker
     * deletes the key after seven days.
     */
    public boolean handle(String group, MessageExt message, String businessKey, Runnable handler) {
        return handle(InboxRow.of(group, message).withKey(businessKey), handler);
    }

    private boolean handle(InboxRow row, Runnable handler) {
        if (TransactionSynchronizationManager.isActualTransactionActive()) {
            throw new CheckbackException("the inbox commits its own transaction: call handle outside of one");
        }
        if (shard == null) {
            return runOnce(row, handler);
        }
        var isNew = new AtomicReference<Boolean>();
        router.runOn(shard, () -> isNew.set(runOnce(row, handler)));
        Assert.state(isNew.get() != null, "the ShardRouter must run the work, and must not catch its exceptions");
        return isNew.get();
    }

    private boolean runOnce(InboxRow row, Runnable handler) {
        var isNew = new AtomicBoolean();
        boolean isCommitted = false;
        try {
            transaction.executeWithoutResult(status -> {
                isNew.set(insert(row));
                if (isNew.get()) {
                    requireRemembered(row);
                    handler.run();
                    // After a deadlock that the handler caught, MySQL would commit the later statements without the row.
                    requireRow(row, "its transaction was rolled back; the handler must not swallow SQL errors");
                }
            });
            isCommitted = true;
            readBack(row, isNew.get());
        } catch (RuntimeException failure) {
            // Only the handler and its commit can fail because of the message.
            if ((isNew.get() && !isCommitted) || failure instanceof CheckbackException) {
                throw failure;
            }
            throw new DatabaseUnavailableException("the database is unavailable", failure);
        }
        return isNew.get();
    }

    private void readBack(InboxRow row, boolean isNew) {
        // A commit can report success although the database rolled back, so only the row proves the effect.
        var cause = isNew ? "its transaction did not commit" : "the database is not durable; set fsync = on";
        if (requireRow(row, cause) < row.bornMs()) {
            // The row must stay until the horizon has passed this younger copy, too.
            transaction.executeWithoutResult(status -> {
                database.inTransaction().update(RAISE_BORN, row.bornAndPrimaryKey());
                requireRow(row, "its row has just been deleted");
            });
        }
    }

    PlatformTransactionManager transactionManager() {
        return transaction.getTransactionManager();
    }

    /** Runs after the insert: a cleaner that made room for it has raised the horizon before. */
    private void requireRemembered(InboxRow row) {
        long nowMs = System.currentTimeMillis();
        if (Math.abs(nowMs - row.bornMsOr(nowMs)) < RECENT_MS) {
            return;
        }
        var horizons = database.jdbc().queryForList(SELECT_HORIZON, Long.class, row.horizonQuery(nowMs));
        if (!horizons.isEmpty()) {
            throw new CheckbackException("message " + row.messageId() + " is older than the inbox's horizon (born_ms "
                    + row.bornMs() + ", horizon_ms " + horizons.get(0) + "), so it may have had its effect:"
                    + " to handle it anyway, set allow_until_ms in checkback_inbox_horizon");
        }
    }

    /** Returns the row's {@code born_ms}. */
    private long requireRow(InboxRow row, String cause) {
        var times = database.jdbc().queryForList(SELECT_ROW, Long.class, row.primaryKey());
        if (times.isEmpty()) {
            throw new CheckbackException("message " + row.messageId() + " is not in the inbox: " + cause);
        }
        return times.get(0);
    }

    private boolean insert(InboxRow row) {
        try {
            var columns = row.columns(System.currentTimeMillis());
            return database.inTransaction().update(database.dialect().insertInbox, columns) == 1;
        } catch (DuplicateKeyException taken) {
            return false;
        } catch (BadSqlGrammarException cause) {
            throw new DatabaseUnavailableException(
                    "checkback_inbox is missing or not writable: " + Database.MIGRATION_ADVICE, cause);
        }
    }
}
