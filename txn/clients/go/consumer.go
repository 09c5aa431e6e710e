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
	// receiveTarget is the time in which a worker should handle the messages of one receive, so slow handlers share a backlog.
	receiveTarget = 100 * time.Millisecond
	// maxQueueTime is the time after which a message behind a slow handler returns to the broker, where another worker may be free.
	maxQueueTime = time.Second
	// maxBatchSize is the most messages that the broker returns for one receive.
	maxBatchSize = 32
	// orderedRetryDelay is the time after which an ordered consumer gets a failed message again.
	orderedRetryDelay = time.Second
	// heartbeatInterval keeps the consumer in the broker's list of the group's members.
	heartbeatInterval = 10 * time.Second
	// maxInvisibleDuration keeps a receive and a [RetryAfter] within the broker's limit.
	maxInvisibleDuration = 12 * time.Hour
	// maxErrorBytes is how much of a handler's error the broker keeps.
	maxErrorBytes = 1024
	errorHeader   = "x-checkback-error-bin"
	outcomeHeader = "x-checkback-outcome"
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
	// hasFixedRetryDelay is true if the user has set InvisibleDuration.
	hasFixedRetryDelay bool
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
		c.config.Logger.Warn("checkback: consumer waits for the broker", "error", err)
		sleep(ctx, receiveBackoff)
	}
}

// Run handles messages until ctx is cancelled, and then waits for the running handlers. It logs failures and retries.
// The messages of one order key run in their order. See [RetryAfter] and [Permanent] for a handler's other outcomes.
// A message whose handler keeps failing becomes a dead letter after the group's retries, unless the consumer is ordered.
// While the database is unavailable, the workers return their messages and wait. Neither that nor a stop uses a retry.
func (c *Consumer[T]) Run(ctx context.Context, handler Handler[T]) {
	c.run(ctx, &dispatcher[T]{inbox: c.inbox, handler: handler.asBatchHandler(), batchSize: 1, config: c.config})
}

// RunBatches is [Consumer.Run] for a handler that gets several messages in one transaction. It does not wait for a full batch.
// A batch that fails is rolled back and split, so only a message that fails alone uses a retry.
func (c *Consumer[T]) RunBatches(ctx context.Context, handler BatchHandler[T]) {
	c.run(ctx, &dispatcher[T]{inbox: c.inbox, handler: handler, batchSize: c.config.BatchSize, config: c.config})
}

