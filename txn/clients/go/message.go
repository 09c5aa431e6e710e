// A message, and its forms in the outbox and in the protocol.

package checkback

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"checkback.example/checkback/internal/wire"
	"go.opentelemetry.io/otel/propagation"
)

const delayProperty = "CHECKBACK_DELAY_MS"

// Message is what a service publishes. Topic and Body must not be empty.
type Message struct {
	Topic string
	Body  []byte
	// Tag lets consumers filter a topic.
	Tag string
	// Keys let `mq explain` and the console find the message. A key must not contain a space.
	Keys []string
	// Properties must have no name that starts with CHECKBACK_. Unless they have a traceparent, the message gets
	// the OpenTelemetry trace of the context in which it is published.
	Properties map[string]string
	// Delay hides the message for at least this time from the commit. It is zero in a [Delivery].
	Delay time.Duration
	// OrderKey puts the topic's messages with this key into one queue, in the order of their commits. The key stays
	// locked until the transaction ends. It takes up to 128 bytes, and excludes a Delay. A [Delivery] has its own field.
	OrderKey string
}

// validate leaves all other rules to the constraints of the outbox table.
func (m Message) validate() error {
	if m.Delay < 0 {
		return fmt.Errorf("the delay %s must not be negative", m.Delay)
	}
	for _, key := range m.Keys {
		// The outbox stores all keys in one column, separated by spaces.
		if strings.Contains(key, " ") {
			return fmt.Errorf("the key %q must not contain a space", key)
		}
	}
	for name := range m.Properties {
		if strings.HasPrefix(name, "CHECKBACK_") {
			return fmt.Errorf("the property %s has the reserved prefix CHECKBACK_: rename it", name)
		}
	}
	return nil
}

// encodeProperties returns a JSON object that includes the trace, or "" if the object would be empty.
func (m Message) encodeProperties(ctx context.Context) (string, error) {
	properties := map[string]string{}
	maps.Copy(properties, m.Properties)
	if properties["traceparent"] == "" {
		propagation.TraceContext{}.Inject(ctx, propagation.MapCarrier(properties))
	}
	if len(properties) == 0 {
		return "", nil
	}
	encoded, err := json.Marshal(properties)
	return string(encoded), err
}

// delayMs rounds up, so that a delay never ends early.
func (m Message) delayMs() int64 {
	if m.Delay == 0 {
		return 0
	}
	return (m.Delay - 1).Milliseconds() + 1
}

func (m Message) clone() Message {
	m.Body = slices.Clone(m.Body)
	m.Keys = slices.Clone(m.Keys)
	m.Properties = maps.Clone(m.Properties)
	return m
}

func newDelivery(message *wire.Message) Delivery {
	system := message.GetSystemProperties()
	return Delivery{
		Message: Message{
			Topic:      message.GetTopic().GetName(),
			Body:       message.Body,
			Tag:        system.GetTag(),
			Keys:       system.GetKeys(),
			Properties: message.UserProperties,
		},
		ID:       system.GetMessageId(),
		Born:     system.GetBornTimestamp().AsTime(),
		Attempt:  int(system.GetDeliveryAttempt()),
		OrderKey: system.GetMessageGroup(),
	}
}
