package io.checkback.spring;

import java.lang.annotation.Documented;
import java.lang.annotation.ElementType;
import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;
import java.lang.annotation.Target;

/**
 * Consumes a topic through the {@link Inbox}. The method runs in the inbox's transaction and may publish. If it throws,
 * the transaction rolls back and the broker delivers the message again, by the group's retry policy or as a
 * {@link RetryAfterException} or {@link PermanentFailureException} says. Only changes in the inbox's database happen
 * once. The application does not start if {@code @Async}, {@code @Retryable} or {@code @Transactional} would
 * separate the method from that transaction. The isolation and timeout of its {@code @Transactional} apply. A call that
 * exceeds the timeout, by default a minute, never commits.
 *
 * <p>The method returns void and has one parameter: a {@code byte[]}, a {@code String}, a
 * {@link ReceivedMessage}, or a type that the {@link PayloadCodec} reads. Text attributes may contain
 * {@code ${placeholders}}. The listeners of a group must agree on {@link #ordered}.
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
     * limit, and its queue waits. Without this attribute, the messages of each order key keep their order, and a failed
     * message holds back only its key.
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

    /** A SpEL expression like {@link #shard} for a business key. Only the first message with each key and tag is handled. */
    String key() default "";

    /**
     * If this is set, the parameter is a {@code List} with up to this many messages, at most 32, that share one transaction.
     * A batch that fails is rolled back and split, so only a message that fails alone uses a retry.
     */
    int batchSize() default 0;

    /** The most calls of the method that run at once in this process. Each holds a database connection. */
    String concurrency() default "" + ConsumerOptions.DEFAULT_CONCURRENCY;
}
