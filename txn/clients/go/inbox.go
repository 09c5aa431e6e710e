// The inbox: one row for each message whose effect is in the database.

package checkback

import (
	"cmp"
	"context"
	"database/sql"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"go.opentelemetry.io/otel/propagation"
)

const (
	// notReadyAfter keeps one lost connection from failing a readiness probe.
	notReadyAfter  = 3 * time.Second
	defaultTimeout = time.Minute
)

var errNotCommitted = errors.New("the transaction did not commit, or only a part of it did: a handler must not commit")

// ErrTooOld reports a message whose inbox row may have been deleted. Its handler does not run.
var ErrTooOld = errors.New("the message is older than the inbox's horizon")

// ErrDatabaseUnavailable reports that the inbox cannot commit or confirm its row, which is no fault of the message.
var ErrDatabaseUnavailable = errors.New("the database is unavailable")

// ErrNotDurable reports that the database could lose the effect of an acknowledged message. It comes with [ErrDatabaseUnavailable].
var ErrNotDurable = errors.New("it could lose commits in a power cut or a failover: " +
	"see docs/reference/limits.md#what-a-database-must-provide; " +
	"SQLite needs PRAGMA synchronous = FULL on each connection; to accept PostgreSQL's fsync=off, as on Neon or in tests, " +
	"run `UPDATE checkback_schema SET allow_fsync_off = true` after migration 2")

// Delivery is a message that a consumer has received.
type Delivery struct {
	Message
	// ID is the unique id that the sender gave the message. Every delivery of the message has the same one.
	ID string
	// Born is when the message was sent. Without it, the inbox cannot reject a message that it has forgotten.
	Born time.Time
	// Attempt is 1 for the first delivery.
	Attempt int
	// OrderKey is the key that the message was published with, or empty. It hides that of the embedded Message, which
	// stays empty, so a handler that publishes the Message again locks no key and may add a Delay.
	OrderKey string
}

// Fingerprint returns the checksum of the body and the keys, as the SQL contract defines it.
func (d Delivery) Fingerprint() uint32 { return fingerprint(strings.Join(d.Keys, " "), d.Body) }

// IdempotencyKey returns a key that all deliveries of this message share, in every language: its id, a hyphen and eight
// hexadecimal digits. The digits cover topic, tag, keys and body, because Apache's Java client may reuse an id.
func (d Delivery) IdempotencyKey() string {
	names := d.Topic + "\n" + d.Tag + "\n" + strings.Join(d.Keys, " ")
	return fmt.Sprintf("%s-%08x", d.ID, fingerprint(names, d.Body))
}

func fingerprint(keys string, body []byte) uint32 {
	var entries []uint32
	for _, key := range strings.Split(keys, " ") {
		if key != "" {
			entries = append(entries, crc32.ChecksumIEEE([]byte(key)))
		}
	}
	slices.Sort(entries)
	var suffix []byte
	for _, entry := range slices.Compact(entries) {
		suffix = binary.BigEndian.AppendUint32(suffix, entry)
	}
	return crc32.Update(crc32.ChecksumIEEE(body), crc32.IEEETable, suffix)
}

func (d Delivery) withTrace(ctx context.Context) context.Context {
	return propagation.TraceContext{}.Extract(ctx, propagation.MapCarrier(d.Properties))
}

// forHandler returns a copy, because the handler may change it, and may have to run again.
func (d Delivery) forHandler() Delivery {
	d.Message = d.clone()
	// The handler may publish these properties again, and Publish rejects a reserved one.
	delete(d.Properties, delayProperty)
	delete(d.Properties, "CHECKBACK_WAITED_MS")
	return d
}

// Handler makes the changes for a message in tx. An error or a panic rolls the changes back. The delivery fails if the
// handler ends tx itself. Pass ctx to each statement: it has the timeout and the message's OpenTelemetry trace.
// Except on PostgreSQL, the inbox cannot prevent a handler's own Commit, so a part of the effect may remain. On SQLite,
// so does what a handler writes after a ROLLBACK of its own.
// A consumer retries the message after an error, unless [RetryAfter] or [Permanent] says otherwise.
type Handler[T any] func(ctx context.Context, tx T, delivery Delivery) error

// BatchHandler is a [Handler] for several messages in one transaction. Its ctx has the trace of the first one.
type BatchHandler[T any] func(ctx context.Context, tx T, deliveries []Delivery) error

func (h Handler[T]) asBatchHandler() BatchHandler[T] {
	return func(ctx context.Context, tx T, deliveries []Delivery) error { return h(ctx, tx, deliveries[0]) }
}

// InboxConfig describes an [Inbox].
type InboxConfig struct {
	// Group is the consumer group. The relay of this database deletes its old rows.
	Group string
	// Key optionally returns a business key. Then only the first message with that key has an effect, in each topic and
	// tag, until the relay deletes its row after seven days. By default two deliveries are the same message if they
	// have the same id and [Delivery.Fingerprint].
	Key func(Delivery) string
	// Isolation is one of the four levels of standard SQL. The default is that of the database. After a deadlock or a
	// serialization failure, the inbox runs the handler again in a new transaction.
	Isolation sql.IsolationLevel
	// Timeout limits each run of a handler. A run that takes longer never commits. The default is one minute.
	Timeout time.Duration
}

// Inbox runs a handler at most once for each message, in a transaction of the type T. It is safe for concurrent use.
type Inbox[T any] struct {
	shards            []*database[T]
	choose            func(Message) (int, error)
	rejectedConsumers atomic.Int32
}

