package io.checkback.spring;

import java.lang.annotation.Documented;
import java.lang.annotation.ElementType;
import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;
import java.lang.annotation.Target;

/**
 * Consumes a topic without a transaction or an inbox, for example to call a partner. The method may run more than once for
 * a message, so give the partner its {@link ReceivedMessage#idempotencyKey}. The parameter, the order, the outcomes and the
 * attributes without a comment are those of an {@link InboxListener}.
 */
@Documented
@Retention(RetentionPolicy.RUNTIME)
@Target(ElementType.METHOD)
public @interface AtLeastOnceListener {
    String topic();

    String group();

    String tags() default "*";

    boolean ordered() default false;

    /** If this is set, the parameter is a {@code List}. A batch that fails is split, so all of its messages run again. */
    int batchSize() default 0;

    String concurrency() default "" + ConsumerOptions.DEFAULT_CONCURRENCY;

    /** A call that takes longer has failed. It is not interrupted, so it may still run during its retry. */
    int timeoutSeconds() default 60;
}
