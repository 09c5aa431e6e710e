// The inbox: one row for each message whose effect is in the database. It knows no broker.

package checkback

import (
	"context"
	"database/sql"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"runtime/debug"
	"slices"
	"strings"
	"time"

	"go.opentelemetry.io/otel/propagation"
)

// The widths of the inbox's columns. A longer value is rejected, because cutting could make two values equal.
const (
	maxNameBytes = 255
	maxKeyBytes  = 1024
)

// recentAge is the age below which a message is after every horizon, so that its delivery needs no query.
const recentAge = time.Hour

// ErrTooOld reports a message whose inbox row may have been deleted. Its handler does not run.
var ErrTooOld = errors.New("the message is older than the inbox's horizon")

// ErrDatabaseUnavailable reports that the inbox could not write or read its own row, which is no fault of the message.
var ErrDatabaseUnavailable = errors.New("the database is unavailable")

// Delivery is a message that a consumer has received.
type Delivery struct {
	Message
	// ID is the unique id that the sender gave the message. Every delivery of the message has the same one.
	ID string
	// Born is when the message was sent. Without it, the inbox cannot reject a message that it has forgotten.
	Born time.Time
	// Attempt is 1 for the first delivery.
	Attempt int
}

// Fingerprint returns the checksum of the body and the keys, as the SQL contract defines it.
func (d Delivery) Fingerprint() uint32 {
	var entries []uint32
	for _, key := range strings.Split(strings.Join(d.Keys, " "), " ") {
		if key != "" {
			entries = append(entries, crc32.ChecksumIEEE([]byte(key)))
		}
	}
	slices.Sort(entries)
	var suffix []byte
	for _, entry := range slices.Compact(entries) {
		suffix = binary.BigEndian.AppendUint32(suffix, entry)
	}
	return crc32.Update(crc32.ChecksumIEEE(d.Body), crc32.IEEETable, suffix)
}

// Handler makes the changes for a message in tx. It must not end tx. An error or a panic rolls the changes back.
// ctx has the message's OpenTelemetry trace.
type Handler[T any] func(ctx context.Context, tx T, delivery Delivery) error

// InboxConfig describes an [Inbox].
type InboxConfig struct {
	// Group is the consumer group. The checker of this database deletes its old rows.
	Group string
	// Key optionally returns a business key. Then only the first message with that key has an effect, in each topic and
	// tag, until the checker deletes its row after seven days. By default two deliveries are the same message if they
	// have the same id and [Delivery.Fingerprint].
	Key func(Delivery) string
}

// Inbox runs a handler at most once for each message, in a transaction of the type T. It is safe for concurrent use.
type Inbox[T any] struct {
	db      DBAdapter[T]
	dialect Dialect
	config  InboxConfig
}

// NewInbox returns an inbox in db. It does not connect yet.
func NewInbox(db *sql.DB, dialect Dialect, config InboxConfig) *Inbox[*sql.Tx] {
	adapter := NewSQLAdapter(db, dialect, func(_ context.Context, tx *sql.Tx) *sql.Tx { return tx })
	return NewInboxWith(adapter, dialect, config)
}

// NewInboxWith is [NewInbox] for the adapter of another database library.
func NewInboxWith[T any](db DBAdapter[T], dialect Dialect, config InboxConfig) *Inbox[T] {
	return &Inbox[T]{db: db, dialect: dialect, config: config}
}

// Handle records the delivery and runs handler in one transaction. It skips the handler for a duplicate. Without an error
// the message's effect is committed, so the caller may acknowledge the message. A panic is returned as an error.
// After [ErrDatabaseUnavailable], wait and call it again.
func (i *Inbox[T]) Handle(ctx context.Context, delivery Delivery, handler Handler[T]) (duplicate bool, err error) {
	ctx = propagation.TraceContext{}.Extract(ctx, propagation.MapCarrier(delivery.Properties))
	duplicate, err = i.handle(ctx, delivery, handler)
	if err != nil {
		return false, fmt.Errorf("checkback: handle message %s of %q: %w", delivery.ID, delivery.Topic, err)
	}
	return duplicate, nil
}

