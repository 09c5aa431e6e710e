package checkback;

import com.baomidou.dynamic.datasource.DynamicRoutingDataSource;
import com.baomidou.dynamic.datasource.annotation.DS;
import com.baomidou.dynamic.datasource.aop.DynamicDataSourceAnnotationAdvisor;
import com.baomidou.dynamic.datasource.aop.DynamicDataSourceAnnotationInterceptor;
import io.checkback.spring.InboxListener;
import java.util.List;
import javax.sql.DataSource;
import org.springframework.aop.Advisor;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.beans.factory.config.BeanDefinition;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Profile;
import org.springframework.context.annotation.Role;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.stereotype.Component;

/** Listeners on dynamic-datasource. DRIVER_OTHER_DATABASE names the database of the data source {@code other}. */
@Component
@Profile("dynamic")
public class DynamicListeners {
    @Autowired
    private JdbcTemplate jdbc;

    @Bean
    static DataSource dataSource(@Value("${spring.datasource.url}") String url,
            @Value("${spring.datasource.username}") String user, @Value("${spring.datasource.password:}") String password,
            @Value("${DRIVER_OTHER_DATABASE}") String other) {
        var otherUrl = url.replaceFirst("(//[^/]+)/[^?]+", "$1/" + other);
        var routing = new DynamicRoutingDataSource(List.of());
        routing.addDataSource("master", new DriverManagerDataSource(url, user, password));
        routing.addDataSource("other", new DriverManagerDataSource(otherUrl, user, password));
        return routing;
    }

    /** The library's starter declares the same advice. */
    @Bean
    @Role(BeanDefinition.ROLE_INFRASTRUCTURE)
    static Advisor dynamicDataSourceAdvisor() {
        return new DynamicDataSourceAnnotationAdvisor(new DynamicDataSourceAnnotationInterceptor(true, null), DS.class);
    }

    @DS("other")
    @InboxListener(topic = "${driver.topic}", group = "annotation", tags = "annotation")
    public void inOther(String body) {
        jdbc.update("INSERT INTO effects VALUES (?)", body);
    }

    @InboxListener(topic = "${driver.topic}", group = "expression", tags = "expression", shard = "payload")
    public void inNamedShard(String body) {
        jdbc.update("INSERT INTO effects VALUES (?)", body);
    }
}
