// The command `consume`, for all variants.

package main

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"checkback.example/checkback"
	"go.opentelemetry.io/otel/trace"
)

// allowed has the bodies whose handler no longer fails.
var allowed sync.Map

var conflictRuns atomic.Int32

type runningConsumer struct {
	isReady func() bool
	close   func() error
}

// lastConsumer is the consumer that was started last.
var lastConsumer atomic.Pointer[runningConsumer]

func openInbox[T any](c command, newInbox func(database, checkback.InboxConfig) (*checkback.Inbox[T], error)) (*checkback.Inbox[T], error) {
	config := checkback.InboxConfig{Group: c.key, Timeout: c.handlerTimeout()}
	if c.option("isolation") == "serializable" {
		config.Isolation = sql.LevelSerializable
	}
	if c.option("shards") == "" {
		return newInbox(c.db, config)
	}
	var shards []*checkback.Inbox[T]
	for name := range strings.SplitSeq(c.option("shards"), ",") {
		db, err := openNamed(name)
		if err != nil {
			return nil, err
		}
		shard, err := newInbox(db, config)
		if err != nil {
			return nil, err
		}
		shards = append(shards, shard)
	}
	return checkback.NewShardedInbox(shards, func(message checkback.Message) (int, error) {
		number, err := strconv.Atoi(string(message.Body))
		return number % len(shards), err
	})
}

func (c command) handlerTimeout() time.Duration {
	if seconds, err := strconv.Atoi(c.option("timeout")); err == nil {
		return time.Duration(seconds) * time.Second
	}
	return 10 * time.Minute
}

func (c command) consumerConfig() checkback.ConsumerConfig {
	config := checkback.ConsumerConfig{
		Broker:  checkback.Broker{Address: *brokerAddress},
		Topic:   *topic,
		Ordered: c.option("ordered") == "true",
		// The outage in the tests must outlast this.
		InvisibleDuration: 5 * time.Second,
		AfterDelivery: func(delivery checkback.Delivery, duplicate bool, err error) {
			if duplicate {
				fmt.Println(string(delivery.Body), "duplicate")
			} else if err == nil {
				fmt.Println(string(delivery.Body), "handled")
			}
		},
	}
	if concurrency, err := strconv.Atoi(c.option("concurrency")); err == nil {
		config.Concurrency = concurrency
	}
	if seconds, err := strconv.Atoi(c.option("invisible")); err == nil {
		config.InvisibleDuration = time.Duration(seconds) * time.Second
	}
	if c.option("invisible") == "default" {
		config.InvisibleDuration = 0
	}
	config.Tags = c.option("tags")
	config.BatchSize, _ = strconv.Atoi(c.option("batch"))
	return config
}

func (c command) startAtLeastOnceConsumer() error {
	config := c.consumerConfig()
	config.Timeout = c.handlerTimeout()
	consumer, err := checkback.NewAtLeastOnceConsumer(c.ctx, c.key, config)
	if err != nil {
		return err
	}
	c.runUntilClosed(consumer.Ready, consumer.Close, func(ctx context.Context) {
		consumer.Run(ctx, func(ctx context.Context, delivery checkback.Delivery) error {
			return obeyWithoutTransaction(ctx, delivery, effectOf(delivery, config.Tags))
		})
	})
	return nil
}

func startConsumer[T any](
	c command, newInbox func(database, checkback.InboxConfig) (*checkback.Inbox[T], error), wrap func(T) transaction,
) error {
	inbox, err := openInbox(c, newInbox)
	if err != nil {
		return err
	}
	config := c.consumerConfig()
	consumer, err := checkback.NewConsumer(c.ctx, inbox, config)
	if err != nil {
		return err
	}
	handleAll := func(ctx context.Context, tx T, deliveries []checkback.Delivery) error {
		return addEffects(ctx, wrap(tx), deliveries, config.Tags)
	}
	handleOne := func(ctx context.Context, tx T, delivery checkback.Delivery) error {
		return handleAll(ctx, tx, []checkback.Delivery{delivery})
	}
	if secondTopic := c.option("second-topic"); secondTopic != "" {
		// A consumer has one topic. This one runs until the process ends.
		secondConfig := config
		secondConfig.Topic = secondTopic
		second, err := checkback.NewConsumer(c.ctx, inbox, secondConfig)
		if err != nil {
			return err
		}
		go second.Run(c.ctx, handleOne)
	}
	c.runUntilClosed(inbox.Ready, consumer.Close, func(ctx context.Context) {
		if config.BatchSize > 0 {
			consumer.RunBatches(ctx, handleAll)
		} else {
			consumer.Run(ctx, handleOne)
		}
	})
	return nil
}

