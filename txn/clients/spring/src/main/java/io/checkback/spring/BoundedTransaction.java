package io.checkback.spring;

import com.zaxxer.hikari.HikariDataSource;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.Arrays;
import java.util.List;
import java.util.Objects;
import java.util.function.BooleanSupplier;
import java.util.function.Consumer;
import org.apache.commons.logging.Log;
import org.apache.commons.logging.LogFactory;
import org.springframework.jdbc.CannotGetJdbcConnectionException;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;
import org.springframework.util.ClassUtils;

/**
 * One transaction of the inbox, which never waits for a silent connection without limit. The inbox's own statements
 * have a network timeout. A handler's statements may take any time, so a watchdog asks the server about them instead.
 */
final class BoundedTransaction {
    private static final Log LOG = LogFactory.getLog(BoundedTransaction.class);
    private static final int NETWORK_TIMEOUT_MS = 10_000;
    private static final long WATCH_INTERVAL_MS = 5_000;
    private static final List<String> DRIVER_PACKAGES = List.of("org.postgresql.", "com.mysql.", "org.mariadb.");
    private static final boolean HAS_HIKARI =
            ClassUtils.isPresent("com.zaxxer.hikari.HikariDataSource", BoundedTransaction.class.getClassLoader());

    private final Database database;
    private final Thread owner = Thread.currentThread();
    /** The transaction's connection. Null before it is taken, and once it may be back in the pool. */
    private volatile Connection connection;
    /** The network timeout to restore. Null unless the inbox has replaced it with its own. */
    private Integer originalTimeoutMs;
    /** What the transaction's body threw. It is kept because Spring throws another exception if the rollback fails. */
    private RuntimeException workFailure;
    private Runnable stopWatchdog = () -> {};
    private Runnable onLoss = () -> {};
    private volatile boolean wasSilent;

    BoundedTransaction(Database database) {
        this.database = database;
    }

    void run(TransactionTemplate template, Runnable work) {
        try {
            // The begin can hang as well, so the connection is taken before it.
            withConnection(taken -> execute(taken, template, work));
        } catch (SQLException cause) {
            throw new CannotGetJdbcConnectionException("cannot connect to the database", cause);
        }
    }

    /** Sets what happens if the connection is lost. */
    void onLoss(Runnable action) {
        onLoss = action;
    }

    /** Starts a watchdog that aborts the connection if its thread waits for a response while the server is idle or gone. */
    void watch(BooleanSupplier isServerWorking) {
        stopWatchdog = Background.repeat(WATCH_INTERVAL_MS, () -> {
            if (!isOwnerInDriver() || isServerWorking.getAsBoolean()) {
                return;
            }
            // The thread may be blocked on a different connection. The ping hangs only if this one is blocked.
            if (!Background.succeedsWithin(WATCH_INTERVAL_MS, this::ping) && !isServerWorking.getAsBoolean()) {
                wasSilent = true;
                abort();
            }
        });
    }

    void removeTimeout() {
        if (originalTimeoutMs != null) {
            attempt(() -> connection.setNetworkTimeout(Runnable::run, originalTimeoutMs));
            originalTimeoutMs = null;
        }
    }

    private void withConnection(Consumer<Connection> work) throws SQLException {
        var dataSource = database.dataSource();
        if (TransactionSynchronizationManager.hasResource(dataSource)) {
            work.accept(null);
        } else if (database.jpa() != null) {
            database.jpa().withConnection(work);
        } else {
            var taken = dataSource.getConnection();
            TransactionSynchronizationManager.bindResource(dataSource, new ConnectionHolder(taken));
            try {
                work.accept(taken);
            } finally {
                TransactionSynchronizationManager.unbindResource(dataSource);
                attempt(taken::close);
            }
        }
    }

    private void execute(Connection taken, TransactionTemplate template, Runnable work) {
        try {
            limitBeforeBegin(taken);
            template.executeWithoutResult(status -> runWork(work));
        } catch (RuntimeException thrown) {
            var failure = Objects.requireNonNullElse(workFailure, thrown);
            attempt(() -> discardIfUnusable(failure));
            throw wasSilent ? new DatabaseUnavailableException("the database stopped responding", failure) : failure;
        } finally {
            stopWatchdog.run();
            limit(null);
        }
    }

    /**
     * Sets the network timeout, which makes a lazy proxy connect. The transaction is marked active meanwhile, because a
     * routing DataSource may otherwise choose a replica.
     */
    private void limitBeforeBegin(Connection taken) {
        TransactionSynchronizationManager.setActualTransactionActive(true);
        try {
            limit(taken);
        } finally {
            TransactionSynchronizationManager.setActualTransactionActive(false);
        }
    }

    private void runWork(Runnable work) {
        try {
            // Behind a sharding layer, this is another connection than the one that was taken.
            limit(database.inTransaction().execute((Connection it) -> DataSourceUtils.getTargetConnection(it)));
            work.run();
        } catch (RuntimeException failure) {
            workFailure = failure;
            throw failure;
        }
    }

    /** Moves the network timeout to this connection, which may be null. */
    private synchronized void limit(Connection next) {
        if (next == connection) {
            return;
        }
        removeTimeout();
        connection = next;
        if (next != null) {
            attempt(() -> {
                originalTimeoutMs = next.getNetworkTimeout();
                next.setNetworkTimeout(Runnable::run, NETWORK_TIMEOUT_MS);
            });
        }
    }

    /**
     * Evicts Hikari's connections if the server is unreachable or read-only. They all lead to that server, whereas new
     * connections may reach the new primary.
     */
    private void discardIfUnusable(RuntimeException failure) throws SQLException {
        if (wasSilent || (SqlErrors.isUnreachable(failure) && connection != null && connection.isClosed())) {
            onLoss.run();
        } else if (SqlErrors.isReadOnly(failure)) {
            abort();
        } else {
            return;
        }
        if (HAS_HIKARI && database.dataSource().isWrapperFor(HikariDataSource.class)) {
            database.dataSource().unwrap(HikariDataSource.class).getHikariPoolMXBean().softEvictConnections();
        }
    }

    private boolean isOwnerInDriver() {
        return Arrays.stream(owner.getStackTrace())
                .anyMatch(frame -> DRIVER_PACKAGES.stream().anyMatch(frame.getClassName()::startsWith));
    }

    /** Unlike isValid, a statement does not close a MySQL connection that streams a result. */
    private void ping() {
        var current = connection;
        if (current != null) {
            attempt(() -> {
                try (var statement = current.createStatement()) {
                    statement.execute(Inbox.ON_PRIMARY + "SELECT 1");
                }
            });
        }
    }

    private synchronized void abort() {
        if (connection != null) {
            attempt(() -> connection.abort(Runnable::run));
        }
    }

    private interface JdbcCall {
        void run() throws SQLException;
    }

    /** Runs an optional JDBC call, and only logs its failure. The connection may be closed, or may not support the call. */
    private static void attempt(JdbcCall call) {
        try {
            call.run();
        } catch (SQLException | RuntimeException failure) {
            LOG.debug("an optional JDBC call failed", failure);
        }
    }
}
