// The consumer: it receives the messages of a topic, passes them to an inbox, and acknowledges them.

package checkback

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"time"

	"checkback.example/checkback/internal/wire"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/durationpb"
)

const (
	defaultConcurrency       = 4
	defaultInvisibleDuration = 30 * time.Second
	// longPollDuration is the longest time for which the broker holds a receive. A consumer that stops waits for it.
	longPollDuration = 2 * time.Second
	// receiveBackoff keeps a worker from spinning while the broker is down.
	receiveBackoff = time.Second
	// outageBackoff is the pause between two tries while the database is unavailable.
	outageBackoff = time.Second
	// orderedRetryDelay is the time after which an ordered consumer gets a failed message again.
	orderedRetryDelay = time.Second
	// heartbeatInterval keeps the consumer in the broker's list of the group's members.
	heartbeatInterval = 10 * time.Second
	// renewalMargin keeps a message invisible beyond a handler's timeout, so that it can still be renewed.
	renewalMargin = 5 * time.Second
	// maxInvisibleDuration keeps a receive within the broker's limit.
	maxInvisibleDuration = 12*time.Hour - renewalMargin
)

// ConsumerConfig describes a [Consumer]. Topic is required. The group is that of the inbox.
type ConsumerConfig struct {
	Broker Broker
	Topic  string
	// Tags selects messages, as in "paid || refunded". The default is all messages.
	// All consumers of a group and topic need the same tags, except during a rolling deployment.
	Tags string
	// Concurrency is the most handlers that run at once. The default is 4.
	Concurrency int
	// Ordered handles the messages of each queue one after another. A failed message comes again every second without
	// limit, and its queue waits. All consumers of a group must agree on this setting.
	Ordered bool
	// InvisibleDuration is the timeout of a handler, and the time after which the broker delivers a failed message
	// again. The default is 30 seconds.
	InvisibleDuration time.Duration
	// Logger gets failed receives, handlers and acknowledgements. The default is [slog.Default].
	Logger *slog.Logger
	// AfterDelivery optionally gets the last result of [Inbox.Handle] in each delivery, for example for metrics.
	// It is called concurrently.
	AfterDelivery func(delivery Delivery, duplicate bool, err error)
}

// Consumer feeds an [Inbox] from one topic.
type Consumer[T any] struct {
	transport *transport
	group     *wire.Resource
	inbox     *Inbox[T]
	config    ConsumerConfig
	// hasJoined is false if the broker was down during NewConsumer.
	hasJoined bool
}

// NewConsumer connects to the broker. ctx limits only this call. A new group starts at the oldest message.
//
// It fails if the broker rejects the consumer, or an open consumer of the same group and topic has other tags.
// If the broker is down, it succeeds, and [Consumer.Run] connects later.
func NewConsumer[T any](ctx context.Context, inbox *Inbox[T], config ConsumerConfig) (*Consumer[T], error) {
	config.Tags = cmp.Or(strings.TrimSpace(config.Tags), "*")
	config.Concurrency = cmp.Or(config.Concurrency, defaultConcurrency)
	config.InvisibleDuration = cmp.Or(config.InvisibleDuration, defaultInvisibleDuration)
	config.Logger = cmp.Or(config.Logger, slog.Default()).With("group", inbox.group(), "topic", config.Topic)
	consumer := &Consumer[T]{group: &wire.Resource{Name: inbox.group()}, inbox: inbox, config: config}
	// fmt cannot mask a secret in an unexported field, so the consumer keeps none.
	consumer.config.Broker = Broker{}
	if err := consumer.connect(ctx, config.Broker); err != nil {
		return nil, fmt.Errorf("checkback: start the consumer: %w", err)
	}
	return consumer, nil
}

