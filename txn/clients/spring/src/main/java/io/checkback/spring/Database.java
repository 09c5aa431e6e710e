package io.checkback.spring;

import java.sql.Connection;
import javax.sql.DataSource;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.Assert;
import org.springframework.util.ClassUtils;

/** The database behind a transaction manager. It connects only when it is used. */
final class Database {
    static final String MIGRATION_ADVICE = "apply the migration that `mq outbox schema` prints";
    private static final boolean HAS_JPA =
            ClassUtils.isPresent("org.springframework.orm.jpa.JpaTransactionManager", Database.class.getClassLoader());
    private static final boolean HAS_MYBATIS =
            ClassUtils.isPresent("org.mybatis.spring.SqlSessionHolder", Database.class.getClassLoader());
    private static final boolean HAS_HIKARI =
            ClassUtils.isPresent("com.zaxxer.hikari.HikariDataSource", Database.class.getClassLoader());

    private final PlatformTransactionManager transactions;
    private final DataSource dataSource;
    private final JdbcTemplate jdbc;
    private volatile Dialect dialect;

    Database(PlatformTransactionManager transactions) {
        this.transactions = transactions;
        dataSource = dataSourceOf(transactions);
        Assert.notNull(dataSource, "Checkback needs a JDBC or JPA transaction manager with a DataSource, but got "
                + transactions.getClass().getName());
        jdbc = new JdbcTemplate(dataSource);
    }

    /** Returns the template for the inbox's tables in the current transaction. */
    JdbcTemplate inboxJdbc() {
        if (!hasOpenTransaction()) {
            throw new DatabaseUnavailableException("the transaction has no JDBC connection without autocommit:"
                    + " configure a JpaDialect, and keep the manager's transaction synchronization on", null);
        }
        return ShardRouters.ADAPTER == null ? ShardRouters.rejectShardingSphere(jdbc) : ShardRouters.ADAPTER.inboxJdbc(jdbc);
    }

    /** Synchronization ends before the afterCompletion callbacks, in which a {@code @TransactionalEventListener} runs. */
    boolean hasOpenTransaction() {
        return TransactionSynchronizationManager.isActualTransactionActive()
                && TransactionSynchronizationManager.isSynchronizationActive()
                && TransactionSynchronizationManager.hasResource(dataSource)
                && Boolean.FALSE.equals(jdbc.execute(Connection::getAutoCommit));
    }

    void flushJpa() {
        if (HAS_JPA && transactions instanceof JpaTransactionManager) {
            JpaSessions.flush(transactions);
        }
    }

    void flushMyBatis() {
        if (HAS_MYBATIS) {
            MyBatisSessions.flush();
        }
    }

    PlatformTransactionManager transactions() {
        return transactions;
    }

    /** Returns the DataSource to which Spring binds a transaction's connection. */
    DataSource dataSource() {
        return dataSource;
    }

    /** Returns the template for the outbox in the shard of the transaction's writes. */
    JdbcTemplate outboxJdbc() {
        var adapter = ShardRouters.ADAPTER;
        return adapter == null ? ShardRouters.rejectShardingSphere(jdbc) : adapter.outboxJdbc(jdbc, this::flushJpa);
    }

    /** Replaces the connections of Boot's default pool. They all lead to one server, and new ones may reach the new primary. */
    void discardIdleConnections() {
        if (HAS_HIKARI) {
            HikariPools.discardIdle(dataSource);
        }
    }

    /** Frees the place of a connection that is still in use. */
    void evict(Connection connection) {
        if (HAS_HIKARI) {
            HikariPools.evict(dataSource, connection);
        }
    }

    /** pgjdbc sends the statements of one PreparedStatement in one request. A wrapper may reject them, as Druid's firewall does. */
    boolean acceptsSeveralStatements() {
        return HAS_HIKARI && HikariPools.isPlainPgjdbc(dataSource);
    }

    /**
     * True if Spring would end the current transaction with nothing but a COMMIT, so that the inbox may send it with its last
     * statement. JPA, a subclass, a listener or a synchronization beside the inbox's own might still write, or veto the commit.
     */
    boolean hasOnlyCommitLeft() {
        Class<?> type = transactions.getClass();
        return (type == JdbcTransactionManager.class || type == DataSourceTransactionManager.class)
                && ((DataSourceTransactionManager) transactions).getTransactionExecutionListeners().isEmpty()
                && TransactionSynchronizationManager.getSynchronizations().size() == 1
                && TransactionSynchronizationManager.getResource(dataSource) instanceof ConnectionHolder holder
                && !holder.isRollbackOnly();
    }

    Dialect dialect() {
        if (dialect == null) {
            dialect = inboxJdbc().execute((Connection it) ->
                    Dialect.of(it.getMetaData().getDatabaseProductName(), it.getMetaData().getDatabaseProductVersion()));
        }
        return dialect;
    }

    private static DataSource dataSourceOf(PlatformTransactionManager transactions) {
        if (transactions instanceof DataSourceTransactionManager plain) {
            return plain.getDataSource();
        }
        return HAS_JPA && transactions instanceof JpaTransactionManager jpa ? jpa.getDataSource() : null;
    }
}
