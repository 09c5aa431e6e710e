// Package checkbackpgx lets package checkback publish and consume in the transactions of pgx.
package checkbackpgx

import (
	"context"
	"database/sql"
	"errors"
	"time"

	"checkback.example/checkback"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
)

// Publish makes message a part of tx: consumers get it if and only if the outermost transaction commits with it. The
// publisher must have the dialect [checkback.PostgreSQL].
//
// If Publish fails, it has undone the outermost transaction, also if tx is nested. All later statements and the commit
// fail. The caller still calls Rollback, as after any error, to release the connection.
func Publish(ctx context.Context, publisher *checkback.Publisher, tx pgx.Tx, message checkback.Message) error {
	if tx == nil {
		return publisher.PublishWith(ctx, nil, message)
	}
	return publisher.PublishWith(ctx, txAdapter{tx}, message)
}

// NewInbox returns an inbox in the database of pool. It does not connect yet.
func NewInbox(pool *pgxpool.Pool, config checkback.InboxConfig) *checkback.Inbox[pgx.Tx] {
	return checkback.NewInboxWith[pgx.Tx](poolAdapter{pool}, checkback.PostgreSQL, config)
}

const (
	// abortStatements leave a failed transaction without savepoints. Rollback of a nested pgx.Tx would only return to its
	// savepoint. After a bare ROLLBACK, later statements would commit one by one, and Commit would report success.
	abortStatements = `ROLLBACK; BEGIN; DO $$ BEGIN RAISE 'checkback: a publish failed, so this transaction cannot commit'; END $$`
	raiseException  = "P0001"
	// abortTimeout limits the wait for a database that hangs. Then the connection is closed instead.
	abortTimeout = 5 * time.Second
)

type txAdapter struct{ tx pgx.Tx }

func (t txAdapter) Exec(ctx context.Context, query string, args ...any) (int64, error) {
	tag, err := t.tx.Exec(ctx, query, args...)
	return tag.RowsAffected(), err
}

func (t txAdapter) QueryRow(ctx context.Context, query string, args ...any) checkback.Row {
	return t.tx.QueryRow(ctx, query, args...)
}

func (t txAdapter) Abort(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), abortTimeout)
	defer cancel()
	_, err := t.tx.Exec(ctx, abortStatements)
	var raised *pgconn.PgError
	isAborted := errors.As(err, &raised) && raised.Code == raiseException
	// The connection of a closed transaction may already serve another one.
	if !isAborted && !errors.Is(err, pgx.ErrTxClosed) {
		_ = t.tx.Conn().Close(ctx)
	}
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
