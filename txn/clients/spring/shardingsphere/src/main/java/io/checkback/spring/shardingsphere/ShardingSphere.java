package io.checkback.spring.shardingsphere;

import io.checkback.spring.CheckbackException;
import io.checkback.spring.shardingsphere.ShardWrites.Shard;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.Optional;
import java.util.Set;
import javax.sql.DataSource;
import org.apache.shardingsphere.driver.jdbc.core.connection.ShardingSphereConnection;
import org.apache.shardingsphere.infra.config.props.ConfigurationPropertyKey;
import org.apache.shardingsphere.infra.executor.sql.execute.engine.ConnectionMode;
import org.apache.shardingsphere.infra.hint.HintManager;
import org.springframework.dao.DataAccessException;
import org.springframework.jdbc.CannotGetJdbcConnectionException;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.jdbc.datasource.SingleConnectionDataSource;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * A logical connection of ShardingSphere-JDBC. Checkback's statements run on its physical connection to one shard, so they
 * share that shard's transaction, and no rule can route them elsewhere.
 */
final class ShardingSphere {
    private final ShardingSphereConnection connection;
    private final DataSource dataSource;

    private ShardingSphere(ShardingSphereConnection connection, DataSource dataSource) {
        this.connection = connection;
        this.dataSource = dataSource;
    }

    /** Wraps a connection of ShardingSphere, or returns null for any other. Throws if its configuration is unsafe. */
    static ShardingSphere of(Connection connection, DataSource dataSource) throws SQLException {
        if (!connection.isWrapperFor(ShardingSphereConnection.class)) {
            return null;
        }
        var logical = connection.unwrap(ShardingSphereConnection.class);
        require(new ShardingSphereHook().getTypeClass() != null, "version " + ShardingSphereHook.VERSION);
        require(logical.getDatabaseConnectionManager().getConnectionTransaction().isLocalTransaction(),
                "the transaction type LOCAL");
        // Each further connection to a shard has a transaction of its own.
        var properties = logical.getContextManager().getMetaDataContexts().getMetaData().getProps();
        require(properties.<Integer>getValue(ConfigurationPropertyKey.MAX_CONNECTIONS_SIZE_PER_QUERY) == 1,
                "max-connections-size-per-query: 1");
        return new ShardingSphere(logical, dataSource);
    }

    ShardWrites writes() {
        return ShardWrites.of(connection.getDatabaseConnectionManager().getConnectionContext());
    }

    Set<String> shardNames() {
        return connection.getContextManager().getStorageUnits(connection.getCurrentDatabaseName()).keySet();
    }

    /** Restricts the transaction's writes to one shard, and returns a template for that shard. */
    JdbcTemplate pin() {
        var writes = writes();
        if (writes.pinned() == null) {
            var shard = writes.only().orElseGet(this::namedShard);
            TransactionSynchronizationManager.registerSynchronization(writes);
            writes.pin(shard, jdbcOf(shard));
        }
        return writes.pinned();
    }

    /** Returns a template for the shard that the transaction has written to, or else for the one that it has named. */
    JdbcTemplate jdbcOfWrites() {
        return jdbcOf(writes().only().orElseGet(this::namedShard));
    }

    private JdbcTemplate jdbcOf(Shard shard) {
        try {
            var physical = connection.getDatabaseConnectionManager()
                    .getConnections(shard.database(), shard.name(), 0, 1, ConnectionMode.MEMORY_STRICTLY);
            return template(physical.get(0), dataSource);
        } catch (SQLException cause) {
            throw new CannotGetJdbcConnectionException("cannot connect to the shard " + shard.name(), cause);
        }
    }

    private Shard namedShard() {
        var names = shardNames();
        var name = ShardingSphereAdapter.currentShard()
                .or(HintManager::getDataSourceName)
                .or(() -> names.size() == 1 ? names.stream().findFirst() : Optional.<String>empty())
                .orElseThrow(() -> new CheckbackException("the shard is unknown: write a row before publish, or call"
                        + " HintManager.setDataSourceName; in a consumer, set the attribute shard"));
        if (!names.contains(name)) {
            throw new CheckbackException("ShardingSphere has no data source " + name + ": use one of " + names);
        }
        return new Shard(connection.getCurrentDatabaseName(), name);
    }

    /** The template never closes the connection, and obeys the timeout of the logical DataSource's transaction. */
    private static JdbcTemplate template(Connection physical, DataSource logical) {
        return new JdbcTemplate(new SingleConnectionDataSource(physical, false)) {
            @Override
            protected void applyStatementSettings(Statement statement) throws SQLException {
                DataSourceUtils.applyTransactionTimeout(statement, logical);
            }

            @Override
            protected DataAccessException translateException(String task, String sql, SQLException failure) {
                // A pool of logical connections does not see this failure, and would keep the dead connection in use.
                var owner = DataSourceUtils.getConnection(logical);
                try {
                    if (physical.isClosed()) {
                        owner.unwrap(ShardingSphereConnection.class).getDatabaseConnectionManager().close();
                    }
                } catch (SQLException further) {
                    failure.addSuppressed(further);
                } finally {
                    DataSourceUtils.releaseConnection(owner, logical);
                }
                return super.translateException(task, sql, failure);
            }
        };
    }

    private static void require(boolean isMet, String setting) {
        if (!isMet) {
            throw new CheckbackException("Checkback needs ShardingSphere with " + setting);
        }
    }
}
