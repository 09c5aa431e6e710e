// The ways "plain" and "batches": Checkback with its default settings.

package main

import (
	"context"
	"encoding/json"
	"strconv"
	"sync"

	"checkback.example/checkback"
	"checkback.example/checkback/checkbackpgx"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

const topic = "ORDER_PAID"

type checkbackQueue struct {
	pool      *pgxpool.Pool
	publisher *checkback.Publisher
}

func openCheckback(_ context.Context, pool *pgxpool.Pool) (queue, error) {
	publisher, err := checkback.NewPublisher(checkback.PublisherConfig{Dialect: checkback.PostgreSQL})
	return checkbackQueue{pool: pool, publisher: publisher}, err
}

func (q checkbackQueue) publish(ctx context.Context, tx pgx.Tx, event orderPaid) error {
	body, err := json.Marshal(event)
	if err != nil {
		return err
	}
	message := checkback.Message{Topic: topic, Body: body, Keys: []string{strconv.FormatInt(event.Order, 10)}}
	if *keys > 0 {
		message.OrderKey = strconv.FormatInt(event.Order%*keys, 10)
	}
	return checkbackpgx.Publish(ctx, q.publisher, tx, message)
}

func (q checkbackQueue) start(ctx context.Context) (func() error, error) {
	inbox := checkbackpgx.NewInbox(q.pool, checkback.InboxConfig{Group: "receipts"})
	config := checkback.ConsumerConfig{Broker: checkback.Broker{Address: *broker}, Topic: topic, Concurrency: *workers}
	consumer, err := checkback.NewConsumer(ctx, inbox, config)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() {
		if *way == "batches" {
			consumer.RunBatches(ctx, handleBatch)
		} else {
			consumer.Run(ctx, handle)
		}
	})
	return func() error {
		cancel()
		running.Wait()
		return consumer.Close()
	}, nil
}

func handle(ctx context.Context, tx pgx.Tx, delivery checkback.Delivery) error {
	var event orderPaid
	if err := json.Unmarshal(delivery.Body, &event); err != nil {
		return err
	}
	return insertReceipt(ctx, tx, event.Order)
}

func handleBatch(ctx context.Context, tx pgx.Tx, deliveries []checkback.Delivery) error {
	var orders []int64
	for _, delivery := range deliveries {
		var event orderPaid
		if err := json.Unmarshal(delivery.Body, &event); err != nil {
			return err
		}
		orders = append(orders, event.Order)
	}
	_, err := tx.Exec(ctx, "INSERT INTO receipts (id) SELECT unnest($1::bigint[])", orders)
	return err
}
