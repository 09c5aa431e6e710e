// Publishing: an INSERT into the outbox, in the caller's transaction.

package checkback

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strings"
)

// ErrNoTransaction means that Publish got no transaction, but for example a connection pool.
var ErrNoTransaction = errors.New("a message can only be published in a database transaction: begin one and pass it")

// Tx is an open transaction, such as that of database/sql or sqlx, or that of ent with the feature sql/execquery.
// It must leave the placeholders of a query to the driver. A bun.Tx does not, so pass its field Tx.
type Tx interface {
	ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error)
}

// ExecFunc is a [Tx] for a transaction whose method has another name. With go-zero, pass ExecFunc(session.ExecCtx).
type ExecFunc func(ctx context.Context, query string, args ...any) (sql.Result, error)

// ExecContext calls f.
func (f ExecFunc) ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error) {
	return f(ctx, query, args...)
}

// pinger matches *sql.DB, *sql.Conn and the types that embed them, but no transaction.
type pinger interface{ PingContext(context.Context) error }

// PublisherConfig describes a [Publisher]. Dialect is required.
type PublisherConfig struct {
	Dialect Dialect
	// Group is the --group of the relay that publishes the messages. Both default to "default".
	Group string
}

// Publisher inserts messages into the outbox of any database of its dialect. It is safe for concurrent use.
type Publisher struct {
	dialect Dialect
	group   string
}

// NewPublisher fails only for an unknown dialect.
func NewPublisher(config PublisherConfig) (*Publisher, error) {
	if insertOutbox[config.Dialect] == "" {
		return nil, errors.New("checkback: create the publisher: the dialect must be checkback.PostgreSQL, checkback.MySQL or checkback.SQLite")
	}
	return &Publisher{dialect: config.Dialect, group: cmp.Or(config.Group, "default")}, nil
}

// Publish inserts message into the table checkback_outbox, so consumers get it if and only if tx commits with that row.
// Treat an error like that of any other INSERT: return it, and roll tx back.
func (p *Publisher) Publish(ctx context.Context, tx Tx, message Message) error {
	ctx, span := startPublishing(ctx, message.Topic)
	err := p.insert(ctx, tx, message)
	endSpan(span, err)
	if isConflict(err) {
		err = fmt.Errorf("another writer conflicts with this one, so run the transaction again: %w", err)
	}
	if err != nil {
		return fmt.Errorf("checkback: publish to %q: %w", message.Topic, explainMissingTable(err))
	}
	return nil
}

func (p *Publisher) insert(ctx context.Context, tx Tx, message Message) error {
	if _, isPool := tx.(pinger); isPool || tx == nil {
		return ErrNoTransaction
	}
	if err := message.validate(); err != nil {
		return err
	}
	properties, err := message.encodeProperties(ctx)
	if err != nil {
		return err
	}
	statement := insertOutbox[p.dialect]
	values := []any{
		p.group, message.Topic, message.Body, nullIfZero(message.Tag), nullIfZero(strings.Join(message.Keys, " ")),
		nullIfZero(properties), nullIfZero(message.delayMs()), nullIfZero(message.OrderKey),
	}
	// PostgreSQL locks an order key in a trigger, and SQLite has only one writer.
	if p.dialect == MySQL && message.OrderKey != "" {
		key := []any{p.group, message.Topic, message.OrderKey}
		if _, err := tx.ExecContext(ctx, mysqlLockOrderKey, key...); err != nil {
			return err
		}
		statement = mysqlInsertOrdered
		values = append(values, key...)
	}
	_, err = tx.ExecContext(ctx, statement, values...)
	return err
}

func nullIfZero[T comparable](value T) any {
	var zero T
	if value == zero {
		return nil
	}
	return value
}
