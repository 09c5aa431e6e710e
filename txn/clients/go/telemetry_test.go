// What a service sees that has set up OpenTelemetry.

package checkback_test

import (
	"context"
	"database/sql"
	"maps"
	"testing"

	"checkback.example/checkback"
	"checkback.example/checkback/checkbacktest"
	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/codes"
	metricnoop "go.opentelemetry.io/otel/metric/noop"
	sdkmetric "go.opentelemetry.io/otel/sdk/metric"
	"go.opentelemetry.io/otel/sdk/metric/metricdata"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"go.opentelemetry.io/otel/trace"
	tracenoop "go.opentelemetry.io/otel/trace/noop"
)

func recordSpans(t *testing.T) *tracetest.SpanRecorder {
	recorder := tracetest.NewSpanRecorder()
	otel.SetTracerProvider(sdktrace.NewTracerProvider(sdktrace.WithSpanProcessor(recorder)))
	t.Cleanup(func() { otel.SetTracerProvider(tracenoop.NewTracerProvider()) })
	return recorder
}

func TestDeliveryHasASpanBelowThatOfItsPublication(t *testing.T) {
	recorder := recordSpans(t)
	tx := begin(t)
	publisher := must(checkback.NewPublisher(checkback.PublisherConfig{Dialect: checkback.SQLite}))
	if err := publisher.Publish(t.Context(), tx, checkback.Message{Topic: "PAID", Body: []byte("1")}); err != nil {
		t.Fatal(err)
	}
	ctx, broker, config := startBroker(t, "a1")
	broker.messages[0].UserProperties = checkbacktest.Published(t, tx)[0].Properties
	consumer := must(checkback.NewConsumer(ctx, openInbox(t), config))
	defer consumer.Close()
	var current trace.SpanContext
	consumer.Run(ctx, func(ctx context.Context, _ *sql.Tx, _ checkback.Delivery) error {
		current = trace.SpanContextFromContext(ctx)
		return errInvalid
	})

	spans := recorder.Ended()
	if len(spans) != 2 {
		t.Fatalf("got %d spans", len(spans))
	}
	created, processed := spans[0], spans[1]
	if created.Name() != "create PAID" || created.SpanKind() != trace.SpanKindProducer {
		t.Errorf("got %s of the kind %s", created.Name(), created.SpanKind())
	}
	if processed.Name() != "process PAID" || processed.SpanKind() != trace.SpanKindConsumer || processed.Status().Code != codes.Error {
		t.Errorf("got %s of the kind %s with %v", processed.Name(), processed.SpanKind(), processed.Status())
	}
	if processed.Parent().SpanID() != created.SpanContext().SpanID() || len(processed.Links()) != 1 || !current.Equal(processed.SpanContext()) {
		t.Errorf("got the parent %v, the links %v, and %v in the handler", processed.Parent(), processed.Links(), current)
	}
}

func TestMetricsCountOutcomesAndTimeHandlers(t *testing.T) {
	reader := sdkmetric.NewManualReader()
	otel.SetMeterProvider(sdkmetric.NewMeterProvider(sdkmetric.WithReader(reader)))
	t.Cleanup(func() { otel.SetMeterProvider(metricnoop.NewMeterProvider()) })
	ctx, _, config := startBroker(t, "1", "2", "a1", "a2", "b1")
	consume(ctx, openInbox(t), config, map[string]error{"a1": errInvalid, "b1": checkback.Permanent(errInvalid)})

	var collected metricdata.ResourceMetrics
	if err := reader.Collect(t.Context(), &collected); err != nil {
		t.Fatal(err)
	}
	got := map[string]int{}
	for _, metric := range collected.ScopeMetrics[0].Metrics {
		switch data := metric.Data.(type) {
		case metricdata.Sum[int64]:
			for _, point := range data.DataPoints {
				outcome, _ := point.Attributes.Value("checkback.outcome")
				got[metric.Name+" "+outcome.AsString()] = int(point.Value)
			}
		case metricdata.Histogram[float64]:
			for _, point := range data.DataPoints {
				errorType, _ := point.Attributes.Value("error.type")
				got[metric.Name+" "+errorType.AsString()] = int(point.Count)
			}
		}
	}
	want := map[string]int{
		"messaging.client.consumed.messages handled":   2,
		"messaging.client.consumed.messages failed":    1,
		"messaging.client.consumed.messages permanent": 1,
		"messaging.process.duration ":                  2,
		"messaging.process.duration _OTHER":            2,
	}
	if !maps.Equal(got, want) {
		t.Errorf("got %v", got)
	}
}
