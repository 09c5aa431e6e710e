package checkback_test

import (
	"context"
	"database/sql"
	"fmt"
	"log"
	"strconv"
	"time"

	"checkback.example/checkback"
)

// The service opens these pools with sql.Open.
var db, evenAccounts, oddAccounts *sql.DB

func ExamplePublisher_Publish() {
	publisher, err := checkback.NewPublisher(checkback.PublisherConfig{Dialect: checkback.PostgreSQL})
	if err != nil {
		log.Fatal(err)
	}

	pay := func(ctx context.Context, order string) error {
		tx, err := db.BeginTx(ctx, nil)
		if err != nil {
			return err
		}
		defer tx.Rollback()
		if _, err := tx.ExecContext(ctx, "INSERT INTO payments (order_id) VALUES ($1)", order); err != nil {
			return err
		}
		if err := publisher.Publish(ctx, tx, checkback.Message{Topic: "ORDER_PAID", Body: []byte(order)}); err != nil {
			return err
		}
		return tx.Commit()
	}
	if err := pay(context.Background(), "order-42"); err != nil {
		log.Print(err)
	}
}

func ExampleNewConsumer() {
	ctx := context.Background()
	config := checkback.InboxConfig{Group: "loyalty", Isolation: sql.LevelSerializable, Timeout: 5 * time.Second}
	inbox := checkback.NewInbox(db, checkback.PostgreSQL, config)
	consumer, err := checkback.NewConsumer(ctx, inbox, checkback.ConsumerConfig{Topic: "ORDER_PAID"})
	if err != nil {
		log.Fatal(err)
	}
	defer consumer.Close()
	consumer.Run(ctx, func(ctx context.Context, tx *sql.Tx, delivery checkback.Delivery) error {
		_, err := tx.ExecContext(ctx, "INSERT INTO points (order_id) VALUES ($1)", string(delivery.Body))
		return err
	})
}

func ExampleNewShardedInbox() {
	config := checkback.InboxConfig{Group: "loyalty"}
	shards := []*checkback.Inbox[*sql.Tx]{
		checkback.NewInbox(evenAccounts, checkback.MySQL, config),
		checkback.NewInbox(oddAccounts, checkback.MySQL, config),
	}
	inbox, err := checkback.NewShardedInbox(shards, func(message checkback.Message) (int, error) {
		account, err := strconv.Atoi(message.Properties["account"])
		return account % len(shards), err
	})
	if err != nil {
		log.Fatal(err)
	}

	// A message without a shard fails before any transaction begins.
	message := checkback.Message{Topic: "ORDER_PAID", Properties: map[string]string{"account": "-7"}}
	_, err = inbox.Handle(context.Background(), checkback.Delivery{Message: message, ID: "01"}, nil)
	fmt.Println(err)
	// Output: checkback: handle message 01 of "ORDER_PAID": the chosen shard -1 must be from 0 to 1
}
