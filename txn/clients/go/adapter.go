// What an inbox needs from a database library, and how database/sql provides it.

package checkback

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"time"
)

// Row is one row of the result of a query.
type Row interface {
	Scan(destinations ...any) error
}

// TxAdapter is an open transaction of a database library. Only packages such as checkbackpgx implement it.
// It should also have the method Rollback(context.Context) error. Without that, a consumer cannot tell a handler's error
// from a lost connection, and calls the handler a second time.
type TxAdapter interface {
	// Exec runs a statement and returns the number of rows that it changed.
	Exec(ctx context.Context, query string, args ...any) (int64, error)
	// Query calls each for every row, and stops at its first error.
	Query(ctx context.Context, query string, args []any, each func(Row) error) error
}

// TxOptions describes a transaction of an inbox.
type TxOptions struct {
	Isolation sql.IsolationLevel
	// AfterBegin and BeforeCommit are the first and the last statement of the transaction, and may share a request with
	// BEGIN and COMMIT. A handler's own commit must not run BeforeCommit. Only PostgreSQL has them.
	AfterBegin, BeforeCommit string
	// AfterEnd is a statement that must run on the connection after the transaction. Only MySQL has one.
	AfterEnd string
}

// DBAdapter is a connection pool of a database library whose transactions have the type T.
type DBAdapter[T any] interface {
	// InTransaction runs body in a new transaction, and commits unless body fails or panics.
	InTransaction(ctx context.Context, options TxOptions, body func(T, TxAdapter) error) error
	// DiscardIdle closes the pool's idle connections.
	DiscardIdle()
}

type sqlTx struct{ tx *sql.Tx }

func (t sqlTx) Exec(ctx context.Context, query string, args ...any) (int64, error) {
	result, err := t.tx.ExecContext(ctx, query, args...)
	if err != nil {
		return 0, err
	}
	return result.RowsAffected()
}

func (t sqlTx) Query(ctx context.Context, query string, args []any, each func(Row) error) error {
	rows, err := t.tx.QueryContext(ctx, query, args...)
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

func (t sqlTx) Rollback(context.Context) error { return t.tx.Rollback() }

// NewSQLAdapter adapts a library on top of database/sql, such as GORM. wrap converts a transaction to the library's type.
func NewSQLAdapter[T any](db *sql.DB, wrap func(context.Context, *sql.Tx) T) DBAdapter[T] {
	return sqlDB[T]{db, wrap}
}

type sqlDB[T any] struct {
	db   *sql.DB
	wrap func(context.Context, *sql.Tx) T
}

func (d sqlDB[T]) InTransaction(ctx context.Context, options TxOptions, body func(T, TxAdapter) error) error {
	if options.AfterEnd == "" {
		return d.transact(ctx, d.db.BeginTx, options, body)
	}
	conn, err := d.db.Conn(ctx)
	if err != nil {
		return err
	}
	// A handler that never returns must not keep its place in the pool.
	stop := context.AfterFunc(ctx, func() {
		// Conn.Raw can panic if the rollback of database/sql closes the connection at the same moment.
		defer recoverAs(new(error))
		discard(conn)
	})
	defer func() {
		if !stop() {
			return
		}
		// After a cancellation, the rollback may still be pending, and turning autocommit on would commit.
		for _, statement := range []string{"SET autocommit = @checkback_autocommit", options.AfterEnd} {
			if ctx.Err() != nil {
				discard(conn)
			} else if _, err := conn.ExecContext(ctx, statement); err != nil {
				discard(conn)
			}
		}
		_ = conn.Close()
	}()
	// A deadlock ends MySQL's transaction. With autocommit on, each later statement of body would commit at once.
	if _, err := conn.ExecContext(ctx, "SET @checkback_autocommit = @@autocommit, autocommit = 0"); err != nil {
		return err
	}
	return d.transact(ctx, conn.BeginTx, options, body)
}

type beginFunc func(context.Context, *sql.TxOptions) (*sql.Tx, error)

func (d sqlDB[T]) transact(ctx context.Context, begin beginFunc, options TxOptions, body func(T, TxAdapter) error) error {
	tx, err := begin(ctx, &sql.TxOptions{Isolation: options.Isolation})
	if err != nil {
		return err
	}
	defer tx.Rollback()
	if err := execUnlessEmpty(ctx, tx, options.AfterBegin); err != nil {
		return err
	}
	if err := body(d.wrap(ctx, tx), sqlTx{tx}); err != nil {
		return err
	}
	if err := execUnlessEmpty(ctx, tx, options.BeforeCommit); err != nil {
		return err
	}
	return tx.Commit()
}

func execUnlessEmpty(ctx context.Context, tx *sql.Tx, statement string) (err error) {
	if statement != "" {
		_, err = tx.ExecContext(ctx, statement)
	}
	return err
}

// discard closes conn instead of returning it to the pool.
func discard(conn *sql.Conn) { _ = conn.Raw(func(any) error { return driver.ErrBadConn }) }

// idlePingTimeout limits a driver's ping of an idle connection. The pool itself discards one that does not respond.
const idlePingTimeout = 50 * time.Millisecond

// DiscardIdle takes and closes the idle connections one by one. SetMaxIdleConns(0) would be simpler, but database/sql
// has no getter for restoring the old limit. It stops after a second, because a failed delivery is waiting for it.
func (d sqlDB[T]) DiscardIdle() {
	start := time.Now()
	for left := d.db.Stats().Idle; left > 0 && time.Since(start) < time.Second; left = min(left-1, d.db.Stats().Idle) {
		ctx, cancel := context.WithTimeout(context.Background(), idlePingTimeout)
		if conn, err := d.db.Conn(ctx); err == nil {
			discard(conn)
		}
		cancel()
	}
}
