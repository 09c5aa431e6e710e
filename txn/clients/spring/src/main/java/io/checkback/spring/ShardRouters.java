package io.checkback.spring;

import javax.sql.DataSource;

/** Knows the sharding libraries for which an application needs no {@link ShardRouter} of its own. */
final class ShardRouters {
    private ShardRouters() {}

    /** Returns null for any other DataSource. */
    static ShardRouter builtIn(DataSource dataSource) {
        return null;
    }
}
