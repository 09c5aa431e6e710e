// Commits that must not happen: that of a handler, and that of a statement that has a message but no row.

package checkbackgorm

import (
	"database/sql"
	"errors"
	"reflect"
	"slices"
	"strings"

	"checkback.example/checkback"
	"gorm.io/gorm"
	"gorm.io/gorm/clause"
)

// ErrNoRowChanged means that a hook has published, but its statement found no row to write. The statement and the
// message are rolled back. Save of a new row with a key is such a case: GORM commits an empty UPDATE with the hooks, and
// then inserts in another transaction. Inside db.Transaction this error does not occur, because the caller decides.
var ErrNoRowChanged = errors.New("a hook has published, but its statement changes no row: " +
	"use Create for a new row, or run the statement in db.Transaction")

var errHandlerCommit = errors.New("checkback: a handler must not commit: return nil instead")

// startedTransaction is GORM's setting of a statement that has begun its own transaction.
const startedTransaction = "gorm:started_transaction"

// guardedTx rolls back instead of committing if check fails.
type guardedTx struct {
	*sql.Tx
	check func() error
}

func (t *guardedTx) Commit() error {
	if err := t.check(); err != nil {
		_ = t.Rollback()
		return err
	}
	return t.Tx.Commit()
}

// GetDBConn keeps [gorm.DB.DB] working.
func (t *guardedTx) GetDBConn() (*sql.DB, error) {
	return (&gorm.DB{Config: &gorm.Config{ConnPool: t.Tx}}).DB()
}

func guardCommit(statement *gorm.Statement, tx *sql.Tx, check func() error) {
	guarded := &guardedTx{tx, check}
	// GORM's savepoints need its own wrapper on the outside.
	if prepared, ok := statement.ConnPool.(*gorm.PreparedStmtTX); ok {
		prepared.Tx = guarded
	} else {
		statement.ConnPool = guarded
	}
}

// guardHook does nothing unless tx belongs to the hook of a statement that commits by itself. A failure rolls back.
func guardHook(tx *gorm.DB, sqlTx *sql.Tx) error {
	statement := tx.Statement
	if _, ok := tx.InstanceGet(startedTransaction); ok {
		// A hook such as BeforeSave runs before the result is known.
		guardCommit(statement, sqlTx, func() error { return requireChange(statement) })
		return nil
	}
	if !isCopyOfSave(statement) {
		return nil
	}
	// A copy leads to neither the result nor the commit, so only a query tells whether the row is new.
	var primaryKey clause.Where
	for _, field := range statement.Schema.PrimaryFields {
		value, isZero := field.ValueOf(statement.Context, statement.ReflectValue)
		if isZero {
			return nil
		}
		primaryKey.Exprs = append(primaryKey.Exprs, clause.Eq{Column: field.DBName, Value: value})
	}
	if err := requireRow(statement, primaryKey); err != nil {
		return errors.Join(err, sqlTx.Rollback())
	}
	return nil
}

// isCopyOfSave recognises the result of tx.WithContext in a hook of Save's UPDATE.
func isCopyOfSave(statement *gorm.Statement) bool {
	isOneRow := statement.Schema != nil && len(statement.Schema.PrimaryFields) > 0 && statement.ReflectValue.Kind() == reflect.Struct
	if !isOneRow || !slices.Equal(statement.Selects, []string{"*"}) {
		return false
	}
	for key := range statement.Settings.Range {
		// The key begins with the address of the original statement.
		if name, _ := key.(string); strings.HasSuffix(name, startedTransaction) {
			return true
		}
	}
	return false
}

func requireChange(statement *gorm.Statement) error {
	// A statement without SQL only saves associations.
	if statement.DB.RowsAffected > 0 || statement.SQL.Len() == 0 {
		return nil
	}
	if _, isInsert := statement.Clauses["INSERT"]; isInsert && !skipsConflicts(statement) {
		return nil
	}
	// MySQL does not count a row that already had the new values.
	where, hasWhere := statement.Clauses["WHERE"].Expression.(clause.Where)
	if hasWhere && statement.Dialector.Name() == string(checkback.MySQL) {
		return requireRow(statement, where)
	}
	return ErrNoRowChanged
}

func skipsConflicts(statement *gorm.Statement) bool {
	conflict, _ := statement.Clauses["ON CONFLICT"].Expression.(clause.OnConflict)
	// GORM's driver for MySQL replaces DoNothing with an assignment of the key to itself.
	return conflict.DoNothing || (len(conflict.DoUpdates) == 1 && conflict.DoUpdates[0].Value == any(conflict.DoUpdates[0].Column))
}

func requireRow(statement *gorm.Statement, where clause.Where) error {
	query := statement.DB.Session(&gorm.Session{NewDB: true, SkipHooks: true}).Model(statement.Model).Unscoped()
	query.Statement.Table = statement.Table
	query.Statement.TableExpr = statement.TableExpr
	// The lock makes MySQL read the present row, not that of its snapshot.
	if statement.Dialector.Name() == string(checkback.MySQL) {
		query = query.Clauses(clause.Locking{Strength: clause.LockingStrengthUpdate})
	}
	var rows int64
	if err := query.Clauses(where).Count(&rows).Error; err != nil || rows > 0 {
		return err
	}
	return ErrNoRowChanged
}
