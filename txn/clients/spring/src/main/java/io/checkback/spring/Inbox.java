package io.checkback.spring;

import java.sql.SQLException;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicReference;
import java.util.concurrent.locks.LockSupport;
import java.util.function.BooleanSupplier;
import java.util.function.Supplier;
import javax.sql.DataSource;
import org.apache.rocketmq.common.message.MessageExt;
import org.springframework.dao.DuplicateKeyException;
import org.springframework.jdbc.BadSqlGrammarException;
import org.springframework.jdbc.datasource.lookup.AbstractRoutingDataSource;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;
import org.springframework.util.Assert;

/**
 * Lets a message change the database once, however often it is delivered. {@link InboxListener} uses this class; call
 * it directly from a consumer of your own. This class is thread-safe.
 */
public class Inbox {
    /** Keeps Pgpool-II from sending a query to a standby, which may lag. */
    static final String ON_PRIMARY = "/*NO LOAD BALANCE*/ ";
    private static final String WHERE_KEY = " WHERE row_key = ?";
    private static final String SELECT_ROW = ON_PRIMARY + "SELECT born_ms FROM checkback_inbox" + WHERE_KEY;
    private static final String RAISE_BORN = "UPDATE checkback_inbox SET born_ms = GREATEST(born_ms, ?)" + WHERE_KEY;
    /** Finds a row only if the message must be rejected. */
    private static final String SELECT_HORIZON = ON_PRIMARY + "SELECT horizon_ms FROM checkback_inbox_horizon"
            + " WHERE subscription_id = ? AND horizon_ms > ? AND allow_until_ms <= ?";
    /** Cleanup cannot have deleted the row of a message that is younger than this, so the horizon is not queried. */
    private static final long RECENT_MS = 3_600_000;
    /** Changes nothing, but fails on a read-only server. */
    private static final String PROBE = "UPDATE checkback_inbox SET born_ms = 0 WHERE row_key = ''";
    /** After this many deadlocks or serialization failures in a row, the delivery fails. */
    private static final int MAX_CONFLICT_RETRIES = 20;
    private static final long MIN_CONFLICT_BACKOFF_MS = 5;
    private static final long MAX_CONFLICT_BACKOFF_MS = 500;

    private final Database database;
    private final ServerSessions sessions;
    private final TransactionTemplate transaction;
    /** Null if the database has no shards. */
    private final ShardRouter router;
    /** The shard that was passed to {@link #onShard}, or null if the DataSource chooses the database. */
    private final String shard;

    /** Creates an inbox in the database of a JDBC or JPA transaction manager. */
    public Inbox(PlatformTransactionManager transactions) {
        this(transactions, null);
    }

    /** Creates an inbox on a routing DataSource. The router may be null if the starter knows the sharding library. */
    public Inbox(PlatformTransactionManager transactions, ShardRouter router) {
        this.database = new Database(transactions);
        this.sessions = new ServerSessions(database);
        this.transaction = new TransactionTemplate(transactions);
        this.router = router == null ? ShardRouters.builtIn(database.dataSource()) : router;
        this.shard = null;
    }