// NewInbox returns an inbox in db. It does not connect yet.
func NewInbox(db *sql.DB, dialect Dialect, config InboxConfig) *Inbox[*sql.Tx] {
	adapter := NewSQLAdapter(db, func(_ context.Context, tx *sql.Tx) *sql.Tx { return tx })
	return NewInboxWith(adapter, dialect, config)
}

// NewInboxWith is [NewInbox] for the adapter of another database library.
func NewInboxWith[T any](db DBAdapter[T], dialect Dialect, config InboxConfig) *Inbox[T] {
	config.Timeout = cmp.Or(config.Timeout, defaultTimeout)
	only := &database[T]{pool: db, dialect: dialect, config: config}
	return &Inbox[T]{shards: []*database[T]{only}, choose: func(Message) (int, error) { return 0, nil }}
}

// NewShardedInbox combines inboxes of one group. choose returns the index of a message's shard, before the transaction
// begins. It must depend only on the message, because one shard does not know the duplicates of another.
func NewShardedInbox[T any](shards []*Inbox[T], choose func(Message) (int, error)) (*Inbox[T], error) {
	if len(shards) == 0 || choose == nil {
		return nil, errors.New("checkback: a sharded inbox needs at least one shard, and a function that chooses one")
	}
	inbox := &Inbox[T]{choose: choose}
	for index, shard := range shards {
		if len(shard.shards) != 1 || shard.group() != shards[0].group() {
			return nil, fmt.Errorf("checkback: shard %d must have one database and the group %q", index, shards[0].group())
		}
		inbox.shards = append(inbox.shards, shard.shards[0])
	}
	return inbox, nil
}

func (i *Inbox[T]) group() string { return i.shards[0].config.Group }

// Ready is for a readiness probe. It is false if the database, or every shard, has been unavailable for three seconds,
// and while the broker rejects one of the inbox's consumers. It sends no query: only a message reveals an outage.
func (i *Inbox[T]) Ready() bool {
	isUp := func(shard *database[T]) bool { return shard.outage.duration() < notReadyAfter }
	return i.rejectedConsumers.Load() == 0 && (len(i.shards) == 0 || slices.ContainsFunc(i.shards, isUp))
}

// hasDatabase asks every shard, so that each one that is down gets its checks.
func (i *Inbox[T]) hasDatabase() (found bool) {
	for _, shard := range i.shards {
		found = shard.isAvailable() || found
	}
	return found || len(i.shards) == 0
}

// Handle records the delivery and runs handler in one transaction. It skips the handler for a duplicate. Without an error
// the message's effect is committed, so the caller may acknowledge the message. A panic is returned as an error.
// After [ErrDatabaseUnavailable], wait and call it again.
func (i *Inbox[T]) Handle(ctx context.Context, delivery Delivery, handler Handler[T]) (duplicate bool, err error) {
	duplicate, err = i.handle(ctx, delivery, handler)
	if err != nil {
		return false, fmt.Errorf("checkback: handle message %s of %q: %w", delivery.ID, delivery.Topic, err)
	}
	return duplicate, nil
}

func (i *Inbox[T]) handle(ctx context.Context, delivery Delivery, handler Handler[T]) (duplicate bool, err error) {
	db, row, err := i.locate(delivery)
	if err != nil {
		return false, err
	}
	var keys map[string]bool
	result, err := db.commitBatch(delivery.withTrace(ctx), []inboxRow{row}, []Delivery{delivery}, handler.asBatchHandler())
	if err == nil {
		keys, err = db.confirm(ctx, []inboxRow{row}, []commitResult{result})
	}
	if unavailable, isUnavailable := err.(unavailableError); isUnavailable {
		if ctx.Err() == nil && !unavailable.isRowLocked {
			db.outage.record()
		}
		return false, err
	}
	db.outage.end()
	if err == nil && len(keys) == 0 {
		err = errNotCommitted
	}
	return result.isDuplicate, err
}

// locate returns the database and the row of a message.
func (i *Inbox[T]) locate(delivery Delivery) (db *database[T], row inboxRow, err error) {
	defer recoverAs(&err)
	index, err := i.choose(delivery.Message)
	if err != nil {
		return nil, row, fmt.Errorf("choose the shard: %w", err)
	}
	if index < 0 || index >= len(i.shards) {
		return nil, row, fmt.Errorf("the chosen shard %d must be from 0 to %d", index, len(i.shards)-1)
	}
	shard := i.shards[index]
	if err := shard.config.validate(shard.dialect); err != nil {
		return nil, row, err
	}
	if row, err = newInboxRow(shard.config, delivery); err != nil {
		return nil, row, err
	}
	return shard, row, nil
}

func (d *database[T]) commitBatch(ctx context.Context, rows []inboxRow, deliveries []Delivery, handler BatchHandler[T]) (commitResult, error) {
	return d.commit(ctx, rows, func(ctx context.Context, tx T) error {
		var copies []Delivery
		for _, delivery := range deliveries {
			copies = append(copies, delivery.forHandler())
		}
		return handler(ctx, tx, copies)
	})
}

func (c InboxConfig) validate(dialect Dialect) error {
	switch c.Isolation {
	case sql.LevelDefault, sql.LevelReadUncommitted, sql.LevelReadCommitted, sql.LevelRepeatableRead, sql.LevelSerializable:
	default:
		return fmt.Errorf("Isolation must be one of the four levels of standard SQL, not %s", c.Isolation)
	}
	if err := validateTimeout(c.Timeout); err != nil {
		return err
	}
	if insertOutbox[dialect] == "" {
		return errors.New("the dialect must be checkback.PostgreSQL, checkback.MySQL or checkback.SQLite")
	}
	return nil
}