func (c *Consumer[T]) connect(ctx context.Context, broker Broker) (err error) {
	if c.group.Name == "" || c.config.Topic == "" {
		return errors.New("Topic and the inbox's Group are required")
	}
	if c.config.Concurrency < 0 || c.config.InvisibleDuration < time.Second || c.config.InvisibleDuration > maxInvisibleDuration {
		return fmt.Errorf("Concurrency must not be negative, and InvisibleDuration must be from 1s to %s", maxInvisibleDuration)
	}
	for _, shard := range c.inbox.shards {
		if err := shard.config.validate(shard.dialect); err != nil {
			return err
		}
		if shard.config.Timeout > c.config.InvisibleDuration {
			return fmt.Errorf("InvisibleDuration must be at least the inbox's Timeout of %s", shard.config.Timeout)
		}
	}
	if c.transport, err = newTransport(broker); err != nil {
		return err
	}
	if err := registerFilter(c.transport, tagFilter{c.group.Name, c.config.Topic, c.config.Tags}); err != nil {
		return errors.Join(err, c.disconnect())
	}
	err = c.join(ctx, grpc.WaitForReady(false))
	c.hasJoined = err == nil
	if c.hasJoined {
		return nil
	}
	if !isBrokerOutage(err) {
		return errors.Join(err, c.disconnect())
	}
	c.config.Logger.Warn("checkback: consumer starts without the broker", "error", err)
	return nil
}

func (c *Consumer[T]) join(ctx context.Context, options ...grpc.CallOption) error {
	if err := c.transport.queryRoute(ctx, c.config.Topic, options...); err != nil {
		return err
	}
	return c.heartbeat(ctx)
}

// joinWhenAvailable tries to join the consumer group until that succeeds or ctx is cancelled.
func (c *Consumer[T]) joinWhenAvailable(ctx context.Context) {
	for err := c.join(ctx); err != nil && ctx.Err() == nil; err = c.join(ctx) {
		c.config.Logger.Warn("checkback: consumer waits for the broker", "error", err)
		sleep(ctx, receiveBackoff)
	}
}

// Run handles messages until ctx is cancelled, and then waits for the running handlers. It logs failures and retries.
// A message whose handler keeps failing becomes a dead letter after the group's retries, unless the consumer is ordered.
// While the database is unavailable, the workers return their messages and wait. Neither that nor a stop uses a retry.
func (c *Consumer[T]) Run(ctx context.Context, handler Handler[T]) {
	if !c.hasJoined {
		c.joinWhenAvailable(ctx)
	}
	var workers sync.WaitGroup
	for range c.config.Concurrency {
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
	for sleep(ctx, heartbeatInterval) {
		if err := c.heartbeat(ctx); err != nil && ctx.Err() == nil {
			c.config.Logger.Warn("checkback: heartbeat failed", "error", err)
		}
	}
	workers.Wait()
}

// Close stops the consumer. Call it after [Consumer.Run] has returned.
func (c *Consumer[T]) Close() error {
	// If this fails, the membership expires by itself.
	request := &wire.NotifyClientTerminationRequest{Group: c.group}
	_ = c.transport.call(context.Background(), "NotifyClientTermination", requestTimeout, request, &wire.NotifyClientTerminationResponse{})
	return c.disconnect()
}

func (c *Consumer[T]) disconnect() error {
	unregisterFilter(c.transport)
	return c.transport.conn.Close()
}

func (c *Consumer[T]) heartbeat(ctx context.Context) error {
	request := &wire.HeartbeatRequest{Group: c.group, ClientType: wire.ClientType_SIMPLE_CONSUMER}
	// The broker needs the filter before the first receive. Otherwise another member could skip this one's messages.
	headers := []string{"x-checkback-topic", c.config.Topic, "x-checkback-tags-bin", c.config.Tags}
	return c.transport.callWithHeaders(ctx, "Heartbeat", longRequestTimeout, headers, request, &wire.HeartbeatResponse{})
}

// receive takes one message at most, because the invisible time of a second one would pass while it waits.
func (c *Consumer[T]) receive(ctx context.Context) []*wire.Message {
	// Without this, the broker would start a new group at the end of each queue.
	headers := []string{"x-checkback-consume-from", "first"}
	if c.config.Ordered {
		headers = append(headers, "x-checkback-consume-order", "true")
	}
	// A cancelled receive would drop a response that is on its way, and its message would use an attempt.
	messages, err := c.transport.receive(context.WithoutCancel(ctx), &wire.ReceiveMessageRequest{
		Group:              c.group,
		MessageQueue:       &wire.MessageQueue{Topic: &wire.Resource{Name: c.config.Topic}, Id: -1},
		FilterExpression:   &wire.FilterExpression{Type: wire.FilterType_TAG, Expression: c.config.Tags},
		BatchSize:          1,
		InvisibleDuration:  durationpb.New(c.config.InvisibleDuration + renewalMargin),
		LongPollingTimeout: durationpb.New(longPollDuration),
	}, headers...)
	if err != nil && ctx.Err() == nil {
		c.config.Logger.Warn("checkback: receive failed", "error", err)
		sleep(ctx, receiveBackoff)
	}
	return messages
}

func (c *Consumer[T]) deliver(ctx context.Context, message *wire.Message, handler Handler[T]) {
	if ctx.Err() != nil {
		c.hide(message, outageBackoff, true)
		return
	}
	duplicate, err := c.handle(ctx, message, handler)
	if err != nil && !errors.Is(err, ErrDatabaseUnavailable) && !c.config.Ordered {
		// The connection may have died in the handler or the commit. Only another try tells that from a bad message.
		c.config.Logger.Warn("checkback: message failed and is tried again at once", "error", err)
		c.hide(message, c.config.InvisibleDuration+renewalMargin, false)
		duplicate, err = c.handle(ctx, message, handler)
	}
	// This comes before the acknowledgement, so that an ordered consumer reports in order.
	if c.config.AfterDelivery != nil {
		c.config.AfterDelivery(newDelivery(message), duplicate, err)
	}
	system := message.GetSystemProperties()
	switch {
	case err == nil:
		c.acknowledge(message)
	case errors.Is(err, ErrDatabaseUnavailable):
		c.config.Logger.Warn("checkback: message waits for the database", "error", err)
		// Return the message, because another consumer may still reach the database. This worker receives nothing until its
		// own connection works again.
		c.hide(message, outageBackoff, true)
		for sleep(ctx, outageBackoff) && !c.inbox.isAnyShardAvailable(ctx) {
		}
	case c.config.Ordered:
		c.config.Logger.Error("checkback: message was not handled, and its queue waits",
			"queue", system.GetQueueId(), "offset", system.GetQueueOffset(), "error", err)
		c.hide(message, orderedRetryDelay, true)
	default:
		c.config.Logger.Error("checkback: message was not handled", "attempt", system.GetDeliveryAttempt(), "error", err)
		c.hide(message, c.config.InvisibleDuration, false)
	}
}

// handle lets the handler finish after ctx is cancelled.
func (c *Consumer[T]) handle(ctx context.Context, message *wire.Message, handler Handler[T]) (bool, error) {
	delivery := newDelivery(message)
	// A retry may come from a member of the group that had other tags.
	if !selectsTag(c.config.Tags, delivery.Tag) {
		return false, fmt.Errorf("checkback: message %s has the tag %q, but this consumer subscribes to %q: "+
			"run a consumer of the group with that tag", delivery.ID, delivery.Tag, c.config.Tags)
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), c.config.InvisibleDuration)
	defer cancel()
	return c.inbox.Handle(ctx, delivery, handler)
}

