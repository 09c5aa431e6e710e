package io.checkback.spring;

import com.zaxxer.hikari.HikariConfigMXBean;
import com.zaxxer.hikari.HikariDataSource;
import com.zaxxer.hikari.HikariPoolMXBean;
import java.sql.Connection;
import java.util.Optional;
import javax.sql.DataSource;
import org.springframework.boot.jdbc.DataSourceUnwrapper;

/** What the inbox asks of Boot's default pool. That library is optional, so no other class may import it. */
final class HikariPools {
    private HikariPools() {}

    static void discardIdle(DataSource dataSource) {
        find(dataSource).map(HikariDataSource::getHikariPoolMXBean).ifPresent(HikariPoolMXBean::softEvictConnections);
    }

    static void evict(DataSource dataSource, Connection connection) {
        find(dataSource).ifPresent(pool -> pool.evictConnection(connection));
    }

    /** True if the pool's connections come straight from pgjdbc, so that no other library reads their SQL. */
    static boolean isPlainPgjdbc(DataSource dataSource) {
        if (dataSource.getClass() != HikariDataSource.class) {
            return false;
        }
        var pool = (HikariDataSource) dataSource;
        return pool.getDataSource() == null && pool.getDataSourceClassName() == null
                && (pool.getDriverClassName() == null || pool.getDriverClassName().equals("org.postgresql.Driver"))
                && pool.getJdbcUrl() != null && pool.getJdbcUrl().startsWith("jdbc:postgresql:");
    }

    private static Optional<HikariDataSource> find(DataSource dataSource) {
        return Optional.ofNullable(DataSourceUnwrapper.unwrap(dataSource, HikariConfigMXBean.class, HikariDataSource.class));
    }
}
