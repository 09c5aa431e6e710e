package io.checkback.spring;

import java.nio.ByteBuffer;
import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collection;
import java.util.Comparator;
import java.util.HashSet;
import java.util.List;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicReference;
import java.util.concurrent.locks.LockSupport;
import java.util.function.Consumer;
import java.util.function.Function;
import java.util.function.IntConsumer;
import org.apache.commons.logging.Log;
import org.apache.commons.logging.LogFactory;
import org.springframework.core.NestedExceptionUtils;
import org.springframework.dao.DataAccessException;
import org.springframework.jdbc.BadSqlGrammarException;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.core.RowMapper;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;
import org.springframework.util.Assert;

/** The inbox's algorithm in one database or shard: check, commit and confirm, as docs/reference/sql-contract.md describes them. */
final class InboxDatabase {
    private static final Log LOG = LogFactory.getLog(InboxDatabase.class);
    private static final Duration DEFAULT_TIMEOUT = Duration.ofMinutes(1);
    private static final long CHECK_INTERVAL_NANOS = TimeUnit.SECONDS.toNanos(10);
    /** The time in which a connected standby must catch up. */
    private static final long STANDBY_TIMEOUT_NANOS = TimeUnit.SECONDS.toNanos(5);
    /** Cleanup cannot have deleted the row of a message that is younger than this, so the horizon is not queried. */
    private static final long RECENT_MS = 3_600_000;
    private static final int MAX_CONFLICT_RETRIES = 20;
    private static final int MAX_SELECTED_KEYS = 256;
    /** A connection that does not answer a ping in this time counts as lost. */
    private static final int PING_TIMEOUT_SECONDS = 3;
    private static final String ENDED_EARLY =
            "the transaction has ended early (a handler must not commit, roll back or swallow an SQL error)";
    private static final String NO_STANDBY = "no synchronous standby has confirmed the commit: start the standby,"
            + " and on PostgreSQL grant pg_read_all_stats to this role";

    /** A commit that is not yet confirmed. The epoch is that of the server before it, or null without synchronous standbys. */
    record CommitResult(boolean isNew, Long epoch) {}

    private record ServerStatus(Long epoch, long written, long replicated, long readAtNanos) {}

    /** Rejects a batch before its handler, because of its messages. */
    private static final class RejectedBatchException extends CheckbackException {
        private static final long serialVersionUID = 1;

        RejectedBatchException(String message) {
            super(message);
        }
    }

    final Outage outage = new Outage();
    private final Database database;
    /** Runs its argument with the routing key of this shard. */
    private final Consumer<Runnable> route;
    /** The quoted schema that all statements name, whatever a handler sets on its session. It is empty until the first check. */
    private final AtomicReference<String> schema = new AtomicReference<>("");
    /** Null after a failure. */
    private volatile ServerStatus checked;

    InboxDatabase(Database database, Consumer<Runnable> route) {
        this.database = database;
        this.route = route;
    }

    InboxCall newCall() {
        return new InboxCall(this::abort);
    }

    private void abort(InboxCall call) {
        checked = null;
        route.accept(() -> {
            // A handler that never returns must not keep its place in the pool.
            call.abortConnection(database::evict);
            if (!call.hasRunHandler && !call.isInserting) {
                database.discardIdleConnections();
            }
        });
    }

    /** Returns false during an outage, and then checks the database from time to time. */
    boolean isAvailable() {
        return !outage.lasts(() -> {
            var call = newCall();
            Watchdog.<Long>supervise(call, () -> check(call), (epoch, failure) -> outage.endCheck(failure == null), () -> {});
        });
    }

    /** Fails unless a commit would be durable, on a primary, and confirmed by its standbys. Returns the server's epoch. */
    Long check(InboxCall call) {
        if (schema.get().isEmpty()) {
            var found = transact(call, TransactionDefinition.withDefaults(), this::findSchema);
            // Another worker may have been faster, and its handler may have changed this session.
            schema.updateAndGet(known -> known.isEmpty() ? found : known);
        }
        var status = transact(call, TransactionDefinition.withDefaults(), jdbc -> {
            // This matches no row, but needs the table and a writable server.
            execute(jdbc, InboxStatement.RETAIN, List.of(new InboxRow(0, 0, new byte[0], null)));
            if (query(jdbc, InboxStatement.DURABLE, List.of(), (row, index) -> true).isEmpty()) {
                throw new DatabaseUnavailableException(
                        "the database could lose commits in a power cut or a failover: "
                                + "see docs/reference/limits.md#what-a-database-must-provide. "
                                + "To accept PostgreSQL's fsync=off, as on Neon or in tests, "
                                + "run `UPDATE checkback_schema SET allow_fsync_off = true` after migration 2", null);
            }
            return readStatus(jdbc);
        });
        checked = status;
        return status.epoch();
    }