    private Inbox(Inbox original, TransactionTemplate transaction, String shard) {
        this.database = original.database;
        this.sessions = original.sessions;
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

    /** Returns an inbox whose handlers run with the isolation and the timeout of this definition. */
    public Inbox withTransaction(TransactionDefinition definition) {
        Assert.isTrue(!definition.isReadOnly(), "the inbox writes a row, so its transaction cannot be read-only");
        var template = new TransactionTemplate(transactionManager(), definition);
        template.setPropagationBehavior(TransactionDefinition.PROPAGATION_REQUIRED);
        return new Inbox(this, template, shard);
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
     * Runs the handler only for the first message with this business key, in each group, topic and tag. The relay
     * deletes the key after seven days.
     */
    public boolean handle(String group, MessageExt message, String businessKey, Runnable handler) {
        return handle(InboxRow.of(group, message).withKey(businessKey), handler);
    }

    private boolean handle(InboxRow row, Runnable handler) {
        if (TransactionSynchronizationManager.isActualTransactionActive()) {
            throw new CheckbackException("the inbox commits its own transaction: call handle outside of one");
        }
        try {
            return inShard(() -> {
                boolean isNew = retryConflicts(() -> runOnce(row, handler));
                readBack(row, isNew);
                return isNew;
            });
        } catch (DatabaseUnavailableException outage) {
            if (!isRouting()) {
                outage.probe = () -> inOwnTransaction(() -> database.jdbc().update(PROBE));
            }
            throw outage;
        }
    }

    private boolean inShard(BooleanSupplier work) {
        if (shard == null) {
            return work.getAsBoolean();
        }
        var result = new AtomicReference<Boolean>();
        router.runOn(shard, () -> result.set(work.getAsBoolean()));
        Assert.state(result.get() != null, "the ShardRouter must run the work, and must not catch its exceptions");
        return result.get();
    }

    private static boolean retryConflicts(BooleanSupplier work) {
        for (int retries = 0; ; retries++) {
            try {
                return work.getAsBoolean();
            } catch (RuntimeException failure) {
                if (!SqlErrors.isConflict(failure) || retries == MAX_CONFLICT_RETRIES) {
                    throw failure;
                }
            }
            long limitMs = Math.min(MIN_CONFLICT_BACKOFF_MS << retries, MAX_CONFLICT_BACKOFF_MS);
            LockSupport.parkNanos(ThreadLocalRandom.current().nextLong(TimeUnit.MILLISECONDS.toNanos(limitMs)));
        }
    }

    private boolean runOnce(InboxRow row, Runnable handler) {
        var isNew = new AtomicBoolean();
        var bounded = new BoundedTransaction(database);
        try {
            bounded.run(transaction, () -> {
                superviseSession(bounded);
                if (insert(row)) {
                    requireRemembered(row);
                    isNew.set(true);
                    bounded.removeTimeout();
                    HandlerConnection.run(database, handler);
                    requireNoRollback(row);
                }
            });
        } catch (RuntimeException failure) {
            // Only the handler and its commit can fail because of the message.
            throw isNew.get() ? failure : asOutage(failure);
        }
        return isNew.get();
    }

    private void superviseSession(BoundedTransaction bounded) {
        sessions.endLost(shard);
        var label = sessions.label(shard);
        if (label == null) {
            return;
        }
        bounded.onLoss(() -> sessions.markLost(label));
        // If the caller has set a routing key itself, the watchdog's thread would ask another server.
        if (shard != null || !isRouting()) {
            bounded.watch(() -> mayBeWorking(label));
        }
    }

    private boolean mayBeWorking(ServerSessions.Label label) {
        try {
            return inShard(() -> inOwnTransaction(() -> sessions.isWorking(label)));
        } catch (RuntimeException failure) {
            // An exhausted pool, for example, says nothing about the session.
            return !SqlErrors.isUnreachable(failure);
        }
    }

    private boolean isRouting() {
        try {
            return router != null || database.dataSource().isWrapperFor(AbstractRoutingDataSource.class);
        } catch (SQLException unknown) {
            return true;
        }
    }

    /** After a deadlock that the handler caught, MySQL would commit the later statements without the row. */
    private void requireNoRollback(InboxRow row) {
        var cause = "its transaction was rolled back; the handler must not swallow SQL errors";
        // At SERIALIZABLE, PostgreSQL would make a SELECT conflict with the inserts of all other handlers.
        if (database.dialect() != Dialect.POSTGRESQL) {
            requireRow(row, cause);
        } else if (insert(row)) {
            throw missingRow(row, cause);
        }
    }

    /** A commit can report success although the database rolled back, so only the row proves the effect. */
    private void readBack(InboxRow row, boolean isNew) {
        var cause = isNew ? "its transaction did not commit" : "the database is not durable; set fsync = on";
        try {
            if (inOwnTransaction(() -> requireRow(row, cause)) < row.bornMs()) {
                // A resent message has a later born time. Keep the row until that duplicate has expired, too.
                inOwnTransaction(() -> {
                    database.jdbc().update(RAISE_BORN, row.bornMs(), row.rowKey());
                    return requireRow(row, "its row has just been deleted");
                });
            }
        } catch (RuntimeException failure) {
            throw asOutage(failure);
        }
    }

    /** Runs statements of the inbox without the handler's isolation and timeout. */
    private <T> T inOwnTransaction(Supplier<T> work) {
        var result = new AtomicReference<T>();
        new BoundedTransaction(database).run(new TransactionTemplate(transactionManager()), () -> result.set(work.get()));
        return result.get();
    }

    private static CheckbackException asOutage(RuntimeException failure) {
        return failure instanceof CheckbackException known
                ? known
                : new DatabaseUnavailableException("the database is unavailable", failure);
    }

    DataSource dataSource() {
        return database.dataSource();
    }

    PlatformTransactionManager transactionManager() {
        return transaction.getTransactionManager();
    }

    /**
     * Rejects a message that is older than the horizon, because cleanup may have deleted its row. Call it after the insert:
     * cleanup raises the horizon before it deletes, so the check then misses no deletion.
     */
    private void requireRemembered(InboxRow row) {
        long nowMs = System.currentTimeMillis();
        if (Math.abs(nowMs - row.bornMsOr(nowMs)) < RECENT_MS) {
            return;
        }
        var horizons = database.jdbc().queryForList(SELECT_HORIZON, Long.class, row.subscriptionId(), row.bornMs(), nowMs);
        if (!horizons.isEmpty()) {
            throw new CheckbackException("message " + row.messageId() + " is older than the inbox's horizon (born_ms "
                    + row.bornMs() + ", horizon_ms " + horizons.get(0) + "), so it may have had its effect:"
                    + " to handle it anyway, set allow_until_ms in checkback_inbox_horizon for subscription_id "
                    + row.subscriptionId());
        }
    }

    /** Returns the row's {@code born_ms}. */
    private long requireRow(InboxRow row, String cause) {
        var times = database.jdbc().queryForList(SELECT_ROW, Long.class, row.rowKey());
        if (times.isEmpty()) {
            throw missingRow(row, cause);
        }
        return times.get(0);
    }

    private static CheckbackException missingRow(InboxRow row, String cause) {
        return new CheckbackException("message " + row.messageId() + " is not in the inbox: " + cause);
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
