package io.checkback.spring;

import java.lang.annotation.Documented;
import java.lang.annotation.ElementType;
import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;
import java.lang.annotation.Target;

/**
 * Consumes a topic through the {@link Inbox}. The method runs in the inbox's transaction and may publish. If it throws,
 * the transaction rolls back and the broker delivers the message again. Only changes in the inbox's database happen
 * once. The application does not start if {@code @Async} or {@code @Transactional} takes the method out of that
 * transaction. The isolation and timeout of its {@code @Transactional} apply.
 *
 * <p>The method returns void and has one parameter: a {@code byte[]}, a {@code String}, the official client's
 * {@code MessageExt}, or a type that the {@link PayloadCodec} reads. Text attributes may contain
 * {@code ${placeholders}}. The listeners of a group must agree on {@link #ordered} and {@link #concurrency}.
 */
@Documented
@Retention(RetentionPolicy.RUNTIME)
@Target(ElementType.METHOD)
public @interface InboxListener {
    String topic();

    /** The consumer group. It may have one method for each topic. */
    String group();

    /** The tags to consume, such as {@code "gift || sale"}. */
    String tags() default "*";

    /**
     * Handles the messages of each queue one at a time, in their order. A failed message is retried every second without
     * limit, and its queue waits.
     */
    boolean ordered() default false;

    /**
     * A SpEL expression that names the shard in which the transaction begins, such as
     * {@code "'ds_' + payload.customerId % 4"}. It can use {@code payload}, {@code message} and {@code @beans}. It must
     * give the same name for each delivery of a message, because only that shard's inbox recognises the duplicate.
     *
     * @see ShardRouter
     */
    String shard() default "";

    /** The most listeners of the group that run at once in this process. Each holds a database connection. */
    String concurrency() default "" + ConsumerOptions.DEFAULT_CONCURRENCY;
}
