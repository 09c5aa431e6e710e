// Publishing: a marker in the caller's transaction, then a half message. Nothing here gives a verdict.

package checkback

import (
	"context"
	"database/sql"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"checkback.example/checkback/internal/wire"
	"github.com/google/uuid"
)

var (
	// ErrNoTransaction means that Publish got no transaction.
	ErrNoTransaction = errors.New("a message can only be published in a database transaction: begin one and pass it")
	// ErrNoChecker means that this database lacks the migration, or that txn-checker has never run on it for this group.
	ErrNoChecker = errors.New("this database is not prepared")
	// ErrNotDurable means that PostgreSQL runs with fsync off, so it could lose a commit whose message was delivered.
	ErrNotDurable = errors.New("the database is not durable: set fsync = on")
)

const migrationAdvice = "apply the migration that `txn-checker schema` prints, or start txn-checker with `--create-tables`"

// maxMarkerKeyBytes is the size of the marker's column message_keys. Only people read it, so longer keys are cut.
const maxMarkerKeyBytes = 255

// maxKnownDatabases limits a publisher's memory. In a further database, each message needs one more query.
const maxKnownDatabases = 4096

// PublisherConfig describes a [Publisher]. Dialect and Group are required.
type PublisherConfig struct {
	Broker  Broker
	Dialect Dialect
	// Group is the --group of the txn-checker that runs on the service's databases.
	Group string
}

// Publisher publishes messages in the transactions of any database in which a checker has registered its group. It is
// safe for concurrent use.
type Publisher struct{ backend PublisherBackend }

// PublisherBackend gets the valid messages of a [Publisher]. Only packages such as checkbacktest implement it.
type PublisherBackend interface {
	Publish(ctx context.Context, tx TxAdapter, message Message) error
	Close() error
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
	return NewPublisherWith(&brokerBackend{statements: statements, group: config.Group, transport: transport}), nil
}

// NewPublisherWith is [NewPublisher] for another backend than the broker.
func NewPublisherWith(backend PublisherBackend) *Publisher { return &Publisher{backend} }

// Close closes the connection. The checker still settles the messages that were published.
func (p *Publisher) Close() error { return p.backend.Close() }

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
	err := message.validate()
	if err == nil {
		err = p.backend.Publish(ctx, tx, message)
	}
	if err != nil {
		return fmt.Errorf("checkback: publish to %q: %w", message.Topic, err)
	}
	isPublished = true
	return nil
}

type brokerBackend struct {
	statements *statements
	group      string
	databases  databaseSet
	routes     routeCache
	transport  *transport
}

func (p *brokerBackend) Close() error { return p.transport.conn.Close() }

func (p *brokerBackend) Publish(ctx context.Context, tx TxAdapter, message Message) error {
	id, err := uuid.NewV7()
	if err != nil {
		return err
	}
	half := message.toHalfMessage(ctx, id)
	half.UserProperties["CHECKBACK_TX_ID"] = id.String()
	half.UserProperties["CHECKBACK_CHECKER_GROUP"] = p.group
	timeout := requestTimeout
	// The marker comes first, so that the checker's tombstone waits for this transaction.
	if message.OrderKey == "" {
		err = p.insertMarker(ctx, tx, id, message, half.UserProperties)
	} else {
		timeout = longRequestTimeout
		err = p.insertOrderedMarker(ctx, tx, id, message, half.UserProperties)
	}
	if err != nil {
		return explainMissingTable(err)
	}
	if err := p.send(ctx, half, timeout); err != nil {
		p.routes.remove(message.Topic)
		return fmt.Errorf("send the half message: %w", err)
	}
	return nil
}

func (p *brokerBackend) send(ctx context.Context, half *wire.Message, timeout time.Duration) error {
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

// unixMillis returns the time of a version 7 UUID.
func unixMillis(id uuid.UUID) int64 {
	return int64(binary.BigEndian.Uint64(id[:8]) >> 16)
}

// insertMarker also adds the id of the transaction's database to properties.
func (p *brokerBackend) insertMarker(ctx context.Context, tx TxAdapter, id uuid.UUID, message Message, properties map[string]string) error {
	keys := []byte(strings.Join(message.Keys, " "))
	keys = keys[:min(len(keys), maxMarkerKeyBytes)]
	insert := func(databaseID []byte) (bool, error) {
		properties["CHECKBACK_DATABASE"] = hex.EncodeToString(databaseID)
		rows, err := tx.Exec(ctx, p.statements.insertMarker, id[:], p.group, message.Topic, unixMillis(id), keys, databaseID)
		if err != nil {
			return false, fmt.Errorf("insert the marker: %w", err)
		}
		return rows == 1, nil
	}
	// A service with one database needs no query for its id. In another database, this inserts nothing.
	if databaseID := p.databases.only(); databaseID != nil {
		if isInserted, err := insert(databaseID); isInserted || err != nil {
			return err
		}
	}
	databaseID, err := p.readDatabaseID(ctx, tx)
	if err != nil {
		return err
	}
	if isInserted, err := insert(databaseID); isInserted || err != nil {
		return err
	}
	return ErrNotDurable
}

// readDatabaseID returns the id of the transaction's database. It fails unless a checker has registered the group there.
func (p *brokerBackend) readDatabaseID(ctx context.Context, tx TxAdapter) ([]byte, error) {
	var id []byte
	err := tx.QueryRow(ctx, selectDatabaseID).Scan(&id)
	if err == nil && !p.databases.contains(id) {
		err = tx.QueryRow(ctx, p.statements.selectRegisteredID, []byte(p.group)).Scan(&id)
	}
	if errors.Is(err, sql.ErrNoRows) {
		return nil, fmt.Errorf("%w: no checker has registered the group: start `txn-checker --group %s --database URL`", ErrNoChecker, p.group)
	}
	if err != nil {
		return nil, fmt.Errorf("read the database's id: %w", err)
	}
	p.databases.add(id)
	return id, nil
}

// databaseSet has the ids of the databases in which the group is known to be registered.
type databaseSet struct {
	mutex sync.Mutex
	ids   map[string]bool
}

// only returns nil unless the set has exactly one id.
func (s *databaseSet) only() []byte {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if len(s.ids) == 1 {
		for id := range s.ids {
			return []byte(id)
		}
	}
	return nil
}

func (s *databaseSet) contains(id []byte) bool {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	return s.ids[string(id)]
}

func (s *databaseSet) add(id []byte) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if s.ids == nil {
		s.ids = map[string]bool{}
	}
	if len(s.ids) < maxKnownDatabases {
		s.ids[string(id)] = true
	}
}
