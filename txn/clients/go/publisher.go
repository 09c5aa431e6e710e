// Publishing: a marker in the caller's transaction, then a half message. Nothing here gives a verdict.

package checkback

import (
	"bytes"
	"context"
	"database/sql"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"checkback.example/checkback/internal/wire"
	"github.com/google/uuid"
)

var (
	// ErrNoTransaction means that Publish got no transaction.
	ErrNoTransaction = errors.New("a message can only be published in a database transaction: begin one and pass it")
	// ErrNoChecker means that this database lacks the migration, or that txn-checker has never run on it for this group.
	ErrNoChecker = errors.New("this database is not prepared")
	// ErrOtherDatabase means that the transaction is not in the database of the publisher's first message.
	ErrOtherDatabase = errors.New("this publisher has published in another database: give each database its own publisher and group")
	// ErrNotDurable means that PostgreSQL runs with fsync off, so it could lose a commit whose message was delivered.
	ErrNotDurable = errors.New("the database is not durable: set fsync = on")
)

const migrationAdvice = "apply the migration that `txn-checker schema` prints, or start txn-checker with `--create-tables`"

// maxMarkerKeyBytes is the size of the marker's column message_keys. Only people read it, so longer keys are cut.
const maxMarkerKeyBytes = 255

// PublisherConfig describes a [Publisher]. Dialect and Group are required.
type PublisherConfig struct {
	Broker  Broker
	Dialect Dialect
	// Group is the --group of the txn-checker that runs on the service's database.
	Group string
}

// Publisher publishes messages in the transactions of one database. It is safe for concurrent use.
type Publisher struct {
	statements *statements
	group      string
	databaseID atomic.Pointer[[]byte]
	routes     routeCache
	// A publisher has either transport or record.
	transport *transport
	record    func(markerID []byte, message Message)
}

// NewPublisher fails only for an invalid configuration. The first message connects to the broker.
func NewPublisher(config PublisherConfig) (*Publisher, error) {
	statements, err := config.Dialect.statements()
	if err != nil {
		return nil, fmt.Errorf("checkback: create the publisher: %w", err)
	}
	if config.Group == "" {
		return nil, errors.New("checkback: create the publisher: Group is required")
	}
	transport, err := newTransport(config.Broker)
	if err != nil {
		return nil, fmt.Errorf("checkback: create the publisher: %w", err)
	}
	return &Publisher{statements: statements, group: config.Group, transport: transport}, nil
}

// NewRecordingPublisher is for package checkbacktest. Its publisher writes markers, and calls record instead of a broker.
func NewRecordingPublisher(dialect Dialect, record func(markerID []byte, message Message)) (*Publisher, error) {
	statements, err := dialect.statements()
	if err != nil {
		return nil, err
	}
	return &Publisher{statements: statements, group: "checkbacktest", record: record}, nil
}

// Close closes the connection. The checker still settles the messages that were published.
func (p *Publisher) Close() error {
	if p.transport == nil {
		return nil
	}
	return p.transport.conn.Close()
}

// Publish makes message a part of tx: consumers get it if and only if tx commits. A transaction may publish several
// messages. A rollback to a savepoint also withdraws the messages that were published after the savepoint.
//
// If Publish fails, it has rolled tx back, and tx.Commit returns [sql.ErrTxDone].
func (p *Publisher) Publish(ctx context.Context, tx *sql.Tx, message Message) error {
	if tx == nil {
		return p.PublishWith(ctx, nil, message)
	}
	return p.PublishWith(ctx, sqlTx{tx}, message)
}

// PublishWith is [Publisher.Publish] for the adapter of another database library.
func (p *Publisher) PublishWith(ctx context.Context, tx TxAdapter, message Message) error {
	if tx == nil {
		return fmt.Errorf("checkback: publish to %q: %w", message.Topic, ErrNoTransaction)
	}
	isPublished := false
	// This also covers a panic from which the caller recovers.
	defer func() {
		if !isPublished {
			tx.Abort(ctx)
		}
	}()
	if err := p.publish(ctx, tx, message); err != nil {
		return fmt.Errorf("checkback: publish to %q: %w", message.Topic, err)
	}
	isPublished = true
	return nil
}