func (i *Inbox[T]) handle(ctx context.Context, delivery Delivery, handler Handler[T]) (duplicate bool, err error) {
	// One bad message must not end the service. Transact has rolled back when the panic arrives here.
	defer func() {
		if cause := recover(); cause != nil {
			err = fmt.Errorf("panic: %v\n%s", cause, debug.Stack())
		}
	}()
	statements, err := i.dialect.statements()
	if err != nil {
		return false, err
	}
	fingerprint := delivery.Fingerprint()
	primaryKey, err := i.config.primaryKey(delivery, fingerprint)
	if err != nil {
		return false, err
	}
	now := time.Now()
	born := delivery.Born
	if born.UnixMilli() <= 0 {
		born = now
	}
	isInserted := false
	err = i.db.Transact(ctx, func(tx T, adapter TxAdapter) error {
		row := append(primaryKey[:], []byte(delivery.ID), int64(fingerprint), born.UnixMilli(), now.UnixMilli())
		inserted, err := adapter.Exec(ctx, statements.insertInbox, row...)
		if err != nil {
			return fmt.Errorf("insert the inbox row: %w", explainMissingTable(err))
		}
		duplicate = inserted == 0
		if duplicate {
			return nil
		}
		isInserted = true
		// This comes after the insert: a cleaner that made room for it has raised the horizon before.
		if now.Sub(born).Abs() >= recentAge {
			row := adapter.QueryRow(ctx, statements.selectHorizon, primaryKey[0], primaryKey[1], born.UnixMilli(), now.UnixMilli())
			if err := requireNoHorizon(row, born); err != nil {
				return err
			}
		}
		if err := handler(ctx, tx, delivery); err != nil {
			return err
		}
		// After a deadlock that the handler ignored, MySQL would commit the later statements without the row.
		if err := adapter.QueryRow(ctx, statements.selectInbox, primaryKey[:]...).Scan(new(int64)); err != nil {
			return fmt.Errorf("find the inbox row after the handler, which must return every SQL error: %w", err)
		}
		return nil
	})
	if err != nil && !isInserted {
		return false, fmt.Errorf("%w: %w", ErrDatabaseUnavailable, err)
	}
	if err != nil {
		return false, err
	}

	// A commit can report success although the database rolled back, so only the row proves the effect.
	var rowBornMs int64
	err = i.db.QueryRow(ctx, statements.selectInbox, primaryKey[:]...).Scan(&rowBornMs)
	if err == nil && rowBornMs < delivery.Born.UnixMilli() {
		// The row must stay until the horizon has passed this younger copy, too.
		err = i.db.Transact(ctx, func(_ T, adapter TxAdapter) error {
			if _, err := adapter.Exec(ctx, statements.raiseInboxBorn, append([]any{born.UnixMilli()}, primaryKey[:]...)...); err != nil {
				return err
			}
			return adapter.QueryRow(ctx, statements.selectInbox, primaryKey[:]...).Scan(new(int64))
		})
	}
	switch {
	case err == nil:
		return duplicate, nil
	case !errors.Is(err, sql.ErrNoRows):
		return false, fmt.Errorf("%w: read the inbox row back: %w", ErrDatabaseUnavailable, err)
	case duplicate && i.dialect == PostgreSQL:
		// No other row prevented the insert, so its condition did.
		return false, ErrNotDurable
	default:
		return false, errors.New("the inbox row is missing after the commit: the handler must return every SQL error")
	}
}

// requireNoHorizon takes the result of selectHorizon, which has a row only if the message must be rejected.
func requireNoHorizon(row Row, born time.Time) error {
	var horizonMs int64
	switch err := row.Scan(&horizonMs); {
	case errors.Is(err, sql.ErrNoRows):
		return nil
	case err != nil:
		return fmt.Errorf("read the inbox's horizon: %w", err)
	}
	return fmt.Errorf("%w (born_ms %d, horizon_ms %d), so it may have had its effect: "+
		"to handle it anyway, set allow_until_ms in checkback_inbox_horizon", ErrTooOld, born.UnixMilli(), horizonMs)
}

// primaryKey returns the group, topic, tag and key of the delivery's row.
func (c InboxConfig) primaryKey(delivery Delivery, fingerprint uint32) ([4]any, error) {
	key := fmt.Sprintf("%s#%08x", delivery.ID, fingerprint)
	if c.Key != nil {
		key = c.Key(delivery)
	}
	for _, part := range []struct {
		name, value string
		min, max    int
	}{
		{"group", c.Group, 1, maxNameBytes},
		{"topic", delivery.Topic, 1, maxNameBytes},
		{"tag", delivery.Tag, 0, maxKeyBytes},
		{"id", delivery.ID, 1, maxKeyBytes},
		{"key", key, 1, maxKeyBytes},
	} {
		if size := len(part.value); size < part.min || size > part.max {
			return [4]any{}, fmt.Errorf("the %s has %d bytes, but the inbox needs %d to %d", part.name, size, part.min, part.max)
		}
	}
	return [4]any{[]byte(c.Group), []byte(delivery.Topic), []byte(delivery.Tag), []byte(key)}, nil
}