    static Duration handlerTimeout(TransactionDefinition definition) {
        return definition.getTimeout() > 0 ? Duration.ofSeconds(definition.getTimeout()) : DEFAULT_TIMEOUT;
    }

    /** Inserts the rows and runs the handler in one transaction. Nothing may be acknowledged before {@link #confirm}. */
    CommitResult commit(InboxCall call, TransactionDefinition definition, List<InboxRow> rows, Runnable handler) {
        var status = checked;
        boolean isRecent = status != null && System.nanoTime() - status.readAtNanos() < CHECK_INTERVAL_NANOS;
        Long epoch = isRecent ? status.epoch() : check(call);
        var timeout = handlerTimeout(definition);
        for (int retries = 0; ; retries++) {
            try {
                return new CommitResult(transact(call, definition, jdbc -> insertAndHandle(call, jdbc, rows, handler, timeout)), epoch);
            } catch (RuntimeException failure) {
                if (!SqlErrors.isConflict(failure) || retries == MAX_CONFLICT_RETRIES) {
                    throw failure;
                }
            }
            // A conflict is no fault of the message. Random pauses separate the rivals.
            pause(ThreadLocalRandom.current().nextLong(Math.min(5L << retries, 500)));
        }
    }

    /** Returns the keys of those rows that no failover can lose. A commit may report success after a rollback. */
    Set<ByteBuffer> confirm(InboxCall call, List<InboxRow> rows, Collection<CommitResult> commits) {
        return transact(call, TransactionDefinition.withDefaults(), jdbc -> {
            if (database.dialect() == Dialect.POSTGRESQL) {
                execute(jdbc, InboxStatement.PREFER_INDEX, List.of());
            }
            Set<ByteBuffer> keys = new HashSet<>();
            for (int from = 0; from < rows.size(); from += MAX_SELECTED_KEYS) {
                var part = padded(rows.subList(from, Math.min(from + MAX_SELECTED_KEYS, rows.size())));
                List<ByteBuffer> found = query(jdbc, InboxStatement.SELECT, part, (row, index) -> ByteBuffer.wrap(row.getBytes(1)));
                keys.addAll(found);
            }
            var first = readStatus(jdbc);
            var status = first;
            for (long pauseMs = 1; ; pauseMs = Math.min(2 * pauseMs, 200)) {
                var epoch = status.epoch();
                if (!commits.stream().allMatch(commit -> Objects.equals(commit.epoch(), epoch))) {
                    throw new DatabaseUnavailableException("the primary or its standbys have changed since the commit", null);
                }
                if (status.replicated() >= first.written()) {
                    return keys;
                }
                if (System.nanoTime() - first.readAtNanos() > STANDBY_TIMEOUT_NANOS) {
                    throw new DatabaseUnavailableException(NO_STANDBY, null);
                }
                pause(pauseMs);
                status = readStatus(jdbc);
            }
        });
    }

    /** Repeats a row up to a power of two, so that a connection prepares only a few statements. */
    private static List<InboxRow> padded(List<InboxRow> rows) {
        var padded = new ArrayList<>(rows);
        while (Integer.bitCount(padded.size()) != 1) {
            padded.add(rows.get(0));
        }
        return padded;
    }

    private String findSchema(JdbcTemplate jdbc) {
        if (database.dialect() == Dialect.POSTGRESQL) {
            var only = query(jdbc, InboxStatement.ONLY_SCHEMA, List.of(), (row, index) -> row.getString(1));
            if (!only.isEmpty()) {
                return only.get(0);
            }
            execute(jdbc, InboxStatement.DEFAULT_ROLE, List.of());
            execute(jdbc, InboxStatement.DEFAULT_PATH, List.of());
        }
        var found = query(jdbc, InboxStatement.SCHEMA, List.of(), (row, index) -> row.getString(1));
        if (found.isEmpty()) {
            throw new DatabaseUnavailableException("checkback_inbox is missing: " + Database.MIGRATION_ADVICE
                    + ". If several schemas have it, set the search_path in the connection's options or on its role", null);
        }
        return found.get(0);
    }

