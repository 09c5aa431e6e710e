package io.checkback.spring;

import com.baomidou.dynamic.datasource.DynamicRoutingDataSource;
import com.baomidou.dynamic.datasource.annotation.DS;
import com.baomidou.dynamic.datasource.annotation.DSTransactional;
import com.baomidou.dynamic.datasource.toolkit.DynamicDataSourceContextHolder;
import java.lang.annotation.Annotation;
import java.lang.reflect.Method;
import javax.sql.DataSource;
import org.springframework.core.annotation.AnnotatedElementUtils;
import org.springframework.jdbc.datasource.DelegatingDataSource;
import org.springframework.util.Assert;

/** Routes to a shard of baomidou's dynamic-datasource. That library is optional, so no other class may import it. */
record DynamicDataSourceRouter(DynamicRoutingDataSource dataSource) implements ShardRouter {
    /** Returns a router if the DataSource is or wraps a DynamicRoutingDataSource, and otherwise null. */
    static DynamicDataSourceRouter find(DataSource dataSource) {
        if (dataSource instanceof DelegatingDataSource wrapper) {
            return find(wrapper.getTargetDataSource());
        }
        return dataSource instanceof DynamicRoutingDataSource routing ? new DynamicDataSourceRouter(routing) : null;
    }

    /**
     * Returns the data source in a listener's {@code @DS}, or null. The starter must apply the annotation itself,
     * because dynamic-datasource would do so only after the inbox's transaction has begun.
     */
    static String declaredShard(Class<?> type, Method method, DataSource dataSource) {
        Assert.state(annotation(type, method, DSTransactional.class) == null,
                "an @InboxListener changes one database: remove @DSTransactional from " + method);
        var declared = annotation(type, method, DS.class);
        if (declared == null || declared.value().isEmpty()) {
            return null;
        }
        var router = find(dataSource);
        Assert.state(router != null && !declared.value().startsWith("#"),
                "the inbox cannot follow the @DS of " + method + ": use the attribute shard of @InboxListener");
        router.requireOneDatabase(declared.value());
        return declared.value();
    }

    @Override
    public void runOn(String shard, Runnable work) {
        requireOneDatabase(shard);
        DynamicDataSourceContextHolder.push(shard);
        try {
            work.run();
        } finally {
            DynamicDataSourceContextHolder.poll();
        }
    }

    /**
     * Rejects a name that does not select exactly one database. dynamic-datasource would fall back to the primary for
     * an unknown name, and would balance between the members of a group.
     */
    private void requireOneDatabase(String name) {
        var group = dataSource.getGroupDataSources().get(name);
        Assert.state(group == null ? dataSource.getDataSources().containsKey(name) : group.size() == 1,
                () -> name + " does not name a single data source: use one of " + dataSource.getDataSources().keySet());
    }

    private static <A extends Annotation> A annotation(Class<?> type, Method method, Class<A> kind) {
        var own = AnnotatedElementUtils.findMergedAnnotation(method, kind);
        return own == null ? AnnotatedElementUtils.findMergedAnnotation(type, kind) : own;
    }
}
