package io.checkback.spring;

import java.lang.reflect.Method;
import javax.sql.DataSource;
import org.springframework.util.ClassUtils;

/** Knows the sharding libraries for which an application needs no {@link ShardRouter} of its own. */
final class ShardRouters {
    static final boolean HAS_DYNAMIC_DATASOURCE = ClassUtils.isPresent(
            "com.baomidou.dynamic.datasource.DynamicRoutingDataSource", ShardRouters.class.getClassLoader());
    static final boolean HAS_SHARDINGSPHERE = ClassUtils.isPresent(
            "org.apache.shardingsphere.driver.jdbc.core.connection.ShardingSphereConnection",
            ShardRouters.class.getClassLoader());

    private ShardRouters() {}

    /** Returns the router for a DataSource of ShardingSphere or dynamic-datasource, and otherwise null. */
    static ShardRouter builtIn(DataSource dataSource) {
        if (isShardingSphere(dataSource)) {
            return new ShardingSphereRouter();
        }
        return HAS_DYNAMIC_DATASOURCE ? DynamicDataSourceRouter.find(dataSource) : null;
    }

    static boolean isShardingSphere(DataSource dataSource) {
        return HAS_SHARDINGSPHERE && ShardingSphereRouter.supports(dataSource);
    }

    /** Returns the shard that a library's annotation names for a listener, or null. */
    static String declaredShard(Class<?> type, Method method, DataSource dataSource) {
        return HAS_DYNAMIC_DATASOURCE ? DynamicDataSourceRouter.declaredShard(type, method, dataSource) : null;
    }
}
