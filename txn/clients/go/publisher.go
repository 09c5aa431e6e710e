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

	rmq "github.com/apache/rocketmq-clients/golang/v5"
	"github.com/google/uuid"
)

var (
	// ErrNoTransaction means that Publish got a nil transaction.
	ErrNoTransaction = errors.New("a message can only be published in a database transaction")
	// ErrNoChecker means that txn-checker has never run for this group on this database.
	ErrNoChecker = errors.New("no checker has prepared this database")
	// ErrOtherDatabase means that the transaction is not in the database of the publisher's first message.
	ErrOtherDatabase = errors.New("this publisher has published in another database: give each database its own publisher and group")
	// ErrNotDurable means that PostgreSQL runs with fsync off, so it could lose a commit whose message was delivered.
	ErrNotDurable = errors.New("the database is not durable: set fsync = on")
)

// Message is what a service publishes. Topic and Body must not be empty.
type Message struct {
	Topic string
	Body  []byte
	// Tag lets consumers filter a topic.
	Tag string
	// Keys let `mq explain` and the console find the message. A key must not contain a space.
	Keys       []string
	Properties map[string]string
}

// maxMarkerKeyBytes is the size of the marker's column message_keys. Only people read it, so longer keys are cut.
const maxMarkerKeyBytes = 255

// PublisherConfig describes a [Publisher]. All fields are required.
type PublisherConfig struct {
	Broker  Broker
	Dialect Dialect
	// Group is the --group of the txn-checker that runs on the service's database.
	Group string
	// Topics are the topics whose routes are fetched at the start. Use the checker's --topics.
	Topics []string
}

// Publisher publishes messages in the transactions of one database. It is safe for concurrent use. Create it once:
// RocketMQ's client keeps some goroutines and connections after it is closed.
type Publisher struct {
	producer   rmq.Producer
	statements *statements
	group      string
	databaseID atomic.Pointer[[]byte]
}

// NewPublisher connects to the broker. ctx limits only this call.
func NewPublisher(ctx context.Context, config PublisherConfig) (*Publisher, error) {
	publisher, err := newPublisher(ctx, config)
	if err != nil {
		return nil, fmt.Errorf("checkback: start the publisher: %w", err)
	}
	return publisher, nil
}

func newPublisher(ctx context.Context, config PublisherConfig) (*Publisher, error) {
	statements, err := config.Dialect.statements()
	if err != nil {
		return nil, err
	}
	// Without a topic, the client's Start never returns.
	if config.Group == "" || len(config.Topics) == 0 {
		return nil, errors.New("Group and Topics are required")
	}
	clientConfig, err := config.Broker.clientConfig()
	if err != nil {
		return nil, err
	}
	// The producer has no transaction checker, because the client ends a transaction even for the result UNKNOWN.
	producer, err := rmq.NewProducer(clientConfig, rmq.WithTopics(config.Topics...))
	if err != nil {
		return nil, err
	}
	if err := start(ctx, producer); err != nil {
		return nil, err
	}
	return &Publisher{producer: producer, statements: statements, group: config.Group}, nil
}

// Close stops the publisher. The checker still settles the messages that it has published.
func (p *Publisher) Close() error {
	return p.producer.GracefulStop()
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
	if p.databaseID.Load() == nil {
		first, err := p.readDatabaseID(ctx, tx)
		if err != nil {
			return err
		}
		p.databaseID.CompareAndSwap(nil, &first)
	}
	databaseID := *p.databaseID.Load()
	id, err := uuid.NewV7()
	if err != nil {
		return err
	}
	createdMs := int64(binary.BigEndian.Uint64(id[:8]) >> 16)
	keys := []byte(strings.Join(message.Keys, " "))
	if len(keys) > maxMarkerKeyBytes {
		keys = keys[:maxMarkerKeyBytes]
	}
	// The marker comes first, so that the checker's tombstone waits for this transaction.
	inserted, err := tx.Exec(ctx, p.statements.insertMarker, id[:], p.group, message.Topic, createdMs, keys, databaseID)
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

	half := message.toClientMessage()
	half.AddProperty("CHECKBACK_TX_ID", id.String())
	half.AddProperty("CHECKBACK_DATABASE", hex.EncodeToString(databaseID))
	half.AddProperty("CHECKBACK_CHECKER_GROUP", p.group)
	// The client's transaction is never ended. The producer keeps no reference to it, so it is garbage after the send.
	if _, err := p.producer.SendWithTransaction(ctx, half, p.producer.BeginTransaction()); err != nil {
		return fmt.Errorf("send the half message: %w", err)
	}
	return nil
}

// readDatabaseID also proves that a checker has registered the group.
func (p *Publisher) readDatabaseID(ctx context.Context, tx TxAdapter) ([]byte, error) {
	var id []byte
	err := tx.QueryRow(ctx, p.statements.selectDatabaseID, []byte(p.group)).Scan(&id)
	if errors.Is(err, sql.ErrNoRows) || isMissingTable(err) {
		return nil, fmt.Errorf("%w: start `txn-checker --group %s` on this database (%w)", ErrNoChecker, p.group, err)
	}
	if err != nil {
		return nil, fmt.Errorf("read the database's id: %w", err)
	}
	return id, nil
}

func (m Message) validate() error {
	if len(m.Body) == 0 {
		return errors.New("the body is empty")
	}
	for _, key := range m.Keys {
		// The broker stores all keys in one property, separated by spaces.
		if strings.Contains(key, " ") {
			return fmt.Errorf("the key %q must not contain a space", key)
		}
	}
	return nil
}

func (m Message) toClientMessage() *rmq.Message {
	message := &rmq.Message{Topic: m.Topic, Body: m.Body}
	message.SetKeys(m.Keys...)
	if m.Tag != "" {
		message.SetTag(m.Tag)
	}
	for name, value := range m.Properties {
		message.AddProperty(name, value)
	}
	return message
}
