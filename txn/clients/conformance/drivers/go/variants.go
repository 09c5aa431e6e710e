// What the commands need from a variant, and the variants for database/sql and pgx.

package main

import (
	"cmp"
	"context"
	"database/sql"
	"fmt"
	"net/url"
	"os"
	"strings"
	"sync"

	"checkback.example/checkback"
	"checkback.example/checkback/checkbackpgx"
	"checkback.example/checkback/example/databaseurl"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	_ "github.com/mattn/go-sqlite3"
	"github.com/uptrace/bun/driver/pgdriver"
)

// poolSize leaves a connection for every case that is stopped at the same time.
const poolSize = 32

type transactor interface {
	// transact runs body in a new or nested transaction, and commits unless body fails.
	transact(ctx context.Context, body func(transaction) error) error
}

type pool interface {
	transactor
	publishWithoutTransaction(c command) error
	consume(c command) error
}

type transaction interface {
	transactor
	insert(ctx context.Context, table, key string) error
	exec(ctx context.Context, statement string) error
	publish(ctx context.Context, publisher *checkback.Publisher, message checkback.Message) error
	queryInt(ctx context.Context, query string) (int, error)
	commit(ctx context.Context) error
	rollback(ctx context.Context) error
}

type database struct {
	pool
	// sqlDB serves goose, ent, go-zero and checkbacktest in every variant.
	sqlDB   *sql.DB
	dialect checkback.Dialect
}

// namedDatabases has a function for each name, which opens that database once.
var namedDatabases sync.Map

// openNamed returns another database on the server of --database.
func openNamed(name string) (database, error) {
	once, _ := namedDatabases.LoadOrStore(name, sync.OnceValues(func() (database, error) {
		other, err := url.Parse(*databaseURL)
		if err != nil {
			return database{}, err
		}
		other.Path = "/" + name
		return open(other.String())
	}))
	return once.(func() (database, error))()
}

func open(url string) (db database, err error) {
	if os.Getenv("DRIVER_NO_PREPARE") == "1" {
		address, query, _ := strings.Cut(url, "?")
		url = address + "?default_query_exec_mode=simple_protocol&" + query
	}
	if path, isSQLite := strings.CutPrefix(url, "sqlite:///"); isSQLite {
		db.dialect = checkback.SQLite
		db.sqlDB, err = sql.Open("sqlite3", path+"?_txlock=immediate&_sync=FULL")
	} else {
		db.sqlDB, db.dialect, err = databaseurl.Open(url)
	}
	if err != nil {
		return db, err
	}
	if *variant == "bun" {
		db.sqlDB = sql.OpenDB(pgdriver.NewConnector(pgdriver.WithDSN(url), pgdriver.WithInsecure(true)))
	}
	db.sqlDB.SetMaxOpenConns(poolSize)
	switch *variant {
	case "sql", "bun":
		db.pool = sqlPool{db.sqlDB, db.dialect}
	case "pgx":
		db.pool, err = openPgx(url)
	case "gorm", "gorm-prepared":
		db.pool, err = openGorm(db.sqlDB, db.dialect)
	default:
		err = fmt.Errorf("unknown variant %q", *variant)
	}
	return db, err
}

type sqlPool struct {
	db      *sql.DB
	dialect checkback.Dialect
}

func (p sqlPool) transact(ctx context.Context, body func(transaction) error) error {
	tx, err := p.db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()
	if err := body(sqlTransaction{tx, p.dialect}); err != nil {
		return err
	}
	return tx.Commit()
}

func (p sqlPool) publishWithoutTransaction(c command) error {
	return c.publisher.Publish(c.ctx, p.db, message(c.key))
}

func (p sqlPool) consume(c command) error {
	newInbox := func(db database, config checkback.InboxConfig) (*checkback.Inbox[*sql.Tx], error) {
		return checkback.NewInbox(db.sqlDB, db.dialect, config), nil
	}
	return startConsumer(c, newInbox, func(tx *sql.Tx) transaction { return sqlTransaction{tx, p.dialect} })
}

