package checkback;

import io.micrometer.tracing.otel.bridge.OtelCurrentTraceContext;
import io.micrometer.tracing.otel.bridge.OtelPropagator;
import io.micrometer.tracing.otel.bridge.OtelTracer;
import io.opentelemetry.api.trace.Span;
import io.opentelemetry.api.trace.SpanContext;
import io.opentelemetry.api.trace.TraceFlags;
import io.opentelemetry.api.trace.TraceState;
import io.opentelemetry.api.trace.Tracer;
import io.opentelemetry.api.trace.propagation.W3CTraceContextPropagator;
import io.opentelemetry.context.Scope;
import io.opentelemetry.context.propagation.ContextPropagators;
import io.opentelemetry.sdk.trace.SdkTracerProvider;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;

/** Micrometer Tracing on OpenTelemetry, without an exporter. */
@Configuration(proxyBeanMethods = false)
class Tracing {
    private final Tracer openTelemetry = SdkTracerProvider.builder().build().get("driver");

    @Bean
    OtelTracer tracer() {
        return new OtelTracer(openTelemetry, new OtelCurrentTraceContext(), event -> {});
    }

    @Bean
    OtelPropagator propagator() {
        return new OtelPropagator(ContextPropagators.create(W3CTraceContextPropagator.getInstance()), openTelemetry);
    }

    static Scope makeCurrent(String traceparent) {
        var fields = traceparent.split("-");
        var flags = TraceFlags.fromHex(fields[3], 0);
        return Span.wrap(SpanContext.create(fields[1], fields[2], flags, TraceState.getDefault())).makeCurrent();
    }
}
