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

var errDryRun = errors.New("a DryRun session writes no rows: use a session without DryRun")

// Publish makes message a part of tx: consumers get it if and only if the outermost transaction commits with it. tx comes
// from Transaction or Begin, or is the argument of a hook. Publish uses its context.
//
// If Publish fails, it has rolled the outermost transaction back, also if tx is nested. It returns
// [checkback.ErrNoTransaction] if tx is no transaction.
//
// If the statement of a hook commits by itself and changes no row, the message is left out, or the statement fails with
// [ErrNoRowChanged].
func Publish(publisher *checkback.Publisher, tx *gorm.DB, message checkback.Message) error {
	sqlTx, err := unwrapOrRollBack(tx)
	if err != nil {
		return fmt.Errorf("checkback: publish to %q: %w", message.Topic, err)
	}
	if skip, err := guardHook(tx, sqlTx); err != nil {
		return fmt.Errorf("checkback: publish to %q: %w", message.Topic, errors.Join(err, sqlTx.Rollback()))
	} else if skip {
		return nil
	}
	return publisher.Publish(tx.Statement.Context, sqlTx, message)
}

func unwrapOrRollBack(tx *gorm.DB) (*sql.Tx, error) {
	if tx == nil {
		return nil, checkback.ErrNoTransaction
	}
	connection := unwrap(tx.Statement.ConnPool)
	committer, isTransaction := connection.(gorm.TxCommitter)
	sqlTx, isKnown := connection.(*sql.Tx)
	var err error
	switch {
	case !isTransaction:
		return nil, fmt.Errorf("%w, such as the tx of db.Transaction, or that of a hook without SkipDefaultTransaction", checkback.ErrNoTransaction)
	case isKnown && sqlTx == nil:
		// Begin has failed.
		return nil, errors.Join(checkback.ErrNoTransaction, tx.Error)
	case !isKnown:
		err = fmt.Errorf("the wrapper %T may run statements outside its transaction: pass its *sql.Tx to Publisher.Publish", connection)
	case tx.DryRun:
		err = errDryRun
	case tx.Error != nil:
		err = fmt.Errorf("tx carries an earlier error: %w", tx.Error)
	default:
		return sqlTx, nil
	}
	return nil, errors.Join(err, committer.Rollback())
}

// unwrap removes our wrapper and those of PrepareStmt, whose QueryRowContext loses the error of a failed preparation.
func unwrap(connection gorm.ConnPool) gorm.ConnPool {
	switch wrapper := connection.(type) {
	case *guardedTx:
		return wrapper.Tx
	case *gorm.PreparedStmtTX:
		return unwrap(wrapper.Tx)
	case *gorm.PreparedStmtDB:
		return unwrap(wrapper.ConnPool)
	}
	return connection
}

// NewInbox returns an inbox whose handlers get a transaction of db. It does not connect yet. It fails unless db is a
// connection pool of GORM's driver for PostgreSQL or MySQL.
func NewInbox(db *gorm.DB, config checkback.InboxConfig) (*checkback.Inbox[*gorm.DB], error) {
	pool, isPool := unwrap(db.Statement.ConnPool).(*sql.DB)
	dialect := checkback.Dialect(db.Dialector.Name())
	switch {
	case !isPool:
		return nil, fmt.Errorf("checkback: an inbox needs a *sql.DB, but db has a %T: pass the result of gorm.Open", db.Statement.ConnPool)
	case dialect != checkback.PostgreSQL && dialect != checkback.MySQL:
		return nil, fmt.Errorf("checkback: an inbox needs GORM's driver postgres or mysql, but db has %s", dialect)
	case db.DryRun:
		return nil, fmt.Errorf("checkback: create the inbox: %w", errDryRun)
	}
	adapter := checkback.NewSQLAdapter(pool, dialect, func(ctx context.Context, sqlTx *sql.Tx) *gorm.DB {
		// A session with a context has its own Statement, so db is not changed.
		tx := db.Session(&gorm.Session{NewDB: true, Context: ctx})
		tx.Statement.ConnPool = sqlTx
		// With dbresolver, each source has its own cache of statements.
		if prepared, ok := db.Statement.ConnPool.(*gorm.PreparedStmtDB); ok {
			tx.Statement.ConnPool = &gorm.PreparedStmtTX{Tx: sqlTx, PreparedStmtDB: prepared}
		}
		// On PostgreSQL the inbox makes the server reject the commit.
		if dialect == checkback.MySQL {
			guardCommit(tx.Statement, sqlTx, func() error { return errHandlerCommit })
		}
		return tx
	})
	return checkback.NewInboxWith(adapter, dialect, config), nil
}
