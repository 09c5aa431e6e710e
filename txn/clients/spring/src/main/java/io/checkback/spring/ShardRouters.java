package io.checkback.spring;

import java.lang.reflect.Method;
import java.sql.Connection;
import java.util.ServiceLoader;
import javax.sql.DataSource;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.util.ClassUtils;

/** Detects the sharding libraries for which an application needs no {@link ShardRouter} of its own. */
final class ShardRouters {
    private static final ClassLoader LOADER = ShardRouters.class.getClassLoader();
    private static final boolean HAS_DYNAMIC_DATASOURCE =
            ClassUtils.isPresent("com.baomidou.dynamic.datasource.DynamicRoutingDataSource", LOADER);
    private static final String SHARDINGSPHERE = "org.apache.shardingsphere.driver.jdbc.core.connection.ShardingSphereConnection";
    private static final boolean HAS_SHARDINGSPHERE = ClassUtils.isPresent(SHARDINGSPHERE, LOADER);
    /** Null unless the application has one. */
    static final ShardingAdapter ADAPTER = ServiceLoader.load(ShardingAdapter.class, LOADER).findFirst().orElse(null);

    private ShardRouters() {}

    /** Returns the router of dynamic-datasource or of the adapter, and otherwise null. */
    static ShardRouter builtIn(DataSource dataSource) {
        var dynamic = HAS_DYNAMIC_DATASOURCE ? DynamicDataSourceRouter.find(dataSource) : null;
        return dynamic == null ? ADAPTER : dynamic;
    }

    /** Returns the shard that a library's annotation names for a listener, or null. */
    static String declaredShard(Class<?> type, Method method, DataSource dataSource) {
        return HAS_DYNAMIC_DATASOURCE ? DynamicDataSourceRouter.declaredShard(type, method, dataSource) : null;
    }

    /** Without its adapter, ShardingSphere would put Checkback's row into any shard. */
    static JdbcTemplate rejectShardingSphere(JdbcTemplate jdbc) {
        if (HAS_SHARDINGSPHERE && jdbc.execute((Connection it) -> it.isWrapperFor(ClassUtils.resolveClassName(SHARDINGSPHERE, LOADER)))) {
            throw new CheckbackException("the DataSource is ShardingSphere's: add the dependency checkback-spring-shardingsphere");
        }
        return jdbc;
    }
}
