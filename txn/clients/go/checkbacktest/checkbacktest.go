// Package checkbacktest lets a test assert what its transactions have published. It needs a database with Checkback's
// migration, but no broker and no checker.
package checkbacktest

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"checkback.example/checkback"
	"github.com/google/uuid"
)

// TB is the part of [testing.TB] that a recorder uses.
type TB interface {
	Helper()
	Fatalf(format string, args ...any)
}

// Querier is a *sql.DB, or a *sql.Tx that encloses the whole test.
type Querier interface {
	QueryRowContext(ctx context.Context, query string, args ...any) *sql.Row
}

const intoMarker = `INSERT INTO checkback_marker (tx_id, producer_group, topic, state, mode, created_ms, message_keys) `

var insertMarker = map[checkback.Dialect]string{
	checkback.PostgreSQL: intoMarker + `VALUES ($1, 'checkbacktest', $2, 1, 0, $3, '')`,
	checkback.MySQL:      intoMarker + `VALUES (?, 'checkbacktest', ?, 1, 0, ?, '')`,
}

var selectMarker = map[checkback.Dialect]string{
	checkback.PostgreSQL: `SELECT 1 FROM checkback_marker WHERE tx_id = $1 AND state = 1`,
	checkback.MySQL:      `SELECT 1 FROM checkback_marker WHERE tx_id = ? AND state = 1`,
}

// Recorder keeps the messages of one publisher in memory.
type Recorder struct {
	t       TB
	db      Querier
	dialect checkback.Dialect
	mutex   sync.Mutex
	records []record
}

type record struct {
	markerID []byte
	message  checkback.Message
}

// NewPublisher returns a publisher for the code under test, and the recorder that gets its messages.
func NewPublisher(t TB, db Querier, dialect checkback.Dialect) (*checkback.Publisher, *Recorder) {
	t.Helper()
	recorder := &Recorder{t: t, db: db, dialect: dialect}
	if insertMarker[dialect] == "" {
		t.Fatalf("checkbacktest: the dialect must be checkback.PostgreSQL or checkback.MySQL")
	}
	return checkback.NewPublisherWith(backend{recorder}), recorder
}

// backend writes a marker for each message, so that the database tells which messages were rolled back.
type backend struct{ recorder *Recorder }

func (b backend) Publish(ctx context.Context, tx checkback.TxAdapter, message checkback.Message) error {
	id := uuid.Must(uuid.NewV7())
	if _, err := tx.Exec(ctx, insertMarker[b.recorder.dialect], id[:], message.Topic, time.Now().UnixMilli()); err != nil {
		return fmt.Errorf("insert the marker, whose table `txn-checker schema` defines: %w", err)
	}
	b.recorder.add(id[:], message)
	return nil
}

func (backend) Close() error { return nil }

func (r *Recorder) add(markerID []byte, message checkback.Message) {
	// The caller may reuse its buffers.
	message.Body = slices.Clone(message.Body)
	message.Keys = slices.Clone(message.Keys)
	message.Properties = maps.Clone(message.Properties)
	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.records = append(r.records, record{markerID, message})
}

// Published returns the messages whose markers are visible in the database, in the order of the calls of Publish. So it
// omits those that were rolled back, also to a savepoint. An error of the database fails the test.
func (r *Recorder) Published() []checkback.Message {
	r.t.Helper()
	r.mutex.Lock()
	records := r.records
	r.mutex.Unlock()
	var messages []checkback.Message
	for _, record := range records {
		err := r.db.QueryRowContext(context.Background(), selectMarker[r.dialect], record.markerID).Scan(new(int))
		if err == nil {
			messages = append(messages, record.message)
		} else if !errors.Is(err, sql.ErrNoRows) {
			r.t.Fatalf("checkbacktest: read the marker: %v", err)
		}
	}
	return messages
}
