// The two variants: database/sql and pgx.

package main

import (
	"context"
	"database/sql"
	"errors"
	"fmt"

	"checkback.example/checkback"
	"checkback.example/checkback/checkbackpgx"
	"checkback.example/checkback/example/databaseurl"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

// poolSize leaves a connection for every case that is stopped at the same time.
const poolSize = 32

type database interface {
	// withURL opens another database with the same publisher.
	withURL(ctx context.Context, url string) (database, error)
	begin(ctx context.Context) (transaction, error)
	publishWithoutTransaction(ctx context.Context, message checkback.Message) error
	consume(ctx context.Context, group string) error
}

type transaction interface {
	insertOrder(ctx context.Context, key string) error
	publish(ctx context.Context, message checkback.Message) error
	// withUndoneSavepoint runs body after a savepoint, and then rolls back to the savepoint.
	withUndoneSavepoint(ctx context.Context, body func(transaction) error) error
	commit(ctx context.Context) error
	rollback(ctx context.Context) error
}

func open(ctx context.Context) (database, error) {
	switch *variant {
	case "sql":
		db, dialect, err := databaseurl.Open(*databaseURL)
		if err != nil {
			return nil, err
		}
		db.SetMaxOpenConns(poolSize)
		publisher, err := newPublisher(ctx, dialect)
		return sqlDatabase{db, dialect, publisher}, err
	case "pgx":
		config, err := pgxpool.ParseConfig(*databaseURL)
		if err != nil {
			return nil, err
		}
		config.MaxConns = poolSize
		pool, err := pgxpool.NewWithConfig(ctx, config)
		if err != nil {
			return nil, err
		}
		publisher, err := newPublisher(ctx, checkback.PostgreSQL)
		return pgxDatabase{pool, publisher}, err
	}
	return nil, fmt.Errorf("unknown variant %q", *variant)
}

type sqlDatabase struct {
	db        *sql.DB
	dialect   checkback.Dialect
	publisher *checkback.Publisher
}

func (d sqlDatabase) insert(ctx context.Context, tx *sql.Tx, table, key string) error {
	placeholder := "?"
	if d.dialect == checkback.PostgreSQL {
		placeholder = "$1"
	}
	_, err := tx.ExecContext(ctx, "INSERT INTO "+table+" (order_key) VALUES ("+placeholder+")", key)
	return err
}

func (d sqlDatabase) withURL(_ context.Context, url string) (database, error) {
	db, dialect, err := databaseurl.Open(url)
	return sqlDatabase{db, dialect, d.publisher}, err
}

func (d sqlDatabase) begin(ctx context.Context) (transaction, error) {
	tx, err := d.db.BeginTx(ctx, nil)
	return sqlTransaction{d, tx}, err
}

func (d sqlDatabase) publishWithoutTransaction(ctx context.Context, message checkback.Message) error {
	return d.publisher.Publish(ctx, nil, message)
}

func (d sqlDatabase) consume(ctx context.Context, group string) error {
	inbox := checkback.NewInbox(d.db, d.dialect, checkback.InboxConfig{Group: group})
	return startConsumer(ctx, inbox, func(ctx context.Context, tx *sql.Tx, delivery checkback.Delivery) error {
		return d.insert(ctx, tx, "effects", string(delivery.Body))
	})
}

type sqlTransaction struct {
	database sqlDatabase
	tx       *sql.Tx
}

func (t sqlTransaction) insertOrder(ctx context.Context, key string) error {
	return t.database.insert(ctx, t.tx, "orders", key)
}

func (t sqlTransaction) publish(ctx context.Context, message checkback.Message) error {
	return t.database.publisher.Publish(ctx, t.tx, message)
}

func (t sqlTransaction) withUndoneSavepoint(ctx context.Context, body func(transaction) error) error {
	if _, err := t.tx.ExecContext(ctx, "SAVEPOINT nested"); err != nil {
		return err
	}
	bodyErr := body(t)
	_, err := t.tx.ExecContext(ctx, "ROLLBACK TO SAVEPOINT nested")
	return errors.Join(bodyErr, err)
}

func (t sqlTransaction) commit(context.Context) error   { return t.tx.Commit() }
func (t sqlTransaction) rollback(context.Context) error { return t.tx.Rollback() }

type pgxDatabase struct {
	pool      *pgxpool.Pool
	publisher *checkback.Publisher
}

func (d pgxDatabase) withURL(ctx context.Context, url string) (database, error) {
	pool, err := pgxpool.New(ctx, url)
	return pgxDatabase{pool, d.publisher}, err
}

func (d pgxDatabase) begin(ctx context.Context) (transaction, error) {
	tx, err := d.pool.Begin(ctx)
	return pgxTransaction{d.publisher, tx}, err
}

func (d pgxDatabase) publishWithoutTransaction(ctx context.Context, message checkback.Message) error {
	return checkbackpgx.Publish(ctx, d.publisher, nil, message)
}

func (d pgxDatabase) consume(ctx context.Context, group string) error {
	inbox := checkbackpgx.NewInbox(d.pool, checkback.InboxConfig{Group: group})
	return startConsumer(ctx, inbox, func(ctx context.Context, tx pgx.Tx, delivery checkback.Delivery) error {
		_, err := tx.Exec(ctx, "INSERT INTO effects (order_key) VALUES ($1)", string(delivery.Body))
		return err
	})
}

type pgxTransaction struct {
	publisher *checkback.Publisher
	tx        pgx.Tx
}

func (t pgxTransaction) insertOrder(ctx context.Context, key string) error {
	_, err := t.tx.Exec(ctx, "INSERT INTO orders (order_key) VALUES ($1)", key)
	return err
}

func (t pgxTransaction) publish(ctx context.Context, message checkback.Message) error {
	return checkbackpgx.Publish(ctx, t.publisher, t.tx, message)
}

func (t pgxTransaction) withUndoneSavepoint(ctx context.Context, body func(transaction) error) error {
	nested, err := t.tx.Begin(ctx)
	if err != nil {
		return err
	}
	return errors.Join(body(pgxTransaction{t.publisher, nested}), nested.Rollback(ctx))
}

func (t pgxTransaction) commit(ctx context.Context) error   { return t.tx.Commit(ctx) }
func (t pgxTransaction) rollback(ctx context.Context) error { return t.tx.Rollback(ctx) }
