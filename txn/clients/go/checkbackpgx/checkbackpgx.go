// Package checkbackpgx lets package checkback publish and consume in the transactions of pgx.
package checkbackpgx

import (
	"context"
	"database/sql"
	"database/sql/driver"

	"checkback.example/checkback"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

// Publish is [checkback.Publisher.Publish] for a transaction of pgx. The publisher must have the dialect
// [checkback.PostgreSQL].
func Publish(ctx context.Context, publisher *checkback.Publisher, tx pgx.Tx, message checkback.Message) error {
	if tx == nil {
		return publisher.Publish(ctx, nil, message)
	}
	return publisher.Publish(ctx, txAdapter{tx}, message)
}

// NewInbox returns an inbox in the database of pool. It does not connect yet.
func NewInbox(pool *pgxpool.Pool, config checkback.InboxConfig) *checkback.Inbox[pgx.Tx] {
	return checkback.NewInboxWith[pgx.Tx](poolAdapter{pool}, checkback.PostgreSQL, config)
}

type txAdapter struct{ tx pgx.Tx }

func (t txAdapter) Exec(ctx context.Context, query string, args ...any) (int64, error) {
	tag, err := t.tx.Exec(ctx, query, args...)
	return tag.RowsAffected(), err
}

func (t txAdapter) ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error) {
	rows, err := t.Exec(ctx, query, args...)
	return driver.RowsAffected(rows), err
}

func (t txAdapter) QueryRow(ctx context.Context, query string, args ...any) checkback.Row {
	return t.tx.QueryRow(ctx, query, args...)
}

type poolAdapter struct{ pool *pgxpool.Pool }

var isolationLevels = map[sql.IsolationLevel]pgx.TxIsoLevel{
	sql.LevelReadUncommitted: pgx.ReadUncommitted,
	sql.LevelReadCommitted:   pgx.ReadCommitted,
	sql.LevelRepeatableRead:  pgx.RepeatableRead,
	sql.LevelSerializable:    pgx.Serializable,
}

func (p poolAdapter) Transact(ctx context.Context, isolation sql.IsolationLevel, body func(pgx.Tx, checkback.TxAdapter) error) error {
	options := pgx.TxOptions{IsoLevel: isolationLevels[isolation]}
	return pgx.BeginTxFunc(ctx, p.pool, options, func(tx pgx.Tx) error { return body(tx, txAdapter{tx}) })
}

func (p poolAdapter) DiscardIdle() { p.pool.Reset() }

func (p poolAdapter) QueryRow(ctx context.Context, query string, args ...any) checkback.Row {
	return p.pool.QueryRow(ctx, query, args...)
}
