package io.checkback.spring;

import static org.springframework.util.StringUtils.hasText;

import io.micrometer.tracing.Span;
import io.micrometer.tracing.Tracer;
import io.micrometer.tracing.propagation.Propagator;
import java.util.Map;
import java.util.Set;
import java.util.function.Supplier;
import org.springframework.beans.factory.BeanFactory;

/** Propagates traces with Micrometer Tracing. That library is optional, so its use is kept in this class. */
record MicrometerPropagation(Tracer tracer, Propagator propagator) implements TracePropagation {
    /** The propagated fields. Baggage is omitted, because a remote caller could make it too large to publish. */
    private static final Set<String> FIELDS = Set.of(TRACEPARENT, "tracestate");

    static TracePropagation find(BeanFactory beans) {
        var tracer = beans.getBeanProvider(Tracer.class).getIfAvailable();
        var propagator = beans.getBeanProvider(Propagator.class).getIfAvailable();
        return tracer == null || propagator == null ? NONE : new MicrometerPropagation(tracer, propagator);
    }

    @Override
    public void inject(Map<String, String> properties) {
        var context = tracer.currentTraceContext().context();
        if (context == null) {
            return;
        }
        propagator.inject(context, properties, (carrier, name, value) -> {
            if (FIELDS.contains(name) && hasText(value)) {
                properties.put(name, value);
            }
        });
    }

    @Override
    public <T> T runInContext(ReceivedMessage message, Supplier<T> handler) {
        if (!message.properties().containsKey(TRACEPARENT)) {
            return handler.get();
        }
        // Micrometer extracts a context only as the parent of a new span.
        var span = propagator.extract(message.properties(), Map::get)
                .name("process " + message.topic())
                .kind(Span.Kind.CONSUMER)
                .start();
        var scope = tracer.withSpan(span);
        try (scope) {
            return handler.get();
        } catch (RuntimeException failure) {
            span.error(failure);
            throw failure;
        } finally {
            span.end();
        }
    }
}
