package checkback;

import javax.sql.DataSource;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Profile;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.jdbc.datasource.LazyConnectionDataSourceProxy;
import org.springframework.jdbc.datasource.lookup.AbstractRoutingDataSource;

/** A DataSource that connects at the first statement. In the case {@code other-database}, the key names the database. */
@Configuration(proxyBeanMethods = false)
@Profile("routing")
class Routing {
    @Bean
    DataSource dataSource(@Value("${spring.datasource.url}") String url,
            @Value("${spring.datasource.username}") String user, @Value("${spring.datasource.password:}") String password) {
        return new LazyConnectionDataSourceProxy(new AbstractRoutingDataSource() {
            @Override
            protected String determineCurrentLookupKey() {
                var run = Run.CURRENT.get();
                if (run == null || !run.name().equals("other-database")) {
                    return url;
                }
                return url.replaceFirst("(//[^/]+)/[^?]+", "$1/" + run.key());
            }

            @Override
            protected DataSource determineTargetDataSource() {
                return new DriverManagerDataSource(determineCurrentLookupKey(), user, password);
            }
        });
    }
}
