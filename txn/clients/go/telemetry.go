// Spans and metrics for OpenTelemetry's global providers, by its conventions for messaging:
// https://opentelemetry.io/docs/specs/semconv/messaging/.

package checkback

import (
	"context"
	"errors"
	"slices"
	"time"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/metric"
	"go.opentelemetry.io/otel/trace"
)

const instrumentationName = "checkback"

// otherError is the conventions' value for errors that have no classes.
var otherError = attribute.String("error.type", "_OTHER")

func operationAttributes(operation, topic string) []attribute.KeyValue {
	return []attribute.KeyValue{
		attribute.String("messaging.system", "rocketmq"),
		attribute.String("messaging.operation.name", operation),
		attribute.String("messaging.operation.type", operation),
		attribute.String("messaging.destination.name", topic),
	}
}

// startPublishing starts the span whose context a message carries. Its operation is "create", because the relay sends.
func startPublishing(ctx context.Context, topic string) (context.Context, trace.Span) {
	return otel.Tracer(instrumentationName).Start(ctx, "create "+topic,
		trace.WithSpanKind(trace.SpanKindProducer), trace.WithAttributes(operationAttributes("create", topic)...))
}

func endSpan(span trace.Span, err error) {
	if err != nil {
		span.SetAttributes(otherError)
		span.SetStatus(codes.Error, describeError(err))
	}
	span.End()
}

type consumerTelemetry struct {
	tracer     trace.Tracer
	spanName   string
	attributes []attribute.KeyValue
	consumed   metric.Int64Counter
	duration   metric.Float64Histogram
	// The attributes of the metrics are built once, because each set is sorted and hashed.
	succeeded, failed metric.MeasurementOption
	byOutcome         map[outcome]metric.MeasurementOption
}

func newConsumerTelemetry(group, topic string) *consumerTelemetry {
	attributes := append(operationAttributes("process", topic), attribute.String("messaging.consumer.group.name", group))
	with := func(more ...attribute.KeyValue) metric.MeasurementOption {
		return metric.WithAttributes(slices.Concat(attributes, more)...)
	}
	meter := otel.Meter(instrumentationName)
	consumed, consumedErr := meter.Int64Counter("messaging.client.consumed.messages", metric.WithUnit("{message}"),
		metric.WithDescription("Deliveries, by their outcome."))
	duration, durationErr := meter.Float64Histogram("messaging.process.duration", metric.WithUnit("s"),
		metric.WithDescription("Duration of a handler with its transaction."),
		metric.WithExplicitBucketBoundaries(0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1, 2.5, 5, 7.5, 10))
	if err := errors.Join(consumedErr, durationErr); err != nil {
		otel.Handle(err)
	}
	t := &consumerTelemetry{
		tracer: otel.Tracer(instrumentationName), spanName: "process " + topic, attributes: attributes,
		consumed: consumed, duration: duration,
		succeeded: with(), failed: with(otherError), byOutcome: map[outcome]metric.MeasurementOption{},
	}
	for _, result := range outcomes {
		t.byOutcome[result] = with(attribute.String("checkback.outcome", string(result)))
	}
	return t
}

// startProcessing starts the span of one call of a handler. It continues the trace of the first message, and links to all.
func (t *consumerTelemetry) startProcessing(ctx context.Context, deliveries []Delivery) (context.Context, func(error)) {
	began := time.Now()
	var links []trace.Link
	for _, delivery := range deliveries {
		if link := trace.LinkFromContext(delivery.withTrace(context.Background())); link.SpanContext.IsValid() {
			links = append(links, link)
		}
	}
	subject := attribute.String("messaging.message.id", deliveries[0].ID)
	if len(deliveries) > 1 {
		subject = attribute.Int("messaging.batch.message_count", len(deliveries))
	}
	ctx, span := t.tracer.Start(deliveries[0].withTrace(ctx), t.spanName, trace.WithSpanKind(trace.SpanKindConsumer),
		trace.WithAttributes(t.attributes...), trace.WithAttributes(subject), trace.WithLinks(links...))
	return ctx, func(err error) {
		result := t.succeeded
		if err != nil {
			result = t.failed
		}
		t.duration.Record(ctx, time.Since(began).Seconds(), result)
		endSpan(span, err)
	}
}

func (t *consumerTelemetry) countDelivery(result outcome) {
	t.consumed.Add(context.Background(), 1, t.byOutcome[result])
}
