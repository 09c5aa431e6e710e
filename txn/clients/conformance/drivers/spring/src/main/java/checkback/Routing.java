package checkback;

import io.checkback.spring.ShardRouter;
import javax.sql.DataSource;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Profile;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.jdbc.datasource.LazyConnectionDataSourceProxy;
import org.springframework.jdbc.datasource.lookup.AbstractRoutingDataSource;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** A DataSource that connects at the first statement, to the database that the inbox or the case has chosen. */
@Configuration(proxyBeanMethods = false)
@Profile("routing")
class Routing {
    private static final ThreadLocal<String> SHARD = new ThreadLocal<>();

    @Bean
    ShardRouter shardRouter() {
        return (shard, work) -> {
            SHARD.set(shard);
            try {
                work.run();
            } finally {
                SHARD.remove();
            }
        };
    }

    /** Returns null for the default database. */
    private static String currentDatabase() {
        var run = Run.CURRENT.get();
        if (SHARD.get() != null || run == null) {
            // Many routers choose the primary only in a transaction.
            return TransactionSynchronizationManager.isActualTransactionActive() ? SHARD.get() : null;
        }
        return run.option("database").orElse(null);
    }

    @Bean
    DataSource dataSource(@Value("${spring.datasource.url}") String url,
            @Value("${spring.datasource.username}") String user, @Value("${spring.datasource.password:}") String password) {
        return new LazyConnectionDataSourceProxy(new AbstractRoutingDataSource() {
            @Override
            protected String determineCurrentLookupKey() {
                var database = currentDatabase();
                return database == null ? url : url.replaceFirst("(//[^/]+)/[^?]+", "$1/" + database);
            }

            @Override
            protected DataSource determineTargetDataSource() {
                return new DriverManagerDataSource(determineCurrentLookupKey(), user, password);
            }
        });
    }
}