    /** Returns false for a duplicate. */
    private boolean insertAndHandle(InboxCall call, JdbcTemplate jdbc, List<InboxRow> rows, Runnable handler, Duration timeout) {
        var dialect = database.dialect();
        if (dialect == Dialect.MYSQL) {
            runAfterEnd(jdbc.execute((Connection it) -> it), dialect.text(InboxStatement.END));
            send(call, jdbc, statement(InboxStatement.BEGIN, rows, null), rows, timeout);
        }
        boolean guardsEarly = dialect == Dialect.POSTGRESQL && database.acceptsSeveralStatements();
        var insert = statement(InboxStatement.INSERT, rows, guardsEarly ? dialect.text(InboxStatement.GUARD) : null);
        call.isInserting = true;
        int inserted = send(call, jdbc, insert, rows, timeout);
        call.isInserting = false;
        if (inserted < rows.size()) {
            if (rows.size() > 1) {
                // No portable statement says which rows an insert has skipped, so the caller splits the batch.
                throw new RejectedBatchException("the batch has a duplicate");
            }
            var retain = statement(InboxStatement.RETAIN, rows, guardsEarly ? dialect.text(InboxStatement.RELEASE) : null);
            send(call, jdbc, retain, rows, timeout);
            return false;
        }
        requireRemembered(jdbc, rows);
        if (dialect == Dialect.POSTGRESQL && !guardsEarly) {
            send(call, jdbc, statement(InboxStatement.GUARD, rows, null), rows, timeout);
        }
        call.extend(timeout);
        call.hasRunHandler = true;
        long beganNanos = System.nanoTime();
        try {
            handler.run();
        } finally {
            call.hasHandlerEndedInTime = System.nanoTime() - beganNanos <= timeout.toNanos();
        }
        if (!call.hasHandlerEndedInTime) {
            throw new CheckbackException("the handler has exceeded its timeout of " + timeout.toSeconds() + " s");
        }
        // If the release fails, this COMMIT commits nothing. If it succeeds, pgjdbc sends nothing for Spring's commit.
        boolean commits = guardsEarly && database.hasOnlyCommitLeft();
        try {
            int released = send(call, jdbc, statement(InboxStatement.RELEASE, rows, commits ? "COMMIT" : null), rows, timeout);
            if (dialect == Dialect.MYSQL && released != rows.size()) {
                throw new CheckbackException(ENDED_EARLY);
            }
        } catch (DataAccessException cause) {
            throw commits && !SqlErrors.isGuardMissing(cause) ? cause : new CheckbackException(ENDED_EARLY, cause);
        }
        return true;
    }

    /** Call it after the insert. Cleanup raises the horizon before it deletes, so the check then misses no deletion. */
    private void requireRemembered(JdbcTemplate jdbc, List<InboxRow> rows) {
        for (InboxRow oldest : rows.stream().sorted(Comparator.comparingLong(InboxRow::bornMs)).toList()) {
            if (System.currentTimeMillis() - oldest.bornMs() < RECENT_MS) {
                return;
            }
            List<Long> found = query(jdbc, InboxStatement.HORIZON, List.of(oldest), (row, index) -> row.getLong(1));
            if (found.isEmpty()) {
                return;
            }
            // 0 stands for an exemption, which says nothing about the next row.
            if (found.get(0) != 0L) {
                throw new RejectedBatchException("the message is older than the inbox's horizon (born_ms " + oldest.bornMs()
                        + ", horizon_ms " + found.get(0) + "), so it may have had its effect: to handle it anyway,"
                        + " set allow_until_ms in checkback_inbox_horizon for subscription_id " + oldest.subscriptionId());
            }
        }
    }

    /** Fails unless the server is a primary whose synchronous standbys are connected. */
    private ServerStatus readStatus(JdbcTemplate jdbc) {
        long nowNanos = System.nanoTime();
        var found = query(jdbc, InboxStatement.STATUS, List.of(), (row, index) -> {
            if (row.getLong("is_primary") != 1) {
                throw new DatabaseUnavailableException("the server is read-only", null);
            }
            if (row.getObject("replicated") == null) {
                throw new DatabaseUnavailableException(NO_STANDBY, null);
            }
            return new ServerStatus(row.getLong("epoch"), row.getLong("written"), row.getLong("replicated"), nowNanos);
        });
        return found.isEmpty() ? new ServerStatus(null, 0, 0, nowNanos) : found.get(0);
    }

    /** Throws {@link DatabaseUnavailableException} unless a message may have caused the failure. */
    private <T> T transact(InboxCall call, TransactionDefinition definition, Function<JdbcTemplate, T> work) {
        call.extend(Duration.ZERO);
        call.hasRunHandler = false;
        call.hasHandlerEndedInTime = false;
        call.hasRolledBack = false;
        var result = new AtomicReference<T>();
        // Spring throws another exception if the rollback fails, too.
        var workFailure = new AtomicReference<RuntimeException>();
        route.accept(() -> {
            try {
                result.set(new TransactionTemplate(database.transactions(), definition).execute(status -> {
                    try {
                        return work.apply(join(call));
                    } catch (RuntimeException failure) {
                        workFailure.set(failure);
                        discardIfWrongServer(call, failure);
                        throw failure;
                    }
                }));
            } catch (RuntimeException thrown) {
                checked = null;
                var failure = Objects.requireNonNullElse(workFailure.get(), thrown);
                if (call.hasRunHandler && failure instanceof DatabaseUnavailableException) {
                    throw new CheckbackException("the handler has failed", failure);
                }
                throw call.hasRunHandler || failure instanceof RejectedBatchException ? failure : asOutage(failure);
            }
        });
        Assert.state(result.get() != null, "the ShardRouter must run the work, and must not catch its exceptions");
        return result.get();
    }

