// Package checkbackpgx lets package checkback publish and consume in the transactions of pgx.
package checkbackpgx

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"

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

// txOptions saves two round trips. pgx sends a query without arguments as one request, which may have several statements.
func txOptions(options checkback.TxOptions) pgx.TxOptions {
	begin := "BEGIN"
	if options.Isolation != sql.LevelDefault {
		begin += " ISOLATION LEVEL " + options.Isolation.String()
	}
	if options.AfterBegin == "" {
		return pgx.TxOptions{BeginQuery: begin}
	}
	return pgx.TxOptions{BeginQuery: begin + "; " + options.AfterBegin, CommitQuery: options.BeforeCommit + "; COMMIT"}
}

// handlerTx rolls back if a handler commits.
type handlerTx struct{ pgx.Tx }

func (t handlerTx) Commit(ctx context.Context) error {
	return errors.Join(errors.New("checkback: a handler must not commit: return nil instead"), t.Rollback(ctx))
}

func (p poolAdapter) InTransaction(ctx context.Context, options checkback.TxOptions, body func(pgx.Tx, checkback.TxAdapter) error) error {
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
	err = pgx.BeginTxFunc(ctx, conn, txOptions(options), func(tx pgx.Tx) error { return body(handlerTx{tx}, txAdapter{tx}) })
	if err == pgx.ErrTxClosed {
		return sql.ErrTxDone
	}
	return err
}

func (p poolAdapter) DiscardIdle() { p.pool.Reset() }
