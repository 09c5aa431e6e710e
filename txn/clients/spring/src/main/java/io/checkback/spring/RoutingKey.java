package io.checkback.spring;

import java.lang.reflect.Method;
import java.sql.SQLException;
import java.util.function.BooleanSupplier;
import java.util.function.Supplier;
import javax.sql.DataSource;
import org.springframework.jdbc.datasource.lookup.AbstractRoutingDataSource;
import org.springframework.util.ObjectUtils;
import org.springframework.util.ReflectionUtils;

/** Reads the current thread's key of a routing DataSource, and the DataSource to which that key leads. */
record RoutingKey(Supplier<Object> key, Supplier<Object> target) {
    private static final Method KEY = protectedMethod("determineCurrentLookupKey");
    private static final Method TARGET = protectedMethod("determineTargetDataSource");

    /** Returns a test of whether the key has been set to another database since this call. */
    static BooleanSupplier watch(DataSource dataSource) {
        var dynamic = ShardRouters.HAS_DYNAMIC_DATASOURCE ? DynamicDataSourceRouter.find(dataSource) : null;
        try {
            if (dynamic != null) {
                return dynamic.routingKey().watch();
            }
            if (!dataSource.isWrapperFor(AbstractRoutingDataSource.class)) {
                return () -> false;
            }
            var routing = dataSource.unwrap(AbstractRoutingDataSource.class);
            return new RoutingKey(() -> ReflectionUtils.invokeMethod(KEY, routing),
                    () -> ReflectionUtils.invokeMethod(TARGET, routing)).watch();
        } catch (SQLException | RuntimeException unsupported) {
            return () -> false;
        }
    }

    private BooleanSupplier watch() {
        var firstKey = key.get();
        var firstTarget = target.get();
        return () -> {
            // Many aspects clear the key after a call instead of restoring it, and some routers throw without a key.
            try {
                var current = key.get();
                return !ObjectUtils.isEmpty(current) && !current.equals(firstKey) && target.get() != firstTarget;
            } catch (RuntimeException noKey) {
                return false;
            }
        };
    }

    private static Method protectedMethod(String name) {
        var method = ReflectionUtils.findMethod(AbstractRoutingDataSource.class, name);
        ReflectionUtils.makeAccessible(method);
        return method;
    }
}
