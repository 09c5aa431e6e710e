// What a consumer runs and reports for one receive, with a fake broker and SQLite.

package checkback_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"path"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"checkback.example/checkback"
	"checkback.example/checkback/internal/wire"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
)

const (
	acknowledged = "acknowledged"
	failed       = "outcome=failed 30s suspend=false"
	held         = "outcome= 100ms suspend=true"
)

var errInvalid = errors.New("the order is invalid")

// fakeBroker delivers its messages in the first receive, and stops the consumer once each has a report.
type fakeBroker struct {
	mutex    sync.Mutex
	messages []*wire.Message
	count    int
	stop     context.CancelFunc
	order    string
	// reports has the last report on each message.
	reports map[string]string
}

// startBroker takes ids such as a1, whose letter is the order key.
func startBroker(t *testing.T, ids ...string) (context.Context, *fakeBroker, checkback.ConsumerConfig) {
	ctx, stop := context.WithTimeout(t.Context(), time.Minute)
	t.Cleanup(stop)
	broker := &fakeBroker{stop: stop, count: len(ids), reports: map[string]string{}}
	for _, id := range ids {
		key := strings.Trim(id, "0123456789")
		system := &wire.SystemProperties{MessageId: id, MessageGroup: &key}
		broker.messages = append(broker.messages, &wire.Message{Topic: &wire.Resource{Name: "PAID"}, SystemProperties: system, Body: []byte(id)})
	}
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	server := grpc.NewServer(grpc.UnknownServiceHandler(broker.serve))
	go server.Serve(listener)
	t.Cleanup(server.Stop)
	address := checkback.Broker{Address: listener.Addr().String()}
	return ctx, broker, checkback.ConsumerConfig{Broker: address, Topic: "PAID", Concurrency: 1, Logger: slog.New(slog.DiscardHandler)}
}

func (b *fakeBroker) serve(_ any, stream grpc.ServerStream) error {
	b.mutex.Lock()
	defer b.mutex.Unlock()
	header := func(name string) string {
		return strings.Join(metadata.ValueFromIncomingContext(stream.Context(), name), ",")
	}
	err := stream.SetHeader(metadata.Pairs("x-checkback-broker", "fake"))
	switch method, _ := grpc.MethodFromServerStream(stream); path.Base(method) {
	case "ReceiveMessage":
		err = errors.Join(err, stream.RecvMsg(&wire.ReceiveMessageRequest{}))
		b.order = header("x-checkback-consume-order")
		for _, message := range b.messages {
			err = errors.Join(err, stream.SendMsg(&wire.ReceiveMessageResponse{Content: &wire.ReceiveMessageResponse_Message{Message: message}}))
		}
		b.messages = nil
	case "AckMessage":
		var request wire.AckMessageRequest
		err = errors.Join(err, stream.RecvMsg(&request))
		for _, entry := range request.Entries {
			b.reports[entry.MessageId] = acknowledged
		}
	case "ChangeInvisibleDuration":
		var request wire.ChangeInvisibleDurationRequest
		err = errors.Join(err, stream.RecvMsg(&request))
		b.reports[request.MessageId] = fmt.Sprintf("outcome=%s %s suspend=%t",
			header("x-checkback-outcome"), request.InvisibleDuration.AsDuration(), request.GetSuspend())
	}
	if len(b.reports) == b.count {
		b.stop()
	}
	// Every response has its status in field 1.
	return errors.Join(err, stream.SendMsg(&wire.AckMessageResponse{Status: &wire.Status{Code: wire.Code_OK}}))
}

func (b *fakeBroker) want(t *testing.T, order string, reports map[string]string) {
	t.Helper()
	b.mutex.Lock()
	defer b.mutex.Unlock()
	if b.order != order || !maps.Equal(b.reports, reports) {
		t.Errorf("got the order %q and %v, want %q and %v", b.order, b.reports, order, reports)
	}
}

func wantCalls(t *testing.T, got []string, want ...string) {
	t.Helper()
	if !slices.Equal(got, want) {
		t.Errorf("got the calls %v, want %v", got, want)
	}
}

func openInbox(t *testing.T) *checkback.Inbox[*sql.Tx] {
	return checkback.NewInbox(openDatabase(t), checkback.SQLite, checkback.InboxConfig{Group: "points"})
}

