// The Go driver of txn-checker's crash table. It reads lines `CASE KEY`, runs each in its own goroutine, and prints
// `KEY done`, `KEY error ...` or `KEY stopped`.
package main

import (
	"bufio"
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"strings"
	"sync"
	"time"

	"checkback.example/checkback"
	rmq "github.com/apache/rocketmq-clients/golang/v5"
)

var (
	databaseURL   = flag.String("database", "", "the database's URL")
	brokerAddress = flag.String("broker", "", "the broker's address")
	group         = flag.String("group", "", "the checker's group")
	topic         = flag.String("topic", "", "the topic of all messages")
	variant       = flag.String("variant", "sql", "sql or pgx")
	_             = flag.String("nameserver", "", "not used")
)

// resumes has a channel for each stopped key.
var resumes sync.Map

// closeConsumer stops the consumer that was started last.
var closeConsumer func() error

func main() {
	flag.Parse()
	newProducer := rmq.NewProducer
	rmq.NewProducer = func(config *rmq.Config, options ...rmq.ProducerOption) (rmq.Producer, error) {
		producer, err := newProducer(config, options...)
		return hookedProducer{producer}, err
	}
	db, err := open(context.Background())
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("ready")
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		name, key, _ := strings.Cut(lines.Text(), " ")
		if name == "resume" {
			if resume, ok := resumes.LoadAndDelete(key); ok {
				close(resume.(chan struct{}))
			}
			continue
		}
		go func() {
			if err := runCase(context.Background(), db, name, key); err != nil {
				fmt.Println(key, "error", strings.Join(strings.Fields(err.Error()), " "))
			} else {
				fmt.Println(key, "done")
			}
		}()
	}
}

func stop(key string) {
	resume := make(chan struct{})
	resumes.Store(key, resume)
	fmt.Println(key, "stopped")
	<-resume
}

// stopBeforeSend marks the context of a send that stops between the marker and the half message.
type stopBeforeSend struct{}

type hookedProducer struct{ rmq.Producer }

func (p hookedProducer) SendWithTransaction(ctx context.Context, message *rmq.Message, tx rmq.Transaction) ([]*rmq.SendReceipt, error) {
	if ctx.Value(stopBeforeSend{}) != nil {
		stop(string(message.Body))
	}
	return p.Producer.SendWithTransaction(ctx, message, tx)
}

func newPublisher(ctx context.Context, dialect checkback.Dialect) (*checkback.Publisher, error) {
	return checkback.NewPublisher(ctx, checkback.PublisherConfig{
		Broker: checkback.Broker{Address: *brokerAddress}, Dialect: dialect, Group: *group, Topics: []string{*topic},
	})
}

func startConsumer[T any](ctx context.Context, inbox *checkback.Inbox[T], handler checkback.Handler[T]) error {
	consumer, err := checkback.NewConsumer(ctx, inbox, checkback.ConsumerConfig{
		Broker: checkback.Broker{Address: *brokerAddress},
		Topic:  *topic,
		// The outage in the tests must outlast this.
		InvisibleDuration: 5 * time.Second,
		AfterDelivery: func(delivery checkback.Delivery, duplicate bool, err error) {
			if duplicate {
				fmt.Println(string(delivery.Body), "duplicate")
			} else if err == nil {
				fmt.Println(string(delivery.Body), "handled")
			}
		},
	})
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	closed := make(chan error)
	go func() {
		consumer.Run(ctx, handler)
		closed <- consumer.Close()
	}()
	closeConsumer = func() error {
		cancel()
		return <-closed
	}
	return nil
}
