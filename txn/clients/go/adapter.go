// What an inbox needs from a database library, and how database/sql provides it.

package checkback

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"time"
)

// Row is the result of a query for one row. Without a row, Scan returns an error that matches [sql.ErrNoRows].
type Row interface {
	Scan(destinations ...any) error
}

// TxAdapter is an open transaction of a database library. Only packages such as checkbackpgx implement it.
type TxAdapter interface {
	// Exec runs a statement and returns the number of rows that it changed.
	Exec(ctx context.Context, query string, args ...any) (int64, error)
	QueryRow(ctx context.Context, query string, args ...any) Row
}

// DBAdapter is a connection pool of a database library whose transactions have the type T.
type DBAdapter[T any] interface {
	// Transact runs body in a new transaction, and commits unless body fails or panics. On MySQL it must discard the
	// connection after a failure, because the inbox may kill its session.
	Transact(ctx context.Context, isolation sql.IsolationLevel, body func(T, TxAdapter) error) error
	// DiscardIdle closes the pool's idle connections.
	DiscardIdle()
	QueryRow(ctx context.Context, query string, args ...any) Row
}

type sqlTx struct{ tx *sql.Tx }

func (t sqlTx) Exec(ctx context.Context, query string, args ...any) (int64, error) {
	result, err := t.tx.ExecContext(ctx, query, args...)
	if err != nil {
		return 0, err
	}
	return result.RowsAffected()
}

func (t sqlTx) QueryRow(ctx context.Context, query string, args ...any) Row {
	return t.tx.QueryRowContext(ctx, query, args...)
}

// NewSQLAdapter adapts a library on top of database/sql, such as GORM. wrap converts a transaction to the library's type.
func NewSQLAdapter[T any](db *sql.DB, dialect Dialect, wrap func(context.Context, *sql.Tx) T) DBAdapter[T] {
	return sqlDB[T]{db, dialect, wrap}
}

type sqlDB[T any] struct {
	db      *sql.DB
	dialect Dialect
	wrap    func(context.Context, *sql.Tx) T
}

func (d sqlDB[T]) Transact(ctx context.Context, isolation sql.IsolationLevel, body func(T, TxAdapter) error) error {
	if d.dialect != MySQL {
		return d.transact(ctx, d.db.BeginTx, isolation, body)
	}
	// A deadlock ends MySQL's transaction. With autocommit on, each later statement of body would commit at once.
	return withoutAutocommit(ctx, d.db, func(conn *sql.Conn) error { return d.transact(ctx, conn.BeginTx, isolation, body) })
}

type beginFunc func(context.Context, *sql.TxOptions) (*sql.Tx, error)

func (d sqlDB[T]) transact(ctx context.Context, begin beginFunc, isolation sql.IsolationLevel, body func(T, TxAdapter) error) error {
	tx, err := begin(ctx, &sql.TxOptions{Isolation: isolation})
	if err != nil {
		return err
	}
	defer tx.Rollback()
	if err := body(d.wrap(ctx, tx), sqlTx{tx}); err != nil {
		return err
	}
	return tx.Commit()
}

// withoutAutocommit runs body on a MySQL connection with autocommit off. After a failure it discards the connection:
// the rollback may still be pending, and turning autocommit on would commit.
func withoutAutocommit(ctx context.Context, db *sql.DB, body func(*sql.Conn) error) error {
	conn, err := db.Conn(ctx)
	if err != nil {
		return err
	}
	isReusable := false
	defer func() {
		if !isReusable {
			discard(conn)
		}
		_ = conn.Close()
	}()
	var original string
	if err := conn.QueryRowContext(ctx, "SELECT IF(@@autocommit, 'ON', 'OFF')").Scan(&original); err != nil {
		return err
	}
	if _, err := conn.ExecContext(ctx, "SET autocommit = OFF"); err != nil {
		return err
	}
	if err := body(conn); err != nil {
		return err
	}
	_, err = conn.ExecContext(ctx, "SET autocommit = "+original)
	isReusable = err == nil
	return nil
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

func (d sqlDB[T]) QueryRow(ctx context.Context, query string, args ...any) Row {
	return d.db.QueryRowContext(ctx, query, args...)
}
