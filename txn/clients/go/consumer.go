// The consumer: it receives the messages of a topic, passes them to an inbox, and acknowledges them.

package checkback

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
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
	// receiveBackoff keeps the consumer from spinning while the broker is down.
	receiveBackoff = time.Second
	// outagePollInterval is how often a consumer without a database looks whether that has returned.
	outagePollInterval = 100 * time.Millisecond
	maxBatchSize       = 32
	// heartbeatInterval keeps the consumer in the broker's list of the group's members.
	heartbeatInterval = 10 * time.Second
	// maxInvisibleDuration keeps a receive and a [RetryAfter] within the broker's limit.
	maxInvisibleDuration = 12 * time.Hour
)

// ConsumerConfig describes a [Consumer] or an [AtLeastOnceConsumer]. Topic is required.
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
	// Without it, only the messages of one order key wait for each other.
	Ordered bool
	// InvisibleDuration is the time after which the broker delivers a message again after a crash. The default is 30 seconds.
	// If you set it, a failed message also comes again after this time, and not by the group's retry policy.
	InvisibleDuration time.Duration
	// Timeout limits each run of a handler of an [AtLeastOnceConsumer]. The default is one minute. With an inbox, set
	// InboxConfig.Timeout instead.
	Timeout time.Duration
	// BatchSize is the most messages that a handler of [Consumer.RunBatches] gets at once. The default and the limit are 32.
	BatchSize int
	// Logger gets failed receives, handlers and acknowledgements. The default is [slog.Default].
	Logger *slog.Logger
	// AfterDelivery optionally gets the result of each delivery that reached the inbox or the handler, for example for metrics.
	// The acknowledgements of all handlers wait for it.
	AfterDelivery func(delivery Delivery, duplicate bool, err error)
}

// Consumer feeds an [Inbox] from one topic.
type Consumer[T any] struct {
	transport *transport
	group     *wire.Resource
	inbox     *Inbox[T]
	config    ConsumerConfig
	telemetry *consumerTelemetry
	// hasJoined is false if the broker was down during NewConsumer.
	hasJoined bool
	// hasFixedRetryDelay is true if the user has set InvisibleDuration.
	hasFixedRetryDelay bool
	isRejected         atomic.Bool
}

// NewConsumer connects to the broker. ctx limits only this call. A new group starts at the oldest message.
//
// It fails if the broker rejects the consumer, or an open consumer of the same group and topic has other tags.
// If the broker is down, it succeeds, and [Consumer.Run] connects later.
func NewConsumer[T any](ctx context.Context, inbox *Inbox[T], config ConsumerConfig) (*Consumer[T], error) {
	if config.Timeout != 0 {
		return nil, errors.New("checkback: start the consumer: with an inbox, set InboxConfig.Timeout instead of ConsumerConfig.Timeout")
	}
	return newConsumer(ctx, inbox.group(), inbox, config)
}

func newConsumer[T any](ctx context.Context, group string, inbox *Inbox[T], config ConsumerConfig) (*Consumer[T], error) {
	hasFixedRetryDelay := config.InvisibleDuration != 0
	config.Tags = cmp.Or(strings.TrimSpace(config.Tags), "*")
	config.Concurrency = cmp.Or(config.Concurrency, defaultConcurrency)
	config.InvisibleDuration = cmp.Or(config.InvisibleDuration, defaultInvisibleDuration)
	config.BatchSize = cmp.Or(config.BatchSize, maxBatchSize)
	config.Logger = cmp.Or(config.Logger, slog.Default()).With("group", group, "topic", config.Topic)
	consumer := &Consumer[T]{group: &wire.Resource{Name: group}, inbox: inbox, config: config, hasFixedRetryDelay: hasFixedRetryDelay}
	consumer.telemetry = newConsumerTelemetry(group, config.Topic)
	// fmt cannot mask a secret in an unexported field, so the consumer keeps none.
	consumer.config.Broker = Broker{}
	if err := consumer.connect(ctx, config.Broker); err != nil {
		return nil, fmt.Errorf("checkback: start the consumer: %w", err)
	}
	return consumer, nil
}

