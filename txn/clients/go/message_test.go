package checkback

import (
	"maps"
	"math"
	"slices"
	"testing"
	"time"

	"checkback.example/checkback/internal/wire"
	"github.com/google/uuid"
	"go.opentelemetry.io/otel/propagation"
)

func TestDelayIsRoundedUpToMilliseconds(t *testing.T) {
	for delay, want := range map[time.Duration]string{
		0: "", 1: "1", time.Millisecond: "1", time.Millisecond + 1: "2", math.MaxInt64: "9223372036855",
	} {
		half := Message{Delay: delay}.toHalfMessage(t.Context(), uuid.Nil)
		if got := half.UserProperties["CHECKBACK_DELAY_MS"]; got != want {
			t.Errorf("%s: got %q, want %q", delay, got, want)
		}
	}
}

func TestMessageGetsTheCurrentTraceUnlessItHasOne(t *testing.T) {
	current := map[string]string{"traceparent": "00-11111111111111111111111111111111-2222222222222222-01", "tracestate": "shop=1"}
	own := map[string]string{"traceparent": "00-33333333333333333333333333333333-4444444444444444-01"}
	ctx := propagation.TraceContext{}.Extract(t.Context(), propagation.MapCarrier(current))
	for _, row := range []struct{ given, want map[string]string }{{nil, current}, {maps.Clone(own), own}} {
		half := Message{Properties: row.given}.toHalfMessage(ctx, uuid.Nil)
		if !maps.Equal(half.UserProperties, row.want) {
			t.Errorf("got %v, want %v", half.UserProperties, row.want)
		}
	}
}

func TestHomesAreTheWritableQueuesOfMasters(t *testing.T) {
	got := writableQueues([]*wire.MessageQueue{
		{Broker: &wire.Broker{Name: "a"}, Id: 0, Permission: wire.Permission_READ},
		{Broker: &wire.Broker{Name: "a"}, Id: 1, Permission: wire.Permission_READ_WRITE},
		{Broker: &wire.Broker{Name: "b"}, Id: 0, Permission: wire.Permission_WRITE},
		{Broker: &wire.Broker{Name: "b"}, Id: 1, Permission: wire.Permission_READ_WRITE},
		{Broker: &wire.Broker{Name: "closed"}, Permission: wire.Permission_NONE},
		{Broker: &wire.Broker{Name: "slave", Id: 1}, Permission: wire.Permission_READ_WRITE},
	})
	if !slices.Equal(got, []string{"a:0", "b:0", "b:1"}) {
		t.Errorf("got %v", got)
	}
}
