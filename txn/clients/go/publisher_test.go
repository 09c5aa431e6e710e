// Publishing on SQLite, which needs no server.

package checkback_test

import (
	"context"
	"database/sql"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"checkback.example/checkback"
	"checkback.example/checkback/checkbackgorm"
	"checkback.example/checkback/checkbackpgx"
	"checkback.example/checkback/checkbacktest"
	_ "github.com/mattn/go-sqlite3"
	"go.opentelemetry.io/otel/propagation"
)

var paid = checkback.Message{Topic: "PAID", Body: []byte("7")}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func newPublisher(group string) *checkback.Publisher {
	return must(checkback.NewPublisher(checkback.PublisherConfig{Dialect: checkback.SQLite, Group: group}))
}

func openDatabase(t *testing.T) *sql.DB {
	db := must(sql.Open("sqlite3", filepath.Join(t.TempDir(), "shop.db")+"?_txlock=immediate&_sync=FULL"))
	t.Cleanup(func() { db.Close() })
	must(db.Exec(string(must(os.ReadFile("testdata/sqlite.sql")))))
	return db
}

func begin(t *testing.T) *sql.Tx {
	tx := must(openDatabase(t).Begin())
	t.Cleanup(func() { tx.Rollback() })
	return tx
}

// roundTrip publishes message, and reads it from the outbox.
func roundTrip(ctx context.Context, t *testing.T, message checkback.Message) checkback.Message {
	t.Helper()
	tx := begin(t)
	if err := newPublisher("").Publish(ctx, tx, message); err != nil {
		t.Fatal(err)
	}
	return checkbacktest.Published(t, tx)[0]
}

func TestOnlyACommittedMessageStaysInTheOutbox(t *testing.T) {
	db := openDatabase(t)
	for topic, end := range map[string]func(*sql.Tx) error{"COMMITTED": (*sql.Tx).Commit, "ROLLED_BACK": (*sql.Tx).Rollback} {
		tx := must(db.Begin())
		message := checkback.Message{Topic: topic, Body: paid.Body}
		if err := errors.Join(newPublisher("").Publish(t.Context(), tx, message), end(tx)); err != nil {
			t.Fatal(err)
		}
	}
	if got := checkbacktest.Published(t, db); len(got) != 1 || got[0].Topic != "COMMITTED" {
		t.Errorf("got %v", got)
	}
}

func TestOutboxKeepsEveryFieldOfAMessage(t *testing.T) {
	for _, message := range []checkback.Message{
		paid,
		{Topic: "PAID", Body: []byte{0, 0xFF}, Tag: "card", Keys: []string{"a", "b"}, Properties: map[string]string{"note": `"茶"`}},
		{Topic: "PAID", Body: paid.Body, Delay: time.Hour},
		{Topic: "PAID", Body: paid.Body, OrderKey: "account-7"},
	} {
		if got := roundTrip(t.Context(), t, message); !reflect.DeepEqual(got, message) {
			t.Errorf("got %v, want %v", got, message)
		}
	}
}

func TestRowNamesThePublishersGroup(t *testing.T) {
	for group, want := range map[string]string{"": "default", "orders": "orders"} {
		tx := begin(t)
		var got string
		err := errors.Join(newPublisher(group).Publish(t.Context(), tx, paid), tx.QueryRow("SELECT producer_group FROM checkback_outbox").Scan(&got))
		if err != nil || got != want {
			t.Errorf("got %q and %v, want %q", got, err, want)
		}
	}
}

func TestDelayIsRoundedUpToMilliseconds(t *testing.T) {
	for delay, wantMs := range map[time.Duration]int64{1: 1, time.Millisecond: 1, time.Millisecond + 1: 2} {
		got := roundTrip(t.Context(), t, checkback.Message{Topic: "PAID", Body: paid.Body, Delay: delay})
		if got.Delay.Milliseconds() != wantMs {
			t.Errorf("%s: got %s, want %dms", delay, got.Delay, wantMs)
		}
	}
}

func TestMessageGetsTheCurrentTraceUnlessItHasOne(t *testing.T) {
	current := map[string]string{"traceparent": "00-11111111111111111111111111111111-2222222222222222-01", "tracestate": "shop=1"}
	own := map[string]string{"traceparent": "00-33333333333333333333333333333333-4444444444444444-01"}
	ctx := propagation.TraceContext{}.Extract(t.Context(), propagation.MapCarrier(current))
	for _, row := range []struct{ given, want map[string]string }{{nil, current}, {maps.Clone(own), own}} {
		got := roundTrip(ctx, t, checkback.Message{Topic: "PAID", Body: paid.Body, Properties: row.given})
		if !maps.Equal(got.Properties, row.want) {
			t.Errorf("got %v, want %v", got.Properties, row.want)
		}
	}
}

func TestInvalidMessageIsRejectedWithItsCause(t *testing.T) {
	tx := begin(t)
	for text, message := range map[string]checkback.Message{
		"topic_is_valid":               {Topic: "no such topic!", Body: paid.Body},
		"body":                         {Topic: "PAID"},
		"must not contain a space":     {Topic: "PAID", Body: paid.Body, Keys: []string{"order 7"}},
		"must not be negative":         {Topic: "PAID", Body: paid.Body, Delay: -1},
		"delay_excludes_order_key":     {Topic: "PAID", Body: paid.Body, Delay: 1, OrderKey: "7"},
		"order_key_has_1_to_128_bytes": {Topic: "PAID", Body: paid.Body, OrderKey: strings.Repeat("k", 129)},
		"reserved prefix":              {Topic: "PAID", Body: paid.Body, Properties: map[string]string{"CHECKBACK_HOME": "a:0"}},
	} {
		wantError(t, newPublisher("").Publish(t.Context(), tx, message), text)
	}
}

func TestPublishFailsWithoutTransaction(t *testing.T) {
	db := openDatabase(t)
	conn := must(db.Conn(t.Context()))
	defer conn.Close()
	publisher := newPublisher("")
	errs := []error{
		publisher.Publish(t.Context(), nil, paid),
		publisher.Publish(t.Context(), db, paid),
		publisher.Publish(t.Context(), conn, paid),
		// The pools of sqlx and bun embed a *sql.DB.
		publisher.Publish(t.Context(), struct{ *sql.DB }{db}, paid),
		checkbackpgx.Publish(t.Context(), publisher, nil, paid),
		checkbackgorm.Publish(publisher, nil, paid),
	}
	if slices.ContainsFunc(errs, func(err error) bool { return !errors.Is(err, checkback.ErrNoTransaction) }) {
		t.Errorf("got %v", errs)
	}
}

func TestPublisherNeedsADialect(t *testing.T) {
	_, err := checkback.NewPublisher(checkback.PublisherConfig{})
	wantError(t, err, "the dialect must be")
}