type sqlTransaction struct {
	tx      *sql.Tx
	dialect checkback.Dialect
}

func (t sqlTransaction) transact(ctx context.Context, body func(transaction) error) error {
	if err := t.exec(ctx, "SAVEPOINT nested"); err != nil {
		return err
	}
	if err := body(t); err != nil {
		return cmp.Or(t.exec(ctx, "ROLLBACK TO SAVEPOINT nested"), err)
	}
	return t.exec(ctx, "RELEASE SAVEPOINT nested")
}

func insertKey(dialect checkback.Dialect, table string) string {
	if dialect == checkback.PostgreSQL {
		return "INSERT INTO " + table + " (order_key) VALUES ($1)"
	}
	return "INSERT INTO " + table + " (order_key) VALUES (?)"
}

func (t sqlTransaction) insert(ctx context.Context, table, key string) error {
	_, err := t.tx.ExecContext(ctx, insertKey(t.dialect, table), key)
	return err
}

func (t sqlTransaction) exec(ctx context.Context, statement string) error {
	_, err := t.tx.ExecContext(ctx, statement)
	return err
}

func (t sqlTransaction) publish(ctx context.Context, publisher *checkback.Publisher, message checkback.Message) error {
	return publisher.Publish(ctx, t.tx, message)
}

func (t sqlTransaction) queryInt(ctx context.Context, query string) (value int, err error) {
	err = t.tx.QueryRowContext(ctx, query).Scan(&value)
	return value, err
}

func (t sqlTransaction) commit(context.Context) error { return t.tx.Commit() }

func (t sqlTransaction) rollback(context.Context) error { return t.tx.Rollback() }

type pgxPool struct{ db *pgxpool.Pool }

func openPgx(url string) (pool, error) {
	config, err := pgxpool.ParseConfig(url)
	if err != nil {
		return nil, err
	}
	config.MaxConns = poolSize
	db, err := pgxpool.NewWithConfig(context.Background(), config)
	return pgxPool{db}, err
}

func (p pgxPool) transact(ctx context.Context, body func(transaction) error) error {
	return pgx.BeginFunc(ctx, p.db, func(tx pgx.Tx) error { return body(pgxTransaction{tx}) })
}

func (pgxPool) publishWithoutTransaction(c command) error {
	return checkbackpgx.Publish(c.ctx, c.publisher, nil, message(c.key))
}

func (p pgxPool) consume(c command) error {
	newInbox := func(db database, config checkback.InboxConfig) (*checkback.Inbox[pgx.Tx], error) {
		return checkbackpgx.NewInbox(db.pool.(pgxPool).db, config), nil
	}
	return startConsumer(c, newInbox, func(tx pgx.Tx) transaction { return pgxTransaction{tx} })
}

type pgxTransaction struct{ tx pgx.Tx }

func (t pgxTransaction) transact(ctx context.Context, body func(transaction) error) error {
	return pgx.BeginFunc(ctx, t.tx, func(tx pgx.Tx) error { return body(pgxTransaction{tx}) })
}

func (t pgxTransaction) insert(ctx context.Context, table, key string) error {
	_, err := t.tx.Exec(ctx, "INSERT INTO "+table+" (order_key) VALUES ($1)", key)
	return err
}

func (t pgxTransaction) exec(ctx context.Context, statement string) error {
	_, err := t.tx.Exec(ctx, statement)
	return err
}

func (t pgxTransaction) publish(ctx context.Context, publisher *checkback.Publisher, message checkback.Message) error {
	return checkbackpgx.Publish(ctx, publisher, t.tx, message)
}

func (t pgxTransaction) queryInt(ctx context.Context, query string) (value int, err error) {
	err = t.tx.QueryRow(ctx, query).Scan(&value)
	return value, err
}

func (t pgxTransaction) commit(ctx context.Context) error { return t.tx.Commit(ctx) }

func (t pgxTransaction) rollback(ctx context.Context) error { return t.tx.Rollback(ctx) }
