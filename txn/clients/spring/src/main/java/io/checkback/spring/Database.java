package io.checkback.spring;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.function.BooleanSupplier;
import java.util.function.Predicate;
import javax.sql.DataSource;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.Assert;
import org.springframework.util.ClassUtils;

/** The database behind a transaction manager. It connects only when it is used. */
final class Database {
    static final String MIGRATION_ADVICE = "apply the migration that `txn-checker schema` prints";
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
        requireTransactionalConnection();
        return jdbc();
    }

    void requireTransactionalConnection() {
        if (!TransactionSynchronizationManager.hasResource(dataSource)) {
            throw new CheckbackException("the transaction does not expose its JDBC connection: configure a JpaDialect");
        }
        if (Boolean.TRUE.equals(jdbc.execute(Connection::getAutoCommit))) {
            throw new CheckbackException("the transaction's connection is in autocommit mode: turn autocommit off");
        }
    }

    /** Returns true until JPA has ended the current transaction. That includes the flush with which its commit begins. */
    boolean hasOpenJpaTransaction() {
        return HAS_JPA
                && transactions instanceof JpaTransactionManager jpa
                && TransactionSynchronizationManager.getResource(jpa.getEntityManagerFactory())
                        instanceof EntityManagerHolder holder
                && holder.getEntityManager().getTransaction().isActive();
    }

    /** Returns null for a JDBC transaction manager. */
    JpaSessions jpa() {
        return HAS_JPA && transactions instanceof JpaTransactionManager ? new JpaSessions(transactions) : null;
    }

    /** Returns the DataSource to which Spring binds a transaction's connection. */
    DataSource dataSource() {
        return dataSource;
    }

    /** Rolls the current transaction back and closes its connection, so that later statements and the commit fail. */
    void abortTransaction() throws SQLException {
        var connection = DataSourceUtils.getConnection(dataSource);
        var target = DataSourceUtils.getTargetConnection(connection);
        try (connection) {
            connection.rollback();
        } finally {
            if (ShardRouters.HAS_SHARDINGSPHERE) {
                ShardingSphere.preventCommitAfterClose(target);
            }
        }
    }

    /** Returns the template for Checkback's tables. On ShardingSphere, the transaction may then write to only one shard. */
    JdbcTemplate jdbc() {
        var sharded = shardingSphere();
        return sharded == null ? jdbc : sharded.pin();
    }

    /** Returns true if the transaction is on ShardingSphere, and no write has shown its shard yet. */
    boolean lacksShard() {
        var sharded = shardingSphere();
        return sharded != null && sharded.writes().first().isEmpty();
    }

    /** Binds a query to the shard that {@link #jdbc} has chosen, so that it can run after the transaction. */
    BooleanSupplier bindToShard(Predicate<JdbcTemplate> query) {
        var sharded = shardingSphere();
        if (sharded == null) {
            return () -> query.test(jdbc);
        }
        var shard = sharded.writes().first().orElseThrow();
        return () -> jdbc.execute((Connection it) -> query.test(ShardingSphere.of(it, dataSource).jdbcOf(shard)));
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