// consume returns the ids for which the handler was called. Without an inbox, the consumer is an at-least-once one.
func consume(ctx context.Context, inbox *checkback.Inbox[*sql.Tx], config checkback.ConsumerConfig, results map[string]error) (calls []string) {
	handle := func(_ context.Context, delivery checkback.Delivery) error {
		calls = append(calls, delivery.ID)
		return results[delivery.ID]
	}
	if inbox == nil {
		consumer := must(checkback.NewAtLeastOnceConsumer(ctx, "points", config))
		defer consumer.Close()
		consumer.Run(ctx, handle)
		return calls
	}
	consumer := must(checkback.NewConsumer(ctx, inbox, config))
	defer consumer.Close()
	consumer.Run(ctx, func(ctx context.Context, _ *sql.Tx, delivery checkback.Delivery) error { return handle(ctx, delivery) })
	return calls
}

func TestOneCallDecidesTheOutcome(t *testing.T) {
	const permanent = "outcome=permanent 30s suspend=false"
	for name, row := range map[string]struct {
		err       error
		ordered   bool
		invisible time.Duration
		report    string
	}{
		"success":             {report: acknowledged},
		"error":               {err: errInvalid, report: failed},
		"explicit invisible":  {err: errInvalid, invisible: 30 * time.Second, report: "outcome= 30s suspend=false"},
		"wrapped retry after": {err: fmt.Errorf("busy: %w", checkback.RetryAfter(time.Minute)), report: "outcome=later 1m0s suspend=true"},
		"negative delay":      {err: checkback.RetryAfter(-time.Second), report: "outcome=later 0s suspend=true"},
		"too long a delay":    {err: checkback.RetryAfter(13 * time.Hour), report: "outcome=later 12h0m0s suspend=true"},
		"wrapped permanent":   {err: fmt.Errorf("check: %w", checkback.Permanent(errInvalid)), report: permanent},
		"permanent nil":       {err: checkback.Permanent(nil), report: acknowledged},
		"ordered error":       {err: errInvalid, ordered: true, report: "outcome= 1s suspend=true"},
		"ordered retry after": {err: checkback.RetryAfter(time.Minute), ordered: true, report: "outcome=later 1m0s suspend=true"},
		"ordered permanent":   {err: checkback.Permanent(errInvalid), ordered: true, report: permanent},
	} {
		for kind, inbox := range map[string]*checkback.Inbox[*sql.Tx]{"inbox": openInbox(t), "at least once": nil} {
			t.Run(name+"/"+kind, func(t *testing.T) {
				ctx, broker, config := startBroker(t, "a1")
				config.Ordered = row.ordered
				config.InvisibleDuration = row.invisible
				wantCalls(t, consume(ctx, inbox, config, map[string]error{"a1": row.err}), "a1")
				broker.want(t, map[bool]string{false: "key", true: "true"}[row.ordered], map[string]string{"a1": row.report})
			})
		}
	}
}

func TestFailureHoldsBackOnlyItsKey(t *testing.T) {
	for kind, inbox := range map[string]*checkback.Inbox[*sql.Tx]{"inbox": openInbox(t), "at least once": nil} {
		t.Run(kind, func(t *testing.T) {
			ctx, broker, config := startBroker(t, "a1", "a2", "1", "a3", "b1", "2")
			calls := consume(ctx, inbox, config, map[string]error{"a2": errInvalid, "1": errInvalid})
			wantCalls(t, slices.Sorted(slices.Values(calls)), "1", "2", "a1", "a2", "b1")
			broker.want(t, "key", map[string]string{"a1": acknowledged, "a2": failed, "a3": held, "b1": acknowledged, "1": failed, "2": acknowledged})
		})
	}
}

func TestKeyKeepsItsOrderAcrossShards(t *testing.T) {
	shards := []*checkback.Inbox[*sql.Tx]{openInbox(t), openInbox(t)}
	inbox := must(checkback.NewShardedInbox(shards, func(message checkback.Message) (int, error) { return int(message.Body[1] % 2), nil }))
	ctx, _, config := startBroker(t, "a1", "a2", "a3")
	wantCalls(t, consume(ctx, inbox, config, nil), "a1", "a2", "a3")
}

func TestBlockedKeyFunctionHoldsUpNoOtherWorker(t *testing.T) {
	ctx, broker, config := startBroker(t, "1", "2")
	config.Concurrency = 2
	handled := make(chan struct{})
	inbox := checkback.NewInbox(openDatabase(t), checkback.SQLite, checkback.InboxConfig{Group: "points", Key: func(delivery checkback.Delivery) string {
		if delivery.ID == "1" {
			select {
			case <-handled:
			case <-ctx.Done():
			}
		}
		return delivery.ID
	}})
	consumer := must(checkback.NewConsumer(ctx, inbox, config))
	defer consumer.Close()
	consumer.Run(ctx, func(_ context.Context, _ *sql.Tx, delivery checkback.Delivery) error {
		if delivery.ID == "2" {
			close(handled)
		}
		return nil
	})
	broker.want(t, "key", map[string]string{"1": acknowledged, "2": acknowledged})
}

