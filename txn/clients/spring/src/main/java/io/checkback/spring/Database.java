package io.checkback.spring;

import java.sql.Connection;
import javax.sql.DataSource;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.Assert;
import org.springframework.util.ClassUtils;

/** The database behind a transaction manager. It connects only when it is used. */
final class Database {
    static final String MIGRATION_ADVICE = "apply the migration that `txn-relay schema` prints";
    private static final boolean HAS_JPA =
            ClassUtils.isPresent("org.springframework.orm.jpa.JpaTransactionManager", Database.class.getClassLoader());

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

    /** Returns a template whose statements run in the current transaction, and rejects them if they would not. */
    JdbcTemplate inTransaction() {
        if (!TransactionSynchronizationManager.hasResource(dataSource)) {
            throw new CheckbackException("the transaction does not expose its JDBC connection: configure a JpaDialect");
        }
        if (Boolean.TRUE.equals(jdbc.execute(Connection::getAutoCommit))) {
            throw new CheckbackException("the transaction's connection is in autocommit mode: turn autocommit off");
        }
        return jdbc();
    }

    /** Synchronization ends before the afterCompletion callbacks, in which a {@code @TransactionalEventListener} runs. */
    boolean hasOpenTransaction() {
        return TransactionSynchronizationManager.isActualTransactionActive()
                && TransactionSynchronizationManager.isSynchronizationActive()
                && TransactionSynchronizationManager.hasResource(dataSource)
                && Boolean.FALSE.equals(jdbc.execute(Connection::getAutoCommit));
    }

    /** Returns null for a JDBC transaction manager. */
    JpaSessions jpa() {
        return HAS_JPA && transactions instanceof JpaTransactionManager ? new JpaSessions(transactions) : null;
    }

    /** Returns the DataSource to which Spring binds a transaction's connection. */
    DataSource dataSource() {
        return dataSource;
    }

    /** Returns the template for the inbox's tables. On ShardingSphere, the transaction may then write to only one shard. */
    JdbcTemplate jdbc() {
        var sharded = shardingSphere();
        return sharded == null ? jdbc : sharded.pin();
    }

    /** Returns the template for the outbox. On ShardingSphere, it leads to the shard of the transaction's writes. */
    JdbcTemplate outboxJdbc() {
        var sharded = shardingSphere();
        if (sharded == null) {
            return jdbc;
        }
        if (sharded.writes().only().isEmpty() && jpa() != null) {
            // Only a write shows the shard, and JPA defers its writes.
            jpa().flush();
        }
        return sharded.jdbcOfWrites();
    }

    /** Returns null unless the transaction's connection is one of ShardingSphere. */
    private ShardingSphere shardingSphere() {
        if (!ShardRouters.HAS_SHARDINGSPHERE || !TransactionSynchronizationManager.hasResource(dataSource)) {
            return null;
        }
        return jdbc.execute((Connection it) -> ShardingSphere.of(it, dataSource));
    }

    Dialect dialect() {
        if (dialect == null) {
            dialect = jdbc().execute((Connection it) ->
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