func (c command) runUntilClosed(isReady func() bool, closeAfterRun func() error, run func(context.Context)) {
	ctx, cancel := context.WithCancel(c.ctx)
	closed := make(chan error)
	go func() {
		run(ctx)
		closed <- closeAfterRun()
	}()
	lastConsumer.Store(&runningConsumer{isReady, func() error {
		cancel()
		return <-closed
	}})
}

// effectOf shows which handler ran.
func effectOf(delivery checkback.Delivery, tags string) string {
	if tags == "" {
		return string(delivery.Body)
	}
	return string(delivery.Body) + "-by-" + tags
}

func addEffects(ctx context.Context, tx transaction, deliveries []checkback.Delivery, tags string) error {
	var bodies []string
	for _, delivery := range deliveries {
		body := effectOf(delivery, tags)
		if err := obeyTestProperty(ctx, tx, delivery, body, len(deliveries)); err != nil {
			return err
		}
		bodies = append(bodies, body)
	}
	if len(bodies) > 1 {
		return tx.exec(ctx, "INSERT INTO effects VALUES ('"+strings.Join(bodies, "'), ('")+"')")
	}
	err := tx.insert(ctx, "effects", bodies[0])
	for _, statement := range strings.FieldsFunc(deliveries[0].Properties["finally"], func(r rune) bool { return r == ';' }) {
		_ = tx.exec(ctx, statement)
	}
	return err
}

func obeyTestProperty(ctx context.Context, tx transaction, delivery checkback.Delivery, body string, batchSize int) error {
	switch delivery.Properties["test"] {
	case "size":
		fmt.Println(body, "size", batchSize)
	case "conflict":
		if conflictRuns.Add(1) == 3 {
			stop(body)
		}
		return tx.exec(ctx, "UPDATE balance SET amount = amount + 1")
	case "increment":
		amount, err := tx.queryInt(ctx, "SELECT amount FROM balance")
		if err != nil {
			return err
		}
		if err := tx.exec(ctx, fmt.Sprint("UPDATE balance SET amount = ", amount+1)); err != nil {
			return err
		}
	case "commit":
		if err := tx.insert(ctx, "effects", "half"); err != nil {
			return err
		}
		if err := tx.commit(ctx); err != nil {
			return err
		}
	case "overrun":
		err := tx.insert(ctx, "effects", body)
		<-ctx.Done()
		return err
	}
	return obeyWithoutTransaction(ctx, delivery, body)
}

func obeyWithoutTransaction(ctx context.Context, delivery checkback.Delivery, body string) error {
	_, isAllowed := allowed.Load(body)
	switch delivery.Properties["test"] {
	case "stop":
		stop(body)
	case "slow":
		time.Sleep(2 * time.Second)
	case "count":
		fmt.Println(body, "ran")
	case "idempotency-key":
		fmt.Println(body, "key", delivery.IdempotencyKey())
	case "retry-after":
		fmt.Println(body, "attempt", delivery.Attempt)
		if !isAllowed {
			return checkback.RetryAfter(time.Second)
		}
	case "permanent":
		if !isAllowed {
			fmt.Println(body, "failed")
			return checkback.Permanent(errors.New("the order is invalid"))
		}
	case "fail":
		if !isAllowed {
			fmt.Println(body, "failed")
			return errBusiness
		}
	case "fail-once":
		if delivery.Attempt == 1 {
			return errBusiness
		}
	case "trace":
		fmt.Println(body, "trace", trace.SpanContextFromContext(ctx).TraceID())
	}
	return nil
}
