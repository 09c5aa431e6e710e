// The consumer for handlers without a database transaction.

package checkback

import (
	"cmp"
	"context"
	"fmt"
	"sync/atomic"
)

// AtLeastOnceConsumer runs a handler without a database, for example one that calls a partner. It has the order and the
// outcomes of a [Consumer], but may handle a message again. So pass [Delivery.IdempotencyKey] to the partner.
type AtLeastOnceConsumer struct {
	consumer       *Consumer[struct{}]
	abandonedCalls atomic.Int32
}

// NewAtLeastOnceConsumer is [NewConsumer] for a consumer group without an inbox.
func NewAtLeastOnceConsumer(ctx context.Context, group string, config ConsumerConfig) (*AtLeastOnceConsumer, error) {
	config.Timeout = cmp.Or(config.Timeout, defaultTimeout)
	if err := validateTimeout(config.Timeout); err != nil {
		return nil, fmt.Errorf("checkback: start the consumer: %w", err)
	}
	consumer, err := newConsumer(ctx, group, &Inbox[struct{}]{}, config)
	if err != nil {
		return nil, err
	}
	return &AtLeastOnceConsumer{consumer: consumer}, nil
}

// Run is [Consumer.Run] for a handler without a transaction. The handler's ctx has the timeout and the message's
// OpenTelemetry trace. A handler that ignores the timeout is abandoned ten seconds later, and may overlap with its retry.
func (c *AtLeastOnceConsumer) Run(ctx context.Context, handler func(ctx context.Context, delivery Delivery) error) {
	timeout := c.consumer.config.Timeout
	c.consumer.Run(ctx, func(ctx context.Context, _ struct{}, delivery Delivery) error {
		ctx, cancel := context.WithTimeoutCause(ctx, timeout+stepTimeout, errHandlerTimeout)
		defer cancel()
		return callOrAbandon(ctx, &c.abandonedCalls, func() error {
			return callHandler(ctx, timeout, func(ctx context.Context) error { return handler(ctx, delivery.forHandler()) })
		})
	})
}

// Ready is for a readiness probe. It is false while the broker rejects the consumer, for example after its secret was revoked.
func (c *AtLeastOnceConsumer) Ready() bool { return c.consumer.inbox.Ready() }

// Close stops the consumer. Call it after [AtLeastOnceConsumer.Run] has returned.
func (c *AtLeastOnceConsumer) Close() error { return c.consumer.Close() }
