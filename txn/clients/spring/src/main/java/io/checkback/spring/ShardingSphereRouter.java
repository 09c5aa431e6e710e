package io.checkback.spring;

import java.lang.reflect.Method;
import java.sql.Connection;
import java.util.Optional;
import java.util.stream.Stream;
import javax.sql.DataSource;
import org.apache.shardingsphere.driver.jdbc.core.datasource.ShardingSphereDataSource;
import org.springframework.beans.BeanWrapperImpl;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DelegatingDataSource;
import org.springframework.util.Assert;

/** Names the shard of the inbox's own statements. ShardingSphere's rules still route those of the handler. */
final class ShardingSphereRouter implements ShardRouter {
    private static final ThreadLocal<String> SHARD = new ThreadLocal<>();

    /** Does not connect, because ShardingSphere would then read its tables before the migrations have run. */
    static boolean supports(DataSource dataSource) {
        if (dataSource instanceof DelegatingDataSource wrapper && wrapper.getTargetDataSource() != null) {
            return supports(wrapper.getTargetDataSource());
        }
        var pool = new BeanWrapperImpl(dataSource);
        return dataSource instanceof ShardingSphereDataSource || Stream.of("jdbcUrl", "url")
                .filter(pool::isReadableProperty)
                .anyMatch(name -> String.valueOf(pool.getPropertyValue(name)).startsWith("jdbc:shardingsphere:"));
    }

    /** Rejects a set-up in which every message of the listener would become a dead letter. */
    static void checkListener(Method method, InboxListener listener, DataSource dataSource) {
        int shards = new JdbcTemplate(dataSource)
                .execute((Connection it) -> ShardingSphere.of(it, dataSource).shardNames().size());
        Assert.state(shards == 1 || !listener.shard().isEmpty(),
                "the shard is unknown: set the attribute shard of the @InboxListener " + method);
    }

    static Optional<String> currentShard() {
        return Optional.ofNullable(SHARD.get());
    }

    @Override
    public void runOn(String shard, Runnable work) {
        var outer = SHARD.get();
        SHARD.set(shard);
        try {
            work.run();
        } finally {
            SHARD.set(outer);
        }
    }
}
