// Tells the broker what has become of a consumer's messages, and renews the unfinished ones.

package checkback

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"checkback.example/checkback/internal/wire"
	"google.golang.org/protobuf/types/known/durationpb"
)

const (
	// reportInterval lets the messages of a busy consumer share an acknowledgement, which costs the broker a sync.
	reportInterval = 10 * time.Millisecond
	// renewalCheckInterval is well below the shortest invisible duration, and below maxQueueTime.
	renewalCheckInterval = 250 * time.Millisecond
	// maxAckEntries is the broker's limit for one acknowledgement.
	maxAckEntries = 1024
	// orderedRetryDelay is the time after which an ordered consumer gets a failed message again.
	orderedRetryDelay = time.Second
	// maxErrorBytes is how much of a handler's error the broker keeps.
	maxErrorBytes = 1024
	errorHeader   = "x-checkback-error-bin"
	outcomeHeader = "x-checkback-outcome"
)

type reporter[T any] struct {
	*Consumer[T]
	buffer *buffer[T]

	mutex sync.Mutex
	ended []*task[T]
	// added and urgent hold at most one signal each.
	added, urgent chan struct{}
}

func newReporter[T any](consumer *Consumer[T], buffer *buffer[T]) *reporter[T] {
	return &reporter[T]{Consumer: consumer, buffer: buffer, added: make(chan struct{}, 1), urgent: make(chan struct{}, 1)}
}

// add takes tasks that have their outcomes.
func (r *reporter[T]) add(tasks []*task[T]) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.ended = append(r.ended, tasks...)
	signal(r.added)
}

// requestFlush ends the pause between two reports.
func (r *reporter[T]) requestFlush() { signal(r.urgent) }

func signal(channel chan struct{}) {
	select {
	case channel <- struct{}{}:
	default:
	}
}

// run reports until done is closed, and then once more.
func (r *reporter[T]) run(done <-chan struct{}) {
	defer r.flush()
	for {
		select {
		case <-r.added:
		case <-time.After(renewalCheckInterval):
		case <-done:
			return
		}
		r.flush()
		select {
		case <-r.urgent:
		case <-time.After(reportInterval):
		}
	}
}

func (r *reporter[T]) flush() {
	// This comes first, so that no withdrawn message is reported before an earlier one of its key.
	withdrawn := r.buffer.withdraw()
	r.mutex.Lock()
	ended := append(r.ended, withdrawn...)
	r.ended = nil
	r.mutex.Unlock()
	var finished, unfinished []*task[T]
	for _, t := range ended {
		if t.outcome == outcomeHandled || t.outcome == outcomeDuplicate {
			finished = append(finished, t)
		} else {
			unfinished = append(unfinished, t)
		}
		if t.outcome != outcomePostponed || t.err != nil {
			r.telemetry.countDelivery(t.outcome)
			// This comes before the acknowledgement, so that an ordered consumer reports in order.
			if r.config.AfterDelivery != nil {
				r.config.AfterDelivery(t.delivery, t.outcome == outcomeDuplicate, t.err)
			}
		}
	}
	// The broker must know that a key's earlier messages are finished before it hears of a failure.
	for part := range slices.Chunk(finished, maxAckEntries) {
		r.acknowledge(part)
	}
	forEach(unfinished, r.giveBack)
	forEach(r.buffer.forget(ended), func(t *task[T]) {
		t.renewAt = r.nextRenewal()
		r.hide(t, r.config.InvisibleDuration, false)
	})
}

func (r *reporter[T]) acknowledge(tasks []*task[T]) {
	request := &wire.AckMessageRequest{Group: r.group, Topic: &wire.Resource{Name: r.config.Topic}}
	for _, t := range tasks {
		request.Entries = append(request.Entries, &wire.AckMessageEntry{MessageId: t.delivery.ID, ReceiptHandle: t.system.GetReceiptHandle()})
	}
	if err := r.transport.call(context.Background(), "AckMessage", requestTimeout, request, &wire.AckMessageResponse{}); err != nil {
		r.config.Logger.Warn("checkback: acknowledgement failed", "error", err)
	}
}

// giveBack tells the broker why a message is unfinished.
func (r *reporter[T]) giveBack(t *task[T]) {
	switch t.outcome {
	case outcomePostponed:
		r.hide(t, t.returnDelay, true)
	case outcomeLater:
		r.hide(t, t.returnDelay, true, outcomeHeader, "later")
	default:
		r.reportFailure(t)
	}
}

func (r *reporter[T]) reportFailure(t *task[T]) {
	r.config.Logger.Error("checkback: message was not handled", "id", t.delivery.ID, "attempt", t.delivery.Attempt,
		"queue", t.system.GetQueueId(), "offset", t.system.GetQueueOffset(), "error", t.err)
	description := describeError(t.err)
	switch {
	case t.outcome == outcomePermanent:
		r.hide(t, r.config.InvisibleDuration, false, errorHeader, description, outcomeHeader, "permanent")
	case r.config.Ordered:
		r.hide(t, orderedRetryDelay, true, errorHeader, description)
	case r.hasFixedRetryDelay:
		r.hide(t, r.config.InvisibleDuration, false, errorHeader, description)
	default:
		r.hide(t, r.config.InvisibleDuration, false, errorHeader, description, outcomeHeader, "failed")
	}
}

// describeError returns the type and the message of err. The broker replaces a character that the limit has cut.
func describeError(err error) string {
	if permanent, isPermanent := err.(permanentError); isPermanent {
		err = permanent.error
	}
	// Sprint survives an Error method that panics. The error of a handler that has panicked ends with its stack.
	text, _, _ := strings.Cut(fmt.Sprint(err), "\ngoroutine ")
	// The types behind errors.New, errors.Join and fmt.Errorf tell an operator nothing.
	if typeName := fmt.Sprintf("%T", err); !strings.HasPrefix(typeName, "*errors.") && !strings.HasPrefix(typeName, "*fmt.") {
		text = typeName + ": " + text
	}
	return text[:min(len(text), maxErrorBytes)]
}

// hide makes the message invisible for duration from now. With suspend, that uses no attempt. headers has names and values.
func (r *reporter[T]) hide(t *task[T], duration time.Duration, suspend bool, headers ...string) {
	request := &wire.ChangeInvisibleDurationRequest{
		Group:             r.group,
		Topic:             &wire.Resource{Name: r.config.Topic},
		MessageId:         t.delivery.ID,
		ReceiptHandle:     t.system.GetReceiptHandle(),
		InvisibleDuration: durationpb.New(duration),
		Suspend:           &suspend,
	}
	var response wire.ChangeInvisibleDurationResponse
	err := r.transport.callWithHeaders(context.Background(), "ChangeInvisibleDuration", requestTimeout, headers, request, &response)
	if err != nil {
		r.config.Logger.Warn("checkback: invisible duration was not changed", "id", request.MessageId, "error", err)
		return
	}
	t.system.ReceiptHandle = &response.ReceiptHandle
}

// forEach calls action concurrently, and waits for all calls.
func forEach[E any](elements []E, action func(E)) {
	var calls sync.WaitGroup
	for _, element := range elements {
		calls.Add(1)
		go func() {
			defer calls.Done()
			action(element)
		}()
	}
	calls.Wait()
}