func (c *Consumer[T]) connect(ctx context.Context, broker Broker) (err error) {
	if c.group.Name == "" || c.config.Topic == "" {
		return errors.New("Topic and the group are required")
	}
	if c.config.Concurrency < 0 || c.config.InvisibleDuration < time.Second || c.config.InvisibleDuration > maxInvisibleDuration {
		return fmt.Errorf("Concurrency must not be negative, and InvisibleDuration must be from 1s to %s", maxInvisibleDuration)
	}
	if c.config.BatchSize < 0 || c.config.BatchSize > maxBatchSize {
		return fmt.Errorf("BatchSize must be from 1 to %d", maxBatchSize)
	}
	for _, shard := range c.inbox.shards {
		if err := shard.config.validate(shard.dialect); err != nil {
			return err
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
	if !isBrokerOutage(err) || c.transport.hasRejectedCertificate.Load() {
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
		c.noteResponse(err)
		c.config.Logger.Warn("checkback: consumer waits for the broker", "error", err)
		sleep(ctx, receiveBackoff)
	}
}

// Run handles messages until ctx is cancelled, and then waits for the running handlers. It logs failures and retries.
// The messages of one order key run in their order. See [RetryAfter] and [Permanent] for a handler's other outcomes.
// A message whose handler keeps failing becomes a dead letter after the group's retries, unless the consumer is ordered.
// While the database is unavailable, the workers return their messages and wait. Neither that nor a stop uses a retry.
func (c *Consumer[T]) Run(ctx context.Context, handler Handler[T]) {
	c.run(ctx, handler.asBatchHandler(), 1)
}

// RunBatches is [Consumer.Run] for a handler that gets several messages in one transaction. It does not wait for a full batch.
// A batch that fails is rolled back and split, so only a message that fails alone uses a retry.
func (c *Consumer[T]) RunBatches(ctx context.Context, handler BatchHandler[T]) {
	c.run(ctx, handler, c.config.BatchSize)
}

func (c *Consumer[T]) run(ctx context.Context, handler BatchHandler[T], batchSize int) {
	if !c.hasJoined {
		c.joinWhenAvailable(ctx)
	}
	buffer := newBuffer[T](c.config.Concurrency, batchSize)
	context.AfterFunc(ctx, buffer.close)
	reporter := newReporter(c, buffer)
	dispatcher := &dispatcher[T]{Consumer: c, buffer: buffer, reporter: reporter, handler: handler}
	loops := slices.Repeat([]func(){func() { dispatcher.work(context.WithoutCancel(ctx)) }}, c.config.Concurrency)
	loops = append(loops, func() { c.receiveRepeatedly(ctx, buffer) }, func() { c.sendHeartbeats(ctx) })
	done := make(chan struct{})
	go func() {
		forEach(loops, func(loop func()) { loop() })
		close(done)
	}()
	reporter.run(done)
}

// Close stops the consumer. Call it after [Consumer.Run] has returned.
func (c *Consumer[T]) Close() error {
	// If this fails, the membership expires by itself.
	request := &wire.NotifyClientTerminationRequest{Group: c.group}
	_ = c.transport.call(context.Background(), "NotifyClientTermination", requestTimeout, request, &wire.NotifyClientTerminationResponse{})
	return c.disconnect()
}

func (c *Consumer[T]) disconnect() error {
	c.noteResponse(nil)
	unregisterFilter(c.transport)
	return c.transport.conn.Close()
}

func (c *Consumer[T]) heartbeat(ctx context.Context) error {
	request := &wire.HeartbeatRequest{Group: c.group, ClientType: wire.ClientType_SIMPLE_CONSUMER}
	// The broker needs the filter before the first receive. Otherwise another member could skip this one's messages.
	headers := []string{"x-checkback-topic", c.config.Topic, "x-checkback-tags-bin", c.config.Tags}
	return c.transport.callWithHeaders(ctx, "Heartbeat", longRequestTimeout, headers, request, &wire.HeartbeatResponse{})
}

func (c *Consumer[T]) sendHeartbeats(ctx context.Context) {
	for sleep(ctx, heartbeatInterval) {
		if err := c.heartbeat(ctx); err != nil && ctx.Err() == nil {
			c.config.Logger.Warn("checkback: heartbeat failed", "error", err)
		}
	}
}

func (c *Consumer[T]) receiveRepeatedly(ctx context.Context, buffer *buffer[T]) {
	for count := buffer.awaitRoom(); ctx.Err() == nil; count = buffer.awaitRoom() {
		// Another consumer of the group may still reach the database.
		if !c.inbox.hasDatabase() {
			sleep(ctx, outagePollInterval)
			continue
		}
		renewAt := c.nextRenewal()
		messages, err := c.receive(ctx, count)
		c.noteResponse(err)
		if err != nil && ctx.Err() == nil {
			c.config.Logger.Warn("checkback: receive failed", "error", err)
			sleep(ctx, receiveBackoff)
		}
		var tasks []*task[T]
		for _, message := range messages {
			tasks = append(tasks, newTask[T](message, buffer.batchSize, renewAt))
		}
		buffer.add(newRuns(tasks, c.config.Ordered))
	}
}

func (c *Consumer[T]) receive(ctx context.Context, count int) ([]*wire.Message, error) {
	order := "key"
	if c.config.Ordered {
		order = "true"
	}
	// Without "first", the broker would start a new group at the end of each queue.
	headers := []string{"x-checkback-consume-from", "first", "x-checkback-consume-order", order}
	// A cancelled receive would drop a response that is on its way, and its message would use an attempt.
	return c.transport.receive(context.WithoutCancel(ctx), &wire.ReceiveMessageRequest{
		Group:              c.group,
		MessageQueue:       &wire.MessageQueue{Topic: &wire.Resource{Name: c.config.Topic}, Id: -1},
		FilterExpression:   &wire.FilterExpression{Type: wire.FilterType_TAG, Expression: c.config.Tags},
		BatchSize:          int32(count),
		InvisibleDuration:  durationpb.New(c.config.InvisibleDuration),
		LongPollingTimeout: durationpb.New(longPollDuration),
	}, headers...)
}

// noteResponse keeps the inbox from being ready from the broker's rejection until its next success.
func (c *Consumer[T]) noteResponse(err error) {
	if err == nil && c.isRejected.CompareAndSwap(true, false) {
		c.inbox.rejectedConsumers.Add(-1)
	} else if isRejection(err) && c.isRejected.CompareAndSwap(false, true) {
		c.inbox.rejectedConsumers.Add(1)
	}
}

func (c *Consumer[T]) nextRenewal() time.Time { return time.Now().Add(c.config.InvisibleDuration / 3) }

// sleep returns false if ctx is cancelled first.
func sleep(ctx context.Context, duration time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(duration):
		return true
	}
}