// hide makes the message invisible for duration from now. With suspend, the redelivery does not count as a retry.
func (c *Consumer[T]) hide(message *wire.Message, duration time.Duration, suspend bool) {
	system := message.GetSystemProperties()
	request := &wire.ChangeInvisibleDurationRequest{
		Group:             c.group,
		Topic:             message.Topic,
		MessageId:         system.GetMessageId(),
		ReceiptHandle:     system.GetReceiptHandle(),
		InvisibleDuration: durationpb.New(duration),
		Suspend:           &suspend,
	}
	var response wire.ChangeInvisibleDurationResponse
	if err := c.transport.call(context.Background(), "ChangeInvisibleDuration", requestTimeout, request, &response); err != nil {
		c.config.Logger.Warn("checkback: invisible duration was not changed", "id", request.MessageId, "error", err)
		return
	}
	system.ReceiptHandle = &response.ReceiptHandle
}

func (c *Consumer[T]) acknowledge(message *wire.Message) {
	system := message.GetSystemProperties()
	entry := &wire.AckMessageEntry{MessageId: system.GetMessageId(), ReceiptHandle: system.GetReceiptHandle()}
	request := &wire.AckMessageRequest{Group: c.group, Topic: message.Topic, Entries: []*wire.AckMessageEntry{entry}}
	if err := c.transport.call(context.Background(), "AckMessage", requestTimeout, request, &wire.AckMessageResponse{}); err != nil {
		c.config.Logger.Warn("checkback: acknowledgement failed", "id", entry.MessageId, "error", err)
	}
}

// sleep returns false if ctx is cancelled first.
func sleep(ctx context.Context, duration time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(duration):
		return true
	}
}
