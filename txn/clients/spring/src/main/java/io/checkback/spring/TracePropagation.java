package io.checkback.spring;

import java.util.Map;
import java.util.function.Supplier;

/**
 * Carries the W3C trace context in the user properties {@code traceparent} and {@code tracestate}. The starter's bean
 * uses Micrometer Tracing if the application has it.
 */
public interface TracePropagation {
    String TRACEPARENT = "traceparent";
    TracePropagation NONE = new TracePropagation() {};

    /** Adds the current context, if there is one, to the properties of a message. */
    default void inject(Map<String, String> properties) {}

    /** Runs the handler in the context of the message, if it has one. */
    default <T> T runInContext(ReceivedMessage message, Supplier<T> handler) {
        return handler.get();
    }
}
