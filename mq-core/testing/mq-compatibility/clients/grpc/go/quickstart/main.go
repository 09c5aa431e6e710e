package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	rmq "github.com/apache/rocketmq-clients/golang/v5"
)

func main() {
	ctx := context.Background()
	config := &rmq.Config{Endpoint: os.Args[1], ConsumerGroup: "shipping"}

	// Look the order up in your database here, and return COMMIT or ROLLBACK once you know.
	checker := &rmq.TransactionChecker{Check: func(*rmq.MessageView) rmq.TransactionResolution { return rmq.UNKNOWN }}
	producer, err := rmq.NewProducer(config, rmq.WithTopics("orders"), rmq.WithTransactionChecker(checker))
	check(err)
	check(producer.Start())
	defer producer.GracefulStop()
	order := &rmq.Message{Topic: "orders", Body: []byte("order 42")}
	order.SetKeys("order-42")
	transaction := producer.BeginTransaction()
	_, err = producer.SendWithTransaction(ctx, order, transaction)
	check(err)
	// Commit your database transaction here.
	check(transaction.Commit())

	orders := rmq.WithSimpleSubscriptionExpressions(map[string]*rmq.FilterExpression{"orders": rmq.SUB_ALL})
	consumer, err := rmq.NewSimpleConsumer(config, orders, rmq.WithSimpleAwaitDuration(20*time.Second))
	check(err)
	check(consumer.Start())
	defer consumer.GracefulStop()
	messages, err := consumer.Receive(ctx, 16, 30*time.Second)
	check(err)
	for _, message := range messages {
		fmt.Println("received", string(message.GetBody()))
		check(consumer.Ack(ctx, message))
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
