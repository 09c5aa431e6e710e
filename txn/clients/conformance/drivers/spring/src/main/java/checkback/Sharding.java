package checkback;

import com.p6spy.engine.spy.P6DataSource;
import com.zaxxer.hikari.HikariDataSource;
import io.opentelemetry.api.OpenTelemetry;
import io.opentelemetry.instrumentation.jdbc.datasource.JdbcTelemetry;
import java.io.IOException;
import java.net.URI;
import java.nio.file.Files;
import java.nio.file.Path;
import javax.sql.DataSource;
import net.ttddyy.dsproxy.support.ProxyDataSourceBuilder;
import org.springframework.boot.jdbc.DataSourceBuilder;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Profile;
import org.springframework.core.env.Environment;
import org.springframework.jdbc.datasource.SimpleDriverDataSource;

/**
 * ShardingSphere-JDBC on the MySQL URLs in DRIVER_SHARDS. The last digit of an order's key is its shard. DRIVER_SHARD_PROPS
 * has ShardingSphere's properties.
 */
@Configuration(proxyBeanMethods = false)
@Profile("shardingsphere")
class Sharding {
    private static final String DATA_SOURCE = """
              ds_%d:
                dataSourceClassName: com.zaxxer.hikari.HikariDataSource
                jdbcUrl: jdbc:mysql://%s:%d%s?sslMode=DISABLED&allowPublicKeyRetrieval=true
                username: %s
                password: ''
                connectionTimeout: 3000
            """;
    private static final String RULES = """
            rules:
              - !SHARDING
                tables:
                  orders: {actualDataNodes: 'ds_${0..<%1$d}.orders'}
                  effects: {actualDataNodes: 'ds_${0..<%1$d}.effects'}
                  accounts:
                    actualDataNodes: ds_${0..<%1$d}.accounts
                    databaseStrategy: {standard: {shardingColumn: id, shardingAlgorithmName: by_id}}
                  entries:
                    actualDataNodes: ds_${0..<%1$d}.entries
                    databaseStrategy: {standard: {shardingColumn: account, shardingAlgorithmName: by_account}}
                defaultDatabaseStrategy: {standard: {shardingColumn: order_key, shardingAlgorithmName: by_key}}
                shardingAlgorithms:
                  by_key: {type: INLINE, props: {algorithm-expression: 'ds_${order_key[-1]}'}}
                  by_id: {type: INLINE, props: {algorithm-expression: 'ds_${id %% %1$d}'}}
                  by_account: {type: INLINE, props: {algorithm-expression: 'ds_${account %% %1$d}'}}
            props: {%2$s}
            """;

    /**
     * JDBC has the set-up of docs/develop/shards.md#shardingsphere-jdbc. JPA has Boot's default, a pool that reuses the
     * logical connections.
     */
    @Bean
    DataSource dataSource(Environment environment) throws IOException {
        var urls = environment.getRequiredProperty("DRIVER_SHARDS").split(" ");
        var yaml = new StringBuilder("dataSources:\n");
        for (int shard = 0; shard < urls.length; shard++) {
            var url = URI.create(urls[shard]);
            yaml.append(DATA_SOURCE.formatted(shard, url.getHost(), url.getPort(), url.getPath(), url.getUserInfo()));
        }
        yaml.append(RULES.formatted(urls.length, environment.getProperty("DRIVER_SHARD_PROPS", "")));
        var file = Files.writeString(Path.of("shards.yaml"), yaml).toAbsolutePath();
        Class<? extends DataSource> type =
                environment.matchesProfiles("jpa") ? HikariDataSource.class : SimpleDriverDataSource.class;
        DataSource sharded = DataSourceBuilder.create()
                .type(type)
                .driverClassName("org.apache.shardingsphere.driver.ShardingSphereDriver")
                .url("jdbc:shardingsphere:absolutepath:" + file)
                .build();
        if (!environment.matchesProfiles("wrapped")) {
            return sharded;
        }
        var observed = ProxyDataSourceBuilder.create(new P6DataSource(sharded)).build();
        return JdbcTelemetry.create(OpenTelemetry.noop()).wrap(observed);
    }
}
