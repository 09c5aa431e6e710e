// The consumer: it receives the messages of a topic, passes them to an inbox, and acknowledges them.

package checkback

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"sync"
	"time"

	rmq "github.com/apache/rocketmq-clients/golang/v5"
	protocol "github.com/apache/rocketmq-clients/golang/v5/protocol/v2"
	"google.golang.org/grpc/metadata"
)

const (
	defaultWorkers           = 4
	defaultInvisibleDuration = 30 * time.Second
	// longPollDuration is the longest time for which the broker holds a receive.
	longPollDuration = 20 * time.Second
	// receiveBackoff keeps a worker from spinning while the broker is down.
	receiveBackoff = time.Second
	// outageBackoff is the pause between two tries while the database is unavailable.
	outageBackoff = time.Second
	// renewalMargin keeps a message invisible beyond a pause and a handler's timeout, so that it can still be renewed.
	renewalMargin = 5 * time.Second
)

// ConsumerConfig describes a [Consumer]. Broker and Topic are required. The group is that of the inbox.
type ConsumerConfig struct {
	Broker Broker
	Topic  string
	// Tags selects messages, as in "paid || refunded". The default is all messages.
	Tags string
	// Workers is the number of messages that are handled at once. The default is 4.
	Workers int
	// InvisibleDuration is the timeout of a handler, and the time after which the broker delivers a failed message
	// again. The default is 30 seconds.
	InvisibleDuration time.Duration
	// Logger gets failed receives, handlers and acknowledgements. The default is [slog.Default].
	Logger *slog.Logger
	// AfterDelivery optionally gets the last result of [Inbox.Handle] in each delivery, for example for metrics.
	// Workers call it concurrently.
	AfterDelivery func(delivery Delivery, duplicate bool, err error)
}

// Consumer feeds an [Inbox] from one topic.
type Consumer[T any] struct {
	client rmq.SimpleConsumer
	inbox  *Inbox[T]
	config ConsumerConfig
}

// NewConsumer connects to the broker. ctx limits only this call. A new group starts at the oldest message.
func NewConsumer[T any](ctx context.Context, inbox *Inbox[T], config ConsumerConfig) (*Consumer[T], error) {
	config.Tags = cmp.Or(config.Tags, "*")
	config.Workers = cmp.Or(config.Workers, defaultWorkers)
	config.InvisibleDuration = cmp.Or(config.InvisibleDuration, defaultInvisibleDuration)
	config.Logger = cmp.Or(config.Logger, slog.Default()).With("group", inbox.config.Group, "topic", config.Topic)
	if _, err := inbox.dialect.statements(); err != nil {
		return nil, fmt.Errorf("checkback: start the consumer: %w", err)
	}
	client, err := config.connect(ctx, inbox.config.Group)
	if err != nil {
		return nil, fmt.Errorf("checkback: start the consumer: %w", err)
	}
	// fmt cannot mask a secret in an unexported field, so the consumer keeps none.
	config.Broker = Broker{}
	return &Consumer[T]{client: client, inbox: inbox, config: config}, nil
}

func (c ConsumerConfig) connect(ctx context.Context, group string) (rmq.SimpleConsumer, error) {
	if group == "" || c.Topic == "" {
		return nil, errors.New("Topic and the inbox's Group are required")
	}
	if c.Workers < 0 || c.InvisibleDuration < 0 {
		return nil, errors.New("Workers and InvisibleDuration must not be negative")
	}
	clientConfig, err := c.Broker.clientConfig()
	if err != nil {
		return nil, err
	}
	clientConfig.ConsumerGroup = group
	client, err := rmq.NewSimpleConsumer(clientConfig,
		rmq.WithSimpleSubscriptionExpressions(map[string]*rmq.FilterExpression{c.Topic: rmq.NewFilterExpression(c.Tags)}),
		rmq.WithSimpleAwaitDuration(longPollDuration),
		rmq.WithSimpleReceiveRateLimit(c.Workers))
	if err != nil {
		return nil, err
	}
	return client, start(ctx, client)
}

// Run handles messages until ctx is cancelled, and then waits for the running handlers. It logs failures and retries.
// A message whose handler keeps failing becomes a dead letter after the group's retries. While the database is
// unavailable, the workers wait, and their messages use up no retries.
func (c *Consumer[T]) Run(ctx context.Context, handler Handler[T]) {
	var workers sync.WaitGroup
	for range c.config.Workers {
		workers.Add(1)
		go func() {
			defer workers.Done()
			for ctx.Err() == nil {
				for _, message := range c.receive(ctx) {
					c.deliver(ctx, message, handler)
				}
			}
		}()
	}
	workers.Wait()
}

