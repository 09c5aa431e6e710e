// A loyalty service for the shop. For each paid order it adds points once, and publishes LOYALTY_POINTS_ADDED in the same
// transaction.
package main

import (
	"context"
	"database/sql"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"

	"checkback.example/checkback"
	"checkback.example/checkback/example/databaseurl"
)

const (
	orderEventsTopic = "ORDER_EVENTS"
	pointsAddedTopic = "LOYALTY_POINTS_ADDED"
	// A buyer gets one point for each whole unit of the currency.
	minorUnitsPerPoint = 100
)

var (
	databaseURL   = flag.String("database", "", "postgres://user@host:port/db or mysql://user@host:port/db")
	brokerAddress = flag.String("broker", "127.0.0.1:8081", "the broker's gRPC address")
	group         = flag.String("group", "loyalty", "the relay's --group")
	consumerGroup = flag.String("consumer-group", "loyalty", "the group that consumes "+orderEventsTopic)
)

var insertPoints = map[checkback.Dialect]string{
	checkback.PostgreSQL: "INSERT INTO loyalty_points (order_id, user_id, points) VALUES ($1, $2, $3)",
	checkback.MySQL:      "INSERT INTO loyalty_points (order_id, user_id, points) VALUES (?, ?, ?)",
}

type orderPaid struct {
	OrderID     string `json:"order_id"`
	UserID      string `json:"user_id"`
	AmountMinor int64  `json:"amount_minor"`
}

type pointsAdded struct {
	OrderID string `json:"order_id"`
	UserID  string `json:"user_id"`
	Points  int64  `json:"points"`
}

type loyalty struct {
	publisher *checkback.Publisher
	dialect   checkback.Dialect
}

func (l loyalty) addPoints(ctx context.Context, tx *sql.Tx, delivery checkback.Delivery) error {
	var paid orderPaid
	if err := json.Unmarshal(delivery.Body, &paid); err != nil {
		return err
	}
	added := pointsAdded{OrderID: paid.OrderID, UserID: paid.UserID, Points: paid.AmountMinor / minorUnitsPerPoint}
	if _, err := tx.ExecContext(ctx, insertPoints[l.dialect], added.OrderID, added.UserID, added.Points); err != nil {
		return err
	}
	body, err := json.Marshal(added)
	if err != nil {
		return err
	}
	return l.publisher.Publish(ctx, tx, checkback.Message{Topic: pointsAddedTopic, Keys: []string{paid.OrderID}, Body: body})
}

func main() {
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context) error {
	db, dialect, err := databaseurl.Open(*databaseURL)
	if err != nil {
		return err
	}
	defer db.Close()
	_, err = db.ExecContext(ctx, `CREATE TABLE IF NOT EXISTS loyalty_points
		(order_id VARCHAR(100) NOT NULL, user_id VARCHAR(100) NOT NULL, points BIGINT NOT NULL)`)
	if err != nil {
		return err
	}

	publisher, err := checkback.NewPublisher(checkback.PublisherConfig{Dialect: dialect, Group: *group})
	if err != nil {
		return err
	}

	broker := checkback.Broker{Address: *brokerAddress}
	inbox := checkback.NewInbox(db, dialect, checkback.InboxConfig{Group: *consumerGroup})
	consumer, err := checkback.NewConsumer(ctx, inbox, checkback.ConsumerConfig{Broker: broker, Topic: orderEventsTopic, Tags: "PAID"})
	if err != nil {
		return err
	}
	defer consumer.Close()
	fmt.Println("ready")
	consumer.Run(ctx, loyalty{publisher, dialect}.addPoints)
	return nil
}
