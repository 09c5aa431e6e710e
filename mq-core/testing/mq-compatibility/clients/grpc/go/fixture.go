// Helpers of a scenario: requests to the driver, clients with default settings, and waiting.
// Clients end with the process, because a push consumer waits for its long polls when it is stopped.

package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	rmq "github.com/apache/rocketmq-clients/golang/v5"
	"github.com/apache/rocketmq-clients/golang/v5/credentials"
	v2 "github.com/apache/rocketmq-clients/golang/v5/protocol/v2"
)

const (
	// The time limit of a failing scenario.
	timeout = 90 * time.Second
	// Enough for an ack on a busy machine. A message whose response was lost comes again well before the timeout.
	invisibleTime = 30 * time.Second
)

var ctx = context.Background()

// The channel of each scenario's open request.
var openRequests sync.Map

func readResponses() {
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		name, response, _ := strings.Cut(lines.Text(), " ")
		if waiting, ok := openRequests.LoadAndDelete(name); ok {
			waiting.(chan string) <- response
		}
	}
	// The driver has gone.
	os.Exit(1)
}

// The name is also that of the scenario's topic and group.
type fixture struct {
	name    string
	address string
}

func (on *fixture) ask(request ...string) string {
	response := make(chan string, 1)
	openRequests.Store(on.name, response)
	fmt.Println("ASK", on.name, strings.Join(request, " "))
	status, text, _ := strings.Cut(<-response, " ")
	expect(status == "OK", "%s: %s", request, text)
	return text
}

// The client takes no CA: it uses TLS by default, and trusts every certificate.
func (on *fixture) config(group string) *rmq.Config {
	config := &rmq.Config{Endpoint: on.address, ConsumerGroup: group}
	if accessKey := os.Getenv("MQ_ACCESS_KEY"); accessKey != "" {
		config.Credentials = &credentials.SessionCredentials{AccessKey: accessKey, AccessSecret: os.Getenv("MQ_SECRET_KEY")}
	}
	return config
}

func (on *fixture) message(body string) *rmq.Message {
	return &rmq.Message{Topic: on.name, Body: []byte(body)}
}

func (on *fixture) producer(options ...rmq.ProducerOption) rmq.Producer {
	return started(rmq.NewProducer(on.config(""), append(options, rmq.WithTopics(on.name))...))
}

func (on *fixture) simpleConsumer(group string, filter *rmq.FilterExpression) rmq.SimpleConsumer {
	subscription := rmq.WithSimpleSubscriptionExpressions(map[string]*rmq.FilterExpression{on.name: filter})
	return started(rmq.NewSimpleConsumer(on.config(group), subscription))
}

// Starts a push consumer that fails on the body "bad", and returns what it is given.
func (on *fixture) pushConsumer() *inbox {
	received := new(inbox)
	subscription := rmq.WithPushSubscriptionExpressions(map[string]*rmq.FilterExpression{on.name: rmq.SUB_ALL})
	started(rmq.NewPushConsumer(on.config(on.name), subscription, listener(received)))
	return received
}

func listener(received *inbox) rmq.PushConsumerOption {
	return rmq.WithPushMessageListener(&rmq.FuncMessageListener{
		Consume: func(message *rmq.MessageView) rmq.ConsumerResult {
			received.add(message)
			if string(message.GetBody()) == "bad" {
				return rmq.FAILURE
			}
			return rmq.SUCCESS
		},
	})
}

func started[Client interface{ Start() error }](client Client, err error) Client {
	check(err)
	check(client.Start())
	return client
}

func send(producer rmq.Producer, message *rmq.Message) *rmq.SendReceipt {
	receipts, err := producer.Send(ctx, message)
	check(err)
	return receipts[0]
}

// Receives once, and acknowledges what came.
func poll(consumer rmq.SimpleConsumer, received *inbox) error {
	messages, err := consumer.Receive(ctx, 32, invisibleTime)
	for _, message := range messages {
		received.add(message)
		err = consumer.Ack(ctx, message)
	}
	return err
}

// Receives and acknowledges until at least count messages have come.
func take(consumer rmq.SimpleConsumer, count int) []*rmq.MessageView {
	received := new(inbox)
	eventually(func() error {
		if err := poll(consumer, received); err != nil {
			return err
		}
		return received.has(count)
	})
	return received.items()
}

func bodies(messages []*rmq.MessageView) (texts []string) {
	for _, message := range messages {
		texts = append(texts, string(message.GetBody()))
	}
	return texts
}

func hasCode(err error, code v2.Code) bool {
	status, ok := rmq.AsErrRpcStatus(err)
	return ok && status.Code == int32(code)
}

// A list that several goroutines share.
type sharedList[Item any] struct {
	lock sync.Mutex
	list []Item
}

type inbox = sharedList[*rmq.MessageView]

func (shared *sharedList[Item]) add(item Item) {
	shared.lock.Lock()
	defer shared.lock.Unlock()
	shared.list = append(shared.list, item)
}

func (shared *sharedList[Item]) items() []Item {
	shared.lock.Lock()
	defer shared.lock.Unlock()
	return slices.Clone(shared.list)
}

func (shared *sharedList[Item]) has(count int) error {
	if length := len(shared.items()); length < count {
		return fmt.Errorf("%d of %d messages", length, count)
	}
	return nil
}

func (shared *sharedList[Item]) await(count int) []Item {
	eventually(func() error { return shared.has(count) })
	return shared.items()
}

func eventually(attempt func() error) {
	deadline := time.Now().Add(timeout)
	for err := attempt(); err != nil; err = attempt() {
		expect(time.Now().Before(deadline), "after %v: %v", timeout, err)
		time.Sleep(50 * time.Millisecond)
	}
}

func check(err error) {
	expect(err == nil, "%v", err)
}

func expect(holds bool, format string, arguments ...any) {
	if !holds {
		panic(fmt.Sprintf(format, arguments...))
	}
}

func expectEqual[Value any](actual, expected Value) {
	expect(reflect.DeepEqual(actual, expected), "expected %v, got %v", expected, actual)
}
