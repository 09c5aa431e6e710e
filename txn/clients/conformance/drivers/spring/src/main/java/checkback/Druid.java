package checkback;

import com.alibaba.druid.pool.DruidDataSource;
import java.sql.SQLException;
import javax.sql.DataSource;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Profile;

/** Druid's pool with its SQL firewall, in the default configuration. */
@Configuration(proxyBeanMethods = false)
@Profile("druid")
class Druid {
    @Bean
    DataSource dataSource(@Value("${spring.datasource.url}") String url, @Value("${spring.datasource.username}") String user,
            @Value("${spring.datasource.password:}") String password) throws SQLException {
        var pool = new DruidDataSource();
        pool.setUrl(url);
        pool.setUsername(user);
        pool.setPassword(password);
        pool.setFilters("wall");
        return pool;
    }
}