// Close stops the consumer. Call it after [Consumer.Run] has returned.
func (c *Consumer[T]) Close() error {
	return c.client.GracefulStop()
}

// receive takes one message at most, because the invisible time of a second one would pass while it waits.
func (c *Consumer[T]) receive(ctx context.Context) []*rmq.MessageView {
	// Without this, the broker would start a new group at the end of each queue.
	ctx = metadata.AppendToOutgoingContext(ctx, "x-checkback-consume-from", "first")
	messages, err := c.client.Receive(ctx, 1, c.config.InvisibleDuration+renewalMargin)
	status, _ := rmq.AsErrRpcStatus(err)
	isIdle := status != nil && status.Code == int32(protocol.Code_MESSAGE_NOT_FOUND)
	if err != nil && !isIdle && ctx.Err() == nil {
		c.config.Logger.Warn("checkback: receive failed", "error", err)
		select {
		case <-ctx.Done():
		case <-time.After(receiveBackoff):
		}
	}
	return messages
}

func (c *Consumer[T]) deliver(ctx context.Context, message *rmq.MessageView, handler Handler[T]) {
	delivery := NewDelivery(message)
	duplicate, err := c.handleWhenAvailable(ctx, message, handler)
	if err != nil && !errors.Is(err, ErrDatabaseUnavailable) {
		// The connection may have died in the handler or the commit. Only another try tells that from a bad message.
		c.config.Logger.Warn("checkback: message failed and is tried again at once", "error", err)
		c.hide(message, c.config.InvisibleDuration+renewalMargin, false)
		duplicate, err = c.handleWhenAvailable(ctx, message, handler)
	}
	if err == nil {
		if err := c.client.Ack(context.WithoutCancel(ctx), message); err != nil {
			c.config.Logger.Warn("checkback: acknowledgement failed", "id", delivery.ID, "error", err)
		}
	} else if !errors.Is(err, ErrDatabaseUnavailable) {
		c.config.Logger.Error("checkback: message was not handled", "attempt", delivery.Attempt, "error", err)
		c.hide(message, c.config.InvisibleDuration, false)
	}
	if c.config.AfterDelivery != nil {
		c.config.AfterDelivery(delivery, duplicate, err)
	}
}

// handleWhenAvailable returns [ErrDatabaseUnavailable] only after ctx is cancelled. The message is suspended then.
func (c *Consumer[T]) handleWhenAvailable(ctx context.Context, message *rmq.MessageView, handler Handler[T]) (bool, error) {
	for isFirst := true; ; isFirst = false {
		handlerCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), c.config.InvisibleDuration)
		duplicate, err := c.inbox.Handle(handlerCtx, NewDelivery(message), handler)
		cancel()
		if !errors.Is(err, ErrDatabaseUnavailable) {
			return duplicate, err
		}
		c.hide(message, c.config.InvisibleDuration+renewalMargin, true)
		if isFirst {
			c.config.Logger.Warn("checkback: message waits for the database", "error", err)
		}
		select {
		case <-ctx.Done():
			return false, err
		case <-time.After(outageBackoff):
		}
	}
}

// hide makes the message invisible for duration from now. With suspend, the end of that time uses up no attempt.
func (c *Consumer[T]) hide(message *rmq.MessageView, duration time.Duration, suspend bool) {
	handle := message.ReceiptHandle
	if suspend {
		message.ReceiptHandle = suspendPrefix + handle
	}
	if c.client.ChangeInvisibleDuration(message, duration) != nil {
		// The client logs the error. It also erases the handle, which may still be valid.
		message.ReceiptHandle = handle
	}
}

// NewDelivery converts a message of RocketMQ's client, so that a consumer of your own can call [Inbox.Handle].
func NewDelivery(view *rmq.MessageView) Delivery {
	message := Message{Topic: view.GetTopic(), Body: view.GetBody(), Keys: view.GetKeys(), Properties: maps.Clone(view.GetProperties())}
	if tag := view.GetTag(); tag != nil {
		message.Tag = *tag
	}
	delivery := Delivery{Message: message, ID: view.GetMessageId(), Attempt: int(view.GetDeliveryAttempt())}
	if born := view.GetBornTimestamp(); born != nil {
		delivery.Born = *born
	}
	return delivery
}
