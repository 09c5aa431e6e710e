// A message, its validation, and its form in the protocol.

package checkback

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"checkback.example/checkback/internal/wire"
	"github.com/google/uuid"
	"go.opentelemetry.io/otel/propagation"
	"google.golang.org/protobuf/types/known/timestamppb"
)

// maxOrderKeyBytes is the limit of the SQL contract.
const maxOrderKeyBytes = 128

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
	// Delay hides the message for this time from the commit, rounded up to milliseconds. It is zero in a [Delivery].
	Delay time.Duration
	// OrderKey puts the topic's messages with this key into one queue, in the order of their commits. The key stays
	// locked until the transaction ends. It takes up to 128 bytes, excludes a Delay, and is empty in a [Delivery].
	OrderKey string
}

func (m Message) validate() error {
	switch {
	case m.Topic == "":
		return errors.New("the topic is empty")
	case len(m.Body) == 0:
		return errors.New("the body is empty")
	case m.Delay < 0:
		return fmt.Errorf("the delay %s must not be negative", m.Delay)
	case m.Delay > 0 && m.OrderKey != "":
		return errors.New("a message cannot have both a delay and an order key")
	case len(m.OrderKey) > maxOrderKeyBytes:
		return fmt.Errorf("the order key has %d bytes, but the limit is %d", len(m.OrderKey), maxOrderKeyBytes)
	}
	for _, key := range m.Keys {
		// The broker stores all keys in one property, separated by spaces.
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

// toHalfMessage copies the properties, so the caller may add more.
func (m Message) toHalfMessage(ctx context.Context, id uuid.UUID) *wire.Message {
	properties := map[string]string{}
	maps.Copy(properties, m.Properties)
	if properties["traceparent"] == "" {
		propagation.TraceContext{}.Inject(ctx, propagation.MapCarrier(properties))
	}
	if m.Delay > 0 {
		properties[delayProperty] = strconv.FormatInt((m.Delay-1).Milliseconds()+1, 10)
	}
	system := &wire.SystemProperties{
		MessageId:     fmt.Sprintf("%X", id[:]),
		MessageType:   wire.MessageType_TRANSACTION,
		BodyEncoding:  wire.Encoding_IDENTITY,
		BornTimestamp: timestamppb.Now(),
		Keys:          m.Keys,
	}
	if m.Tag != "" {
		system.Tag = &m.Tag
	}
	return &wire.Message{Topic: &wire.Resource{Name: m.Topic}, UserProperties: properties, SystemProperties: system, Body: m.Body}
}

func (m Message) clone() Message {
	m.Body = slices.Clone(m.Body)
	m.Keys = slices.Clone(m.Keys)
	m.Properties = maps.Clone(m.Properties)
	return m
}

// newDelivery copies the content, so that a handler that modifies it cannot change the inbox fingerprint of a retry.
func newDelivery(message *wire.Message) Delivery {
	system := message.GetSystemProperties()
	return Delivery{
		Message: Message{
			Topic:      message.GetTopic().GetName(),
			Body:       message.Body,
			Tag:        system.GetTag(),
			Keys:       system.GetKeys(),
			Properties: message.UserProperties,
		}.clone(),
		ID:      system.GetMessageId(),
		Born:    system.GetBornTimestamp().AsTime(),
		Attempt: int(system.GetDeliveryAttempt()),
	}
}
