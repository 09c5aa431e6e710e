package io.checkback.spring;

import org.springframework.jdbc.core.JdbcTemplate;

/**
 * Finds the shard for Checkback's statements behind a library that routes each statement by itself. The starter loads it as
 * a service. Applications do not implement it.
 */
public interface ShardingAdapter extends ShardRouter {
    /** Returns the template for the inbox's shard in the current transaction, which may then write to no other shard. */
    JdbcTemplate inboxJdbc(JdbcTemplate logical);

    /** Returns the template for the shard that the current transaction writes to. {@code flush} sends deferred writes. */
    JdbcTemplate outboxJdbc(JdbcTemplate logical, Runnable flush);

    /** Returns the number of shards, or 1 for a DataSource of another library. It connects. */
    int countShards(JdbcTemplate logical);
}
