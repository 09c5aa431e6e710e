// Scenarios of push, simple and lite consumers.

package main

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	rmq "github.com/apache/rocketmq-clients/golang/v5"
	v2 "github.com/apache/rocketmq-clients/golang/v5/protocol/v2"
)

func consumePush(on *fixture) {
	producer := on.producer()
	received := on.pushConsumer()
	var sent []string
	for number := range 40 {
		sent = append(sent, fmt.Sprintf("%02d", number))
		send(producer, on.message(sent[number]))
	}
	expectEqual(slices.Sorted(slices.Values(bodies(received.await(40)))), sent)
	expect(on.ask("consumers", on.name) != "", "the consumer is not listed")
}

func consumeFilter(on *fixture) {
	on.ask("topic", on.name, "1")
	producer := on.producer()
	for _, body := range []string{"a1", "b7", "b2", "a9"} {
		message := on.message(body)
		message.SetTag(body[:1])
		message.AddProperty("amount", body[1:])
		send(producer, message)
	}
	byTag := on.simpleConsumer(on.name+"-tag", rmq.NewFilterExpression("a"))
	expectEqual(bodies(take(byTag, 2)), []string{"a1", "a9"})
	bySQL := on.simpleConsumer(on.name+"-sql", rmq.NewFilterExpressionWithType("amount > 5", rmq.SQL92))
	expectEqual(bodies(take(bySQL, 2)), []string{"b7", "a9"})
}

func consumeSimple(on *fixture) {
	consumer := on.simpleConsumer(on.name, rmq.SUB_ALL)
	eventually(func() error {
		if messages, err := consumer.Receive(ctx, 1, invisibleTime); !hasCode(err, v2.Code_MESSAGE_NOT_FOUND) {
			return fmt.Errorf("an empty topic gave %d messages and %v", len(messages), err)
		}
		return nil
	})
	send(on.producer(), on.message("twice"))
	first := receiveOne(consumer, time.Second)
	second := receiveOne(consumer, invisibleTime)
	expectEqual(second.GetDeliveryAttempt(), 2)
	// This client's Ack hides the response's status, so another call shows that the handle has expired.
	err := consumer.ChangeInvisibleDuration(first, invisibleTime)
	expect(hasCode(err, v2.Code_INVALID_RECEIPT_HANDLE), "the expired handle got %v", err)
	check(consumer.ChangeInvisibleDuration(second, time.Minute))
	check(consumer.ChangeInvisibleDuration(second, 2*time.Minute))
	check(consumer.Ack(ctx, second))
}

func receiveOne(consumer rmq.SimpleConsumer, invisible time.Duration) *rmq.MessageView {
	var messages []*rmq.MessageView
	eventually(func() (err error) {
		messages, err = consumer.Receive(ctx, 1, invisible)
		return err
	})
	return messages[0]
}

func consumeCompressed(on *fixture) {
	on.ask("topic", on.name, "1")
	send(on.producer(), on.message("from-grpc"))
	expectEqual(on.ask("read", on.name, "1"), "from-grpc")
	expected := []string{"from-grpc"}
	for _, compression := range []string{"none", "zlib", "lz4", "zstd"} {
		key := "key-" + compression
		on.ask("send", on.name, compression, key)
		expected = append(expected, strings.Repeat(key, 2000))
	}
	received := bodies(take(on.simpleConsumer(on.name, rmq.SUB_ALL), 5))
	expect(slices.Equal(received, expected), "the bodies begin with %.20q", received)
}

func consumeRetry(on *fixture) {
	on.ask("group", on.name, "retries=2", "backoff=1000")
	send(on.producer(), on.message("bad"))
	received := on.pushConsumer()
	expectEqual(on.ask("read", "%DLQ%"+on.name, "1"), "bad")
	var attempts []int32
	for _, message := range received.items() {
		attempts = append(attempts, message.GetDeliveryAttempt())
	}
	expectEqual(attempts, []int32{1, 2, 3})
}

func consumeRetryFifo(on *fixture) {
	on.ask("group", on.name, "fifo=true", "retries=2", "backoff=1000")
	producer := on.producer()
	received := on.pushConsumer()
	// This client goes on with a batch while it retries one of its messages, so each message gets its own batch.
	for _, body := range []string{"bad", "next"} {
		message := on.message(body)
		message.SetMessageGroup("group")
		send(producer, message)
		received.await(1)
	}
	expectEqual(bodies(received.await(4)), []string{"bad", "bad", "bad", "next"})
	expectEqual(on.ask("read", "%DLQ%"+on.name, "1"), "bad")
}

func (on *fixture) createLiteGroup(model string) {
	on.ask("topic", on.name, "4", "message.type=LITE")
	on.ask("group", on.name, "fifo=true", "lite.bind.topic="+on.name, "lite.sub.model="+model)
}

func (on *fixture) liteConsumer(liteTopics ...string) *inbox {
	received := new(inbox)
	parent := rmq.NewLitePushConsumerConfig(on.name, invisibleTime)
	consumer := started(rmq.NewLitePushConsumer(on.config(on.name), parent, listener(received)))
	for _, liteTopic := range liteTopics {
		check(consumer.SubscribeLite(liteTopic))
	}
	return received
}

func (on *fixture) liteMessage(liteTopic, body string) *rmq.Message {
	message := on.message(body)
	message.SetLiteTopic(liteTopic)
	return message
}

func liteSubscribe(on *fixture) {
	on.createLiteGroup("Shared")
	producer := on.producer()
	received := on.liteConsumer("room", "hall")
	for number := range 3 {
		for _, liteTopic := range []string{"cellar", "room", "hall"} {
			send(producer, on.liteMessage(liteTopic, strconv.Itoa(number)))
		}
	}
	arrived := map[string]string{}
	for _, message := range received.await(6) {
		arrived[message.GetLiteTopic()] += string(message.GetBody())
	}
	expectEqual(arrived, map[string]string{"room": "012", "hall": "012"})
}

func liteExclusive(on *fixture) {
	on.createLiteGroup("Exclusive")
	producer := on.producer()
	earlier := on.liteConsumer("room")
	send(producer, on.liteMessage("room", "first"))
	earlier.await(1)
	later := on.liteConsumer("room")
	send(producer, on.liteMessage("room", "second"))
	awaitBodies(later, "second")
	expectEqual(bodies(earlier.items()), []string{"first"})
}

func awaitBodies(received *inbox, expected ...string) {
	eventually(func() error {
		arrived := bodies(received.items())
		for _, body := range expected {
			if !slices.Contains(arrived, body) {
				return fmt.Errorf("message %q has not come", body)
			}
		}
		return nil
	})
}

func restartUnderLoad(on *fixture) {
	on.address = on.ask("broker")
	producer := on.producer()
	consumer := on.simpleConsumer(on.name, rmq.SUB_ALL)
	acknowledged := new(sharedList[string])
	received := new(inbox)
	finished := make(chan struct{})
	defer close(finished)
	// Calls fail while the broker is down.
	go repeat(finished, func(number int) {
		if _, err := producer.Send(ctx, on.message(strconv.Itoa(number))); err == nil {
			acknowledged.add(strconv.Itoa(number))
		}
	})
	go repeat(finished, func(int) { _ = poll(consumer, received) })
	received.await(20)
	on.ask("restart", "kill")
	awaitBodies(received, acknowledged.await(len(acknowledged.items())+20)...)
}

func repeat(finished <-chan struct{}, step func(number int)) {
	for number := 0; ; number++ {
		select {
		case <-finished:
			return
		case <-time.After(20 * time.Millisecond):
			step(number)
		}
	}
}
