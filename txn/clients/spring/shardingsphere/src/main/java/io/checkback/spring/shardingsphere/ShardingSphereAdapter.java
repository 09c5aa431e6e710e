package io.checkback.spring.shardingsphere;

import io.checkback.spring.CheckbackException;
import io.checkback.spring.ShardingAdapter;
import java.sql.Connection;
import java.util.Optional;
import org.springframework.jdbc.core.JdbcTemplate;

/**
 * Names the shard of Checkback's own statements. ShardingSphere's rules still route those of the application. It recognises
 * ShardingSphere by the connection, so the DataSource may have any wrappers.
 */
public final class ShardingSphereAdapter implements ShardingAdapter {
    private static final ThreadLocal<String> SHARD = new ThreadLocal<>();

    @Override
    public JdbcTemplate inboxJdbc(JdbcTemplate logical) {
        var sharded = find(logical);
        if (sharded == null && SHARD.get() != null) {
            throw new CheckbackException("the DataSource is not ShardingSphere's, so declare a ShardRouter bean");
        }
        return sharded == null ? logical : sharded.pin();
    }

    @Override
    public JdbcTemplate outboxJdbc(JdbcTemplate logical, Runnable flush) {
        var sharded = find(logical);
        if (sharded == null) {
            return logical;
        }
        if (sharded.writes().only().isEmpty()) {
            // Only a write shows the shard, and JPA defers its writes.
            flush.run();
        }
        return sharded.jdbcOfWrites();
    }

    @Override
    public int countShards(JdbcTemplate logical) {
        return logical.execute((Connection it) -> {
            var sharded = ShardingSphere.of(it, logical.getDataSource());
            return sharded == null ? 1 : sharded.shardNames().size();
        });
    }

    private static ShardingSphere find(JdbcTemplate logical) {
        return logical.execute((Connection it) -> ShardingSphere.of(it, logical.getDataSource()));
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