func (c *Consumer[T]) run(ctx context.Context, dispatcher *dispatcher[T]) {
	if !c.hasJoined {
		c.joinWhenAvailable(ctx)
	}
	var workers sync.WaitGroup
	for range c.config.Concurrency {
		workers.Add(1)
		go func() {
			defer workers.Done()
			c.work(ctx, dispatcher)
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

func (c *Consumer[T]) work(ctx context.Context, dispatcher *dispatcher[T]) {
	for count := 1; ctx.Err() == nil; {
		// Another consumer of the group may still reach the database.
		if !dispatcher.hasDatabase() {
			sleep(ctx, receiveTarget)
			continue
		}
		if dispatcher.batchSize > 1 {
			count = dispatcher.batchSize
		}
		if messages := c.receive(ctx, count); len(messages) > 0 {
			began := time.Now()
			c.deliver(ctx, dispatcher, messages)
			fitting := int(time.Duration(len(messages)) * receiveTarget / max(time.Since(began), 1))
			count = max(1, min(fitting, 2*len(messages), maxBatchSize))
		}
	}
}

func (c *Consumer[T]) receive(ctx context.Context, count int) []*wire.Message {
	order := "key"
	if c.config.Ordered {
		order = "true"
	}
	// Without "first", the broker would start a new group at the end of each queue.
	headers := []string{"x-checkback-consume-from", "first", "x-checkback-consume-order", order}
	// A cancelled receive would drop a response that is on its way, and its message would use an attempt.
	messages, err := c.transport.receive(context.WithoutCancel(ctx), &wire.ReceiveMessageRequest{
		Group:              c.group,
		MessageQueue:       &wire.MessageQueue{Topic: &wire.Resource{Name: c.config.Topic}, Id: -1},
		FilterExpression:   &wire.FilterExpression{Type: wire.FilterType_TAG, Expression: c.config.Tags},
		BatchSize:          int32(count),
		InvisibleDuration:  durationpb.New(c.config.InvisibleDuration),
		LongPollingTimeout: durationpb.New(longPollDuration),
	}, headers...)
	if err != nil && ctx.Err() == nil {
		c.config.Logger.Warn("checkback: receive failed", "error", err)
		sleep(ctx, receiveBackoff)
	}
	return messages
}

// receipt is a received message with its receipt handle. While it is suspended, its expiry uses no attempt.
type receipt[T any] struct {
	task[T]
	system      *wire.SystemProperties
	isSuspended bool
	isSettled   bool
}

func (c *Consumer[T]) deliver(ctx context.Context, dispatcher *dispatcher[T], messages []*wire.Message) {
	// A message that has come again may be one that kills the process. It runs alone while the others of its kind are
	// suspended, so that they do not become dead letters with it. The later messages of its key stay behind it.
	var all, fresh, repeated []*receipt[T]
	repeatedScopes := scopeSet{}
	for _, message := range messages {
		system := message.GetSystemProperties()
		scope := scopeOf(system, c.config.Ordered)
		r := &receipt[T]{task: task[T]{delivery: newDelivery(message), scope: scope, returnDelay: time.Second}, system: system}
		all = append(all, r)
		if (r.delivery.Attempt > 1 || repeatedScopes[scope]) && !c.config.Ordered && len(messages) > 1 {
			repeatedScopes.add(scope)
			repeated = append(repeated, r)
		} else {
			fresh = append(fresh, r)
		}
	}
	forEach(repeated, func(r *receipt[T]) { c.hide(r, c.config.InvisibleDuration, true) })
	// A change of the invisible time replaces the receipt handle, so only one goroutine at a time may use a receipt.
	var mutex sync.Mutex
	renewing, stopRenewing := context.WithCancel(context.Background())
	defer stopRenewing()
	go c.renew(renewing, all, &mutex)
	go c.withdraw(renewing, all, &mutex)
	stopped := scopeSet{}
	for _, part := range append([][]*receipt[T]{fresh}, slices.Collect(slices.Chunk(repeated, 1))...) {
		var tasks []*task[T]
		mutex.Lock()
		for _, r := range part {
			if r.isSuspended && !r.isSettled {
				c.hide(r, c.config.InvisibleDuration, false)
			}
			tasks = append(tasks, &r.task)
		}
		mutex.Unlock()
		dispatcher.deliver(ctx, tasks, stopped)
		mutex.Lock()
		c.settle(slices.DeleteFunc(slices.Clone(part), func(r *receipt[T]) bool { return r.isSettled }))
		mutex.Unlock()
	}
}

func (c *Consumer[T]) withdraw(ctx context.Context, receipts []*receipt[T], mutex *sync.Mutex) {
	for sleep(ctx, maxQueueTime) {
		// The messages stay until a handler has started, so that each receive makes progress.
		if !slices.ContainsFunc(receipts, func(r *receipt[T]) bool { return r.turn.Load() == turnStarted }) {
			continue
		}
		mutex.Lock()
		forEach(receipts, func(r *receipt[T]) {
			if !r.isSettled && r.turn.CompareAndSwap(turnWaiting, turnWithdrawn) {
				r.isSettled = true
				c.hide(r, maxQueueTime, true)
			}
		})
		mutex.Unlock()
	}
}

func (c *Consumer[T]) renew(ctx context.Context, receipts []*receipt[T], mutex *sync.Mutex) {
	for sleep(ctx, c.config.InvisibleDuration/3) {
		mutex.Lock()
		forEach(receipts, func(r *receipt[T]) {
			if !r.isSettled {
				c.hide(r, c.config.InvisibleDuration, r.isSuspended)
			}
		})
		mutex.Unlock()
	}
}

func (c *Consumer[T]) settle(receipts []*receipt[T]) {
	request := &wire.AckMessageRequest{Group: c.group, Topic: &wire.Resource{Name: c.config.Topic}}
	var returned []*receipt[T]
	for _, r := range receipts {
		r.isSettled = true
		if r.outcome == outcomeHandled || r.outcome == outcomeDuplicate {
			request.Entries = append(request.Entries, &wire.AckMessageEntry{MessageId: r.delivery.ID, ReceiptHandle: r.system.GetReceiptHandle()})
		} else {
			returned = append(returned, r)
		}
		// This comes before the acknowledgement, so that an ordered consumer reports in order.
		if c.config.AfterDelivery != nil && (r.outcome != outcomePostponed || r.err != nil) {
			c.config.AfterDelivery(r.delivery, r.outcome == outcomeDuplicate, r.err)
		}
	}
	if len(request.Entries) > 0 {
		if err := c.transport.call(context.Background(), "AckMessage", requestTimeout, request, &wire.AckMessageResponse{}); err != nil {
			c.config.Logger.Warn("checkback: acknowledgement failed", "error", err)
		}
	}
	forEach(returned, c.giveBack)
}

// giveBack tells the broker why a message is unfinished.
func (c *Consumer[T]) giveBack(r *receipt[T]) {
	switch r.outcome {
	case outcomePostponed:
		c.hide(r, r.returnDelay, true)
	case outcomeLater:
		c.hide(r, r.returnDelay, true, outcomeHeader, "later")
	default:
		c.reportFailure(r)
	}
}

func (c *Consumer[T]) reportFailure(r *receipt[T]) {
	c.config.Logger.Error("checkback: message was not handled", "id", r.delivery.ID, "attempt", r.delivery.Attempt,
		"queue", r.system.GetQueueId(), "offset", r.system.GetQueueOffset(), "error", r.err)
	description := describeError(r.err)
	switch {
	case r.outcome == outcomePermanent:
		c.hide(r, c.config.InvisibleDuration, false, errorHeader, description, outcomeHeader, "permanent")
	case c.config.Ordered:
		c.hide(r, orderedRetryDelay, true, errorHeader, description)
	case c.hasFixedRetryDelay:
		c.hide(r, c.config.InvisibleDuration, false, errorHeader, description)
	default:
		c.hide(r, c.config.InvisibleDuration, false, errorHeader, description, outcomeHeader, "failed")
	}
}

// describeError returns the type and the message of err. The broker replaces a character that the limit has cut.
func describeError(err error) string {
	if permanent, isPermanent := err.(permanentError); isPermanent {
		err = permanent.error
	}
	// Sprint survives an Error method that panics. The error of a handler that has panicked ends with its stack.
	text, _, _ := strings.Cut(fmt.Sprint(err), "\ngoroutine ")
	// The types behind errors.New, errors.Join and fmt.Errorf tell an operator nothing.
	if typeName := fmt.Sprintf("%T", err); !strings.HasPrefix(typeName, "*errors.") && !strings.HasPrefix(typeName, "*fmt.") {
		text = typeName + ": " + text
	}
	return text[:min(len(text), maxErrorBytes)]
}

// hide makes the message invisible for duration from now. headers has names and values.
func (c *Consumer[T]) hide(r *receipt[T], duration time.Duration, suspend bool, headers ...string) {
	r.isSuspended = suspend
	request := &wire.ChangeInvisibleDurationRequest{
		Group:             c.group,
		Topic:             &wire.Resource{Name: c.config.Topic},
		MessageId:         r.delivery.ID,
		ReceiptHandle:     r.system.GetReceiptHandle(),
		InvisibleDuration: durationpb.New(duration),
		Suspend:           &suspend,
	}
	var response wire.ChangeInvisibleDurationResponse
	err := c.transport.callWithHeaders(context.Background(), "ChangeInvisibleDuration", requestTimeout, headers, request, &response)
	if err != nil {
		c.config.Logger.Warn("checkback: invisible duration was not changed", "id", request.MessageId, "error", err)
		return
	}
	r.system.ReceiptHandle = &response.ReceiptHandle
}

// forEach calls action concurrently, and waits for all calls.
func forEach[E any](elements []E, action func(E)) {
	var calls sync.WaitGroup
	for _, element := range elements {
		calls.Add(1)
		go func() {
			defer calls.Done()
			action(element)
		}()
	}
	calls.Wait()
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
