// Package checkbackgorm lets package checkback publish and consume in the transactions of GORM.
package checkbackgorm

import (
	"context"
	"database/sql"
	"errors"
	"fmt"

	"checkback.example/checkback"
	"gorm.io/gorm"
)

// Publish is [checkback.Publisher.Publish] for a transaction of GORM, and uses its context. tx comes from Transaction or
// Begin, or is the argument of a hook. Otherwise Publish returns [checkback.ErrNoTransaction].
func Publish(publisher *checkback.Publisher, tx *gorm.DB, message checkback.Message) error {
	// GORM runs no statement in these two cases.
	if tx != nil && (tx.Error != nil || tx.DryRun) {
		return tx.Error
	}
	if tx == nil || !isTransaction(tx.Statement.ConnPool) {
		return fmt.Errorf("checkback: publish to %q: %w, such as the tx of db.Transaction, or that of a hook without SkipDefaultTransaction",
			message.Topic, checkback.ErrNoTransaction)
	}
	return publisher.Publish(tx.Statement.Context, tx.Statement.ConnPool, message)
}

func isTransaction(connection gorm.ConnPool) bool {
	_, canCommit := connection.(gorm.TxCommitter)
	return canCommit
}

// NewInbox returns an inbox whose handlers get a transaction of db. It does not connect yet. It fails unless db is a
// connection pool of GORM's driver for PostgreSQL, MySQL or SQLite.
func NewInbox(db *gorm.DB, config checkback.InboxConfig) (*checkback.Inbox[*gorm.DB], error) {
	pool, isPool := unwrap(db.Statement.ConnPool).(*sql.DB)
	dialect := checkback.Dialect(db.Dialector.Name())
	switch {
	case !isPool:
		return nil, fmt.Errorf("checkback: an inbox needs a *sql.DB, but db has a %T: pass the result of gorm.Open", db.Statement.ConnPool)
	case dialect != checkback.PostgreSQL && dialect != checkback.MySQL && dialect != checkback.SQLite:
		return nil, fmt.Errorf("checkback: an inbox needs GORM's driver postgres, mysql or sqlite, but db has %s", dialect)
	case db.DryRun:
		return nil, errors.New("checkback: an inbox must write rows: pass a session without DryRun")
	}
	adapter := checkback.NewSQLAdapter(pool, func(ctx context.Context, sqlTx *sql.Tx) *gorm.DB {
		var connection gorm.Tx = sqlTx
		// On PostgreSQL the inbox makes the server reject the commit.
		if dialect != checkback.PostgreSQL {
			connection = &handlerTx{sqlTx, pool}
		}
		// A session with a context has its own Statement, so db is not changed.
		tx := db.Session(&gorm.Session{NewDB: true, Context: ctx})
		tx.Statement.ConnPool = connection
		// With dbresolver, each source has its own cache of statements.
		if prepared, ok := db.Statement.ConnPool.(*gorm.PreparedStmtDB); ok {
			tx.Statement.ConnPool = &gorm.PreparedStmtTX{Tx: connection, PreparedStmtDB: prepared}
		}
		return tx
	})
	return checkback.NewInboxWith(adapter, dialect, config), nil
}

// unwrap removes the wrappers of PrepareStmt.
func unwrap(connection gorm.ConnPool) gorm.ConnPool {
	if prepared, ok := connection.(*gorm.PreparedStmtDB); ok {
		return unwrap(prepared.ConnPool)
	}
	return connection
}

// handlerTx rolls back if a handler commits.
type handlerTx struct {
	*sql.Tx
	pool *sql.DB
}

func (t *handlerTx) Commit() error {
	_ = t.Rollback()
	return errors.New("checkback: a handler must not commit: return nil instead")
}

// GetDBConn keeps [gorm.DB.DB] working.
func (t *handlerTx) GetDBConn() (*sql.DB, error) { return t.pool, nil }
