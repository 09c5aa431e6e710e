// The command `consume`, for all variants.

package main

import (
	"context"
	"fmt"
	"strconv"
	"sync"
	"time"

	"checkback.example/checkback"
	"go.opentelemetry.io/otel/trace"
)

// allowed has the bodies whose handler no longer fails.
var allowed sync.Map

// closeConsumer stops the consumer that was started last.
var closeConsumer func() error

func startConsumer[T any](c command, inbox *checkback.Inbox[T], wrap func(T) transaction) error {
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
		// The test of this option stops handlers, which must not time out.
		config.InvisibleDuration = time.Minute
	}
	consumer, err := checkback.NewConsumer(c.ctx, inbox, config)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(c.ctx)
	closed := make(chan error)
	go func() {
		consumer.Run(ctx, func(ctx context.Context, tx T, delivery checkback.Delivery) error {
			return handle(ctx, wrap(tx), delivery)
		})
		closed <- consumer.Close()
	}()
	closeConsumer = func() error {
		cancel()
		return <-closed
	}
	return nil
}

func handle(ctx context.Context, tx transaction, delivery checkback.Delivery) error {
	body := string(delivery.Body)
	switch delivery.Properties["test"] {
	case "stop":
		stop(body)
	case "fail":
		if _, ok := allowed.Load(body); !ok {
			fmt.Println(body, "failed")
			return errBusiness
		}
	case "trace":
		fmt.Println(body, "trace", trace.SpanContextFromContext(ctx).TraceID())
	}
	return tx.insert(ctx, "effects", body)
}
