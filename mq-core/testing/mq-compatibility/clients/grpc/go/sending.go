// Scenarios for each kind of message.

package main

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	rmq "github.com/apache/rocketmq-clients/golang/v5"
)

func sendNormal(on *fixture) {
	message := on.message("hello")
	message.SetTag("paid")
	message.SetKeys("a", "b")
	message.AddProperty("colour", "blue")
	receipt := send(on.producer(), message)
	received := take(on.simpleConsumer(on.name, rmq.SUB_ALL), 1)[0]
	expectEqual(string(received.GetBody()), "hello")
	expectEqual(received.GetTag(), message.Tag)
	expectEqual(received.GetKeys(), []string{"a", "b"})
	expectEqual(received.GetProperties()["colour"], "blue")
	expectEqual(received.GetMessageId(), receipt.MessageID)
}

func sendWrongType(on *fixture) {
	on.ask("topic", on.name, "4", "message.type=FIFO")
	_, err := on.producer().Send(ctx, on.message("normal"))
	expect(strings.Contains(fmt.Sprint(err), "message type not match"), "the send ended with %v", err)
}

func sendFifo(on *fixture) {
	on.ask("topic", on.name, "4", "message.type=FIFO")
	on.ask("group", on.name, "fifo=true")
	producer := on.producer()
	received := on.pushConsumer()
	sent := map[string][]string{}
	for number := range 50 {
		group := fmt.Sprint("group-", number%10)
		message := on.message(strconv.Itoa(number))
		message.SetMessageGroup(group)
		send(producer, message)
		sent[group] = append(sent[group], string(message.Body))
	}
	arrived := map[string][]string{}
	for _, message := range received.await(50) {
		group := *message.GetMessageGroup()
		arrived[group] = append(arrived[group], string(message.GetBody()))
	}
	expectEqual(arrived, sent)
}

func (on *fixture) delayed(body string, due time.Time) *rmq.Message {
	message := on.message(body)
	message.SetDelayTimestamp(due)
	return message
}

func sendDelay(on *fixture) {
	producer := on.producer()
	consumer := on.simpleConsumer(on.name, rmq.SUB_ALL)
	due := time.Now().Add(3 * time.Second).Truncate(time.Millisecond)
	send(producer, on.delayed("due", due))
	take(consumer, 1)
	expect(!time.Now().Before(due), "the message came %v early", time.Until(due))
}

func sendRecall(on *fixture) {
	producer := on.producer()
	due := time.Now().Add(15 * time.Second)
	receipt := send(producer, on.delayed("recalled", due))
	_, err := producer.Recall(ctx, on.name, receipt.RecallHandle)
	check(err)
	send(producer, on.delayed("later", due.Add(2*time.Second)))
	expectEqual(bodies(take(on.simpleConsumer(on.name, rmq.SUB_ALL), 1)), []string{"later"})
}

func sendPriority(on *fixture) {
	on.ask("topic", on.name, "8", "message.type=PRIORITY")
	producer := on.producer()
	for _, priority := range []int32{1, 7, 0, 4} {
		message := on.message(fmt.Sprint(priority))
		check(message.SetPriority(priority))
		send(producer, message)
	}
	expectEqual(bodies(take(on.simpleConsumer(on.name, rmq.SUB_ALL), 4)), []string{"7", "4", "1", "0"})
}

func sendLarge(on *fixture) {
	body := strings.Repeat("x", 4<<20)
	send(on.producer(), on.message(body))
	received := take(on.simpleConsumer(on.name, rmq.SUB_ALL), 1)[0].GetBody()
	expect(string(received) == body, "another body of %d bytes came", len(received))
}