    private JdbcTemplate join(InboxCall call) {
        var jdbc = database.inboxJdbc();
        Connection connection = jdbc.execute((Connection it) -> DataSourceUtils.getTargetConnection(it));
        call.setConnection(connection);
        afterCompletion(status -> {
            call.hasRolledBack = call.hasRunHandler && status != TransactionSynchronization.STATUS_COMMITTED && isAlive(connection);
            call.setConnection(null);
        });
        return jdbc;
    }

    /** A rollback without an error is no proof, because a pool or JPA may skip it on a broken connection. */
    private static boolean isAlive(Connection connection) {
        try {
            return connection.isValid(PING_TIMEOUT_SECONDS);
        } catch (SQLException | RuntimeException lost) {
            return false;
        }
    }

    /** After a switchover, only a new connection reaches the new primary. */
    private void discardIfWrongServer(InboxCall call, RuntimeException failure) {
        if (!call.hasRunHandler && (failure instanceof DatabaseUnavailableException || SqlErrors.isReadOnly(failure))) {
            call.abortConnection(connection -> {});
            database.discardIdleConnections();
        }
    }

    private static DatabaseUnavailableException asOutage(RuntimeException failure) {
        if (failure instanceof DatabaseUnavailableException known) {
            return known;
        }
        var message = failure instanceof BadSqlGrammarException
                ? "checkback_inbox is missing or not writable: " + Database.MIGRATION_ADVICE
                : "the inbox cannot use its database: " + NestedExceptionUtils.getMostSpecificCause(failure);
        return new DatabaseUnavailableException(message, failure);
    }

    private static void runAfterEnd(Connection connection, String sql) {
        afterCompletion(status -> {
            try (var statement = connection.createStatement()) {
                statement.execute(sql);
            } catch (SQLException lost) {
                LOG.debug("the session's timeout was not restored", lost);
            }
        });
    }

    /** Spring releases a transaction's connection only after this callback. */
    private static void afterCompletion(IntConsumer action) {
        TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
            @Override
            public void afterCompletion(int status) {
                action.accept(status);
            }
        });
    }

    private Dialect.Sql statement(InboxStatement name, List<InboxRow> rows, String next) {
        return database.dialect().statement(name, rows.size(), schema.get(), next);
    }

    private void execute(JdbcTemplate jdbc, InboxStatement name, List<InboxRow> rows) {
        var sql = statement(name, rows, null);
        jdbc.execute(sql.text(), (PreparedStatement statement) -> {
            bind(statement, sql, rows, Duration.ZERO);
            return statement.execute();
        });
    }

    /** Executes a request of the handler's transaction. Returns the number of rows that its first statement has changed. */
    private static int send(InboxCall call, JdbcTemplate jdbc, Dialect.Sql sql, List<InboxRow> rows, Duration timeout) {
        return jdbc.execute(sql.text(), (PreparedStatement statement) -> {
            if (call.isSupervised) {
                // For the transaction's timeout, the driver would wake a timer thread at each statement.
                statement.setQueryTimeout(0);
            }
            bind(statement, sql, rows, timeout);
            statement.execute();
            return statement.getUpdateCount();
        });
    }

    private <T> List<T> query(JdbcTemplate jdbc, InboxStatement name, List<InboxRow> rows, RowMapper<T> mapper) {
        var sql = statement(name, rows, null);
        return jdbc.query(sql.text(), statement -> bind(statement, sql, rows, Duration.ZERO), mapper);
    }

    private static void bind(PreparedStatement statement, Dialect.Sql sql, List<InboxRow> rows, Duration timeout) throws SQLException {
        long nowMs = System.currentTimeMillis();
        int index = 0;
        for (var placeholder : sql.placeholders()) {
            var row = rows.get(placeholder.row());
            index++;
            switch (placeholder.name()) {
                case "subscription_id" -> statement.setLong(index, row.subscriptionId());
                case "born_ms" -> statement.setLong(index, row.bornMs());
                case "row_key" -> statement.setBytes(index, row.rowKey());
                case "message_id" -> statement.setBytes(index, row.messageId());
                case "now_ms" -> statement.setLong(index, nowMs);
                case "timeout_ms" -> statement.setLong(index, timeout.toMillis());
                default -> throw new IllegalStateException("no value is named " + placeholder.name() + " in " + sql.text());
            }
        }
    }

    private static void pause(long durationMs) {
        LockSupport.parkNanos(TimeUnit.MILLISECONDS.toNanos(durationMs));
    }
}