func (p *Publisher) publish(ctx context.Context, tx TxAdapter, message Message) error {
	if err := message.validate(); err != nil {
		return err
	}
	id, err := uuid.NewV7()
	if err != nil {
		return err
	}
	if p.record != nil {
		return p.publishToRecorder(ctx, tx, id, message)
	}
	if p.databaseID.Load() == nil {
		first, err := p.readDatabaseID(ctx, tx)
		if err != nil {
			return err
		}
		p.databaseID.CompareAndSwap(nil, &first)
	}
	half := message.toHalfMessage(ctx, id)
	half.UserProperties["CHECKBACK_TX_ID"] = id.String()
	half.UserProperties["CHECKBACK_DATABASE"] = hex.EncodeToString(*p.databaseID.Load())
	half.UserProperties["CHECKBACK_CHECKER_GROUP"] = p.group
	timeout := requestTimeout
	// The marker comes first, so that the checker's tombstone waits for this transaction.
	if message.OrderKey == "" {
		err = p.insertMarker(ctx, tx, id, message)
	} else {
		timeout = longRequestTimeout
		err = p.insertOrderedMarker(ctx, tx, id, message, half.UserProperties)
	}
	if err != nil {
		return err
	}
	if err := p.send(ctx, half, timeout); err != nil {
		p.routes.remove(message.Topic)
		return fmt.Errorf("send the half message: %w", err)
	}
	return nil
}

func (p *Publisher) send(ctx context.Context, half *wire.Message, timeout time.Duration) error {
	var response wire.SendMessageResponse
	request := &wire.SendMessageRequest{Messages: []*wire.Message{half}}
	if err := p.transport.call(ctx, "SendMessage", timeout, request, &response); err != nil {
		return err
	}
	if len(response.Entries) != 1 {
		return fmt.Errorf("the broker responded with %d results for one message", len(response.Entries))
	}
	return requireOK(response.Entries[0].GetStatus())
}

func (p *Publisher) publishToRecorder(ctx context.Context, tx TxAdapter, id uuid.UUID, message Message) error {
	_, err := tx.Exec(ctx, p.statements.insertRecordedMarker, p.markerValues(id, message)...)
	if isMissingTable(err) {
		return fmt.Errorf("%w: %s (%w)", ErrNoChecker, migrationAdvice, err)
	}
	if err != nil {
		return fmt.Errorf("insert the marker: %w", err)
	}
	p.record(id[:], message)
	return nil
}

func (p *Publisher) markerValues(id uuid.UUID, message Message) []any {
	keys := []byte(strings.Join(message.Keys, " "))
	return []any{id[:], p.group, message.Topic, unixMillis(id), keys[:min(len(keys), maxMarkerKeyBytes)]}
}

// unixMillis returns the time of a version 7 UUID.
func unixMillis(id uuid.UUID) int64 {
	return int64(binary.BigEndian.Uint64(id[:8]) >> 16)
}

func (p *Publisher) insertMarker(ctx context.Context, tx TxAdapter, id uuid.UUID, message Message) error {
	databaseID := *p.databaseID.Load()
	inserted, err := tx.Exec(ctx, p.statements.insertMarker, append(p.markerValues(id, message), databaseID)...)
	if isMissingTable(err) {
		return fmt.Errorf("%w (%w)", ErrOtherDatabase, err)
	}
	if err != nil {
		return fmt.Errorf("insert the marker: %w", err)
	}
	if inserted != 1 {
		actual, err := p.readDatabaseID(ctx, tx)
		if err != nil && !errors.Is(err, ErrNoChecker) {
			return err
		}
		if !bytes.Equal(actual, databaseID) {
			return ErrOtherDatabase
		}
		return ErrNotDurable
	}
	return nil
}

// readDatabaseID also proves that a checker has registered the group.
func (p *Publisher) readDatabaseID(ctx context.Context, tx TxAdapter) ([]byte, error) {
	var id []byte
	err := tx.QueryRow(ctx, p.statements.selectDatabaseID, []byte(p.group)).Scan(&id)
	if isMissingTable(err) {
		return nil, fmt.Errorf("%w: %s (%w)", ErrNoChecker, migrationAdvice, err)
	}
	if errors.Is(err, sql.ErrNoRows) {
		return nil, fmt.Errorf("%w: no checker has registered the group: start `txn-checker --group %s --database URL`", ErrNoChecker, p.group)
	}
	if err != nil {
		return nil, fmt.Errorf("read the database's id: %w", err)
	}
	return id, nil
}