func TestBatchHasOneShard(t *testing.T) {
	shards := []*checkback.Inbox[*sql.Tx]{openInbox(t), openInbox(t)}
	inbox := must(checkback.NewShardedInbox(shards, func(message checkback.Message) (int, error) { return int(message.Body[0] % 2), nil }))
	ctx, _, config := startBroker(t, "1", "2", "3", "4")
	consumer := must(checkback.NewConsumer(ctx, inbox, config))
	defer consumer.Close()
	var calls []string
	consumer.RunBatches(ctx, func(_ context.Context, _ *sql.Tx, deliveries []checkback.Delivery) error {
		calls = append(calls, deliveries[0].ID+deliveries[len(deliveries)-1].ID)
		return nil
	})
	wantCalls(t, calls, "13", "24")
}

func TestBatchIsSplitUntilOneMessageHasTheError(t *testing.T) {
	ctx, broker, config := startBroker(t, "a1", "a2", "a3", "b1")
	consumer := must(checkback.NewConsumer(ctx, openInbox(t), config))
	defer consumer.Close()
	var calls []string
	consumer.RunBatches(ctx, func(_ context.Context, _ *sql.Tx, deliveries []checkback.Delivery) error {
		var ids string
		for _, delivery := range deliveries {
			ids += delivery.ID
		}
		calls = append(calls, ids)
		if strings.Contains(ids, "a2") {
			return checkback.RetryAfter(time.Minute)
		}
		return nil
	})
	wantCalls(t, slices.Sorted(slices.Values(calls)), "a1", "a1a2", "a1a2a3b1", "a2", "b1")
	broker.want(t, "key", map[string]string{"a1": acknowledged, "a2": "outcome=later 1m0s suspend=true", "a3": held, "b1": acknowledged})
}

func TestHandlerIsCalledAgainIfTheRollbackFails(t *testing.T) {
	ctx, broker, config := startBroker(t, "a1")
	consumer := must(checkback.NewConsumer(ctx, openInbox(t), config))
	defer consumer.Close()
	var calls []string
	consumer.Run(ctx, func(_ context.Context, tx *sql.Tx, delivery checkback.Delivery) error {
		calls = append(calls, delivery.ID)
		return errors.Join(tx.Rollback(), errInvalid)
	})
	wantCalls(t, calls, "a1", "a1")
	broker.want(t, "key", map[string]string{"a1": failed})
}

func TestTimeoutIsAFailureWhateverTheHandlerReturns(t *testing.T) {
	ctx, broker, config := startBroker(t, "a1")
	config.Timeout = time.Millisecond
	consumer := must(checkback.NewAtLeastOnceConsumer(ctx, "points", config))
	defer consumer.Close()
	consumer.Run(ctx, func(ctx context.Context, _ checkback.Delivery) error {
		<-ctx.Done()
		return checkback.Permanent(ctx.Err())
	})
	broker.want(t, "key", map[string]string{"a1": failed})
}

func TestOnlyTheDeliveryShowsTheOrderKey(t *testing.T) {
	ctx, _, config := startBroker(t, "a1")
	consumer := must(checkback.NewAtLeastOnceConsumer(ctx, "points", config))
	defer consumer.Close()
	var got checkback.Delivery
	consumer.Run(ctx, func(_ context.Context, delivery checkback.Delivery) error {
		got = delivery
		return nil
	})
	if got.OrderKey != "a" || got.Message.OrderKey != "" {
		t.Errorf("got %+v", got)
	}
}

func TestTimeoutThatCannotApplyIsRejected(t *testing.T) {
	_, _, config := startBroker(t)
	config.Timeout = 30
	_, err := checkback.NewAtLeastOnceConsumer(t.Context(), "points", config)
	wantError(t, err, "Timeout must be")
	_, err = checkback.NewConsumer(t.Context(), openInbox(t), config)
	wantError(t, err, "set InboxConfig.Timeout")
}

func TestIdempotencyKeyCoversTopicTagKeysAndBody(t *testing.T) {
	for want, message := range map[string]checkback.Message{
		"01-5f814ad4": {Topic: "PAID", Tag: "card", Keys: []string{"b", "a"}, Body: []byte("123456789")},
		"01-ccb2f895": {Topic: "PAID", Body: []byte("123456789")},
	} {
		if got := (checkback.Delivery{Message: message, ID: "01"}).IdempotencyKey(); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}
