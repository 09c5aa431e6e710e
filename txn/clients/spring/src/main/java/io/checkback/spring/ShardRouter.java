package io.checkback.spring;

/** Points a routing DataSource at a shard. Declare a bean of this type to use {@link InboxListener#shard}. */
@FunctionalInterface
public interface ShardRouter {
    /** Sets the current thread's routing key, runs the work in this thread, and restores the key. */
    void runOn(String shard, Runnable work);
}
