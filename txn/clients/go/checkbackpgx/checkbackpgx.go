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

func (t txAdapter) Query(ctx context.Context, query string, args []any, each func(checkback.Row) error) error {
	rows, err := t.tx.Query(ctx, query, args...)
	if err != nil {
		return err
	}
	defer rows.Close()
	for rows.Next() {
		if err := each(rows); err != nil {
			return err
		}
	}
	return rows.Err()
}

func (t txAdapter) Rollback(ctx context.Context) error { return t.tx.Rollback(ctx) }

type poolAdapter struct{ pool *pgxpool.Pool }

var isolationLevels = map[sql.IsolationLevel]pgx.TxIsoLevel{
	sql.LevelReadUncommitted: pgx.ReadUncommitted,
	sql.LevelReadCommitted:   pgx.ReadCommitted,
	sql.LevelRepeatableRead:  pgx.RepeatableRead,
	sql.LevelSerializable:    pgx.Serializable,
}

func (p poolAdapter) Transact(ctx context.Context, options checkback.TxOptions, body func(pgx.Tx, checkback.TxAdapter) error) error {
	pooled, err := p.pool.Acquire(ctx)
	if err != nil {
		return err
	}
	conn := pooled.Conn()
	socket := conn.PgConn().Conn()
	// A handler that never returns must not keep its place in the pool. Only the socket is safe for concurrent use.
	stop := context.AfterFunc(ctx, func() {
		pooled.Hijack()
		_ = socket.Close()
	})
	defer func() {
		if stop() {
			pooled.Release()
		} else {
			_ = conn.Close(ctx)
		}
	}()
	isolation := pgx.TxOptions{IsoLevel: isolationLevels[options.Isolation]}
	return pgx.BeginTxFunc(ctx, conn, isolation, func(tx pgx.Tx) error { return body(tx, txAdapter{tx}) })
}

func (p poolAdapter) DiscardIdle() { p.pool.Reset() }
