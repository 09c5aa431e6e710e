// Guards against two commits: one by an inbox handler, and one by a statement whose hook has published a message although
// the statement wrote no row.

package checkbackgorm

import (
	"database/sql"
	"errors"
	"reflect"
	"runtime"
	"slices"
	"strings"

	"checkback.example/checkback"
	"gorm.io/gorm"
	"gorm.io/gorm/clause"
)

// ErrNoRowChanged means that a hook has published, its statement found no row to write, and the message could not be
// left out. The statement and the message are rolled back. Inside db.Transaction the caller decides instead.
var ErrNoRowChanged = errors.New("a hook has published, but its statement changes no row: " +
	"run the statement in db.Transaction, and look at its RowsAffected")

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

// guardHook does nothing unless tx belongs to the hook of a statement that commits by itself. It returns true if the
// message must be left out, because the statement has changed nothing.
func guardHook(tx *gorm.DB, sqlTx *sql.Tx) (skip bool, err error) {
	statement := tx.Statement
	if !commitsByItself(statement) {
		return false, nil
	}
	method := runningMethod()
	isSave := method == "Save" && slices.Equal(statement.Selects, []string{"*"})
	if _, isOriginal := tx.InstanceGet(startedTransaction); !isOriginal {
		// The hook passed a copy of the statement, for example from tx.WithContext. A copy cannot read RowsAffected or
		// intercept the commit, so Save's missing row is inserted now. GORM later repeats that upsert.
		if isSave {
			if err = requireSavedRow(statement); errors.Is(err, ErrNoRowChanged) && hasUpdated(statement) {
				err = upsert(statement)
			}
		}
		return false, err
	}
	// The message is never left out for Save or an unknown method, which may insert the row after an empty UPDATE.
	if method != "Save" && method != "" && !mayWriteAssociations(statement) {
		if err := requireChange(statement); errors.Is(err, ErrNoRowChanged) {
			return true, nil
		} else if err != nil {
			return false, err
		}
	}
	// A hook such as BeforeSave runs before the result is known.
	guardCommit(statement, sqlTx, func() error {
		if isSave && hasUpdated(statement) && statement.DB.RowsAffected == 0 {
			return finishSave(statement)
		}
		return requireChange(statement)
	})
	return false, nil
}

// runningMethod returns the method of gorm.DB whose hook is running, or "". Only the stack tells Save from
// Select("*").Updates, which must not insert.
func runningMethod() string {
	var callers [64]uintptr
	frames := runtime.CallersFrames(callers[:runtime.Callers(0, callers[:])])
	for frame, more := frames.Next(); more; frame, more = frames.Next() {
		if frame.Function == "gorm.io/gorm.(*processor).Execute" {
			caller, _ := frames.Next()
			_, method, _ := strings.Cut(caller.Function, "gorm.io/gorm.(*DB).")
			return method
		}
	}
	return ""
}

func hasUpdated(statement *gorm.Statement) bool {
	_, ok := statement.Clauses["UPDATE"]
	return ok
}

// finishSave upserts the row in the message's transaction after Save's UPDATE has changed nothing. GORM itself would commit
// the message first, and then upsert in a second transaction, which may fail. Unlike plain GORM, this also inserts a
// missing row for Select("*").Save: Save adds the same "*" itself, so a hook cannot tell the two apart.
func finishSave(statement *gorm.Statement) error {
	err := requireSavedRow(statement)
	if errors.Is(err, ErrNoRowChanged) {
		return upsert(statement)
	}
	// The row exists. Select("*").Where(...).Save must not overwrite it if the conditions exclude it.
	if where, ok := statement.Clauses["WHERE"].Expression.(clause.Where); ok && err == nil {
		err = requireRow(statement, where)
	}
	if err != nil {
		return err
	}
	return upsert(statement)
}

func upsert(statement *gorm.Statement) error {
	insert := statement.DB.Session(&gorm.Session{SkipHooks: true}).Clauses(clause.OnConflict{UpdateAll: true})
	insert.Statement.SQL.Reset()
	insert.Statement.Vars = nil
	result := insert.Create(statement.Dest)
	// Save omits its own upsert if the UPDATE reports a row.
	statement.DB.RowsAffected = result.RowsAffected
	return result.Error
}

// requireSavedRow returns [ErrNoRowChanged] if the model has a primary key, and no row has that key.
func requireSavedRow(statement *gorm.Statement) error {
	if statement.Schema == nil || len(statement.Schema.PrimaryFields) == 0 || statement.ReflectValue.Kind() != reflect.Struct {
		return nil
	}
	var primaryKey clause.Where
	for _, field := range statement.Schema.PrimaryFields {
		value, isZero := field.ValueOf(statement.Context, statement.ReflectValue)
		if isZero {
			return nil
		}
		primaryKey.Exprs = append(primaryKey.Exprs, clause.Eq{Column: field.DBName, Value: value})
	}
	return requireRow(statement, primaryKey)
}

// mayWriteAssociations reports whether the statement may write associated rows, which RowsAffected does not count.
func mayWriteAssociations(statement *gorm.Statement) bool {
	if statement.Schema == nil {
		return false
	}
	all := &statement.Schema.Relationships
	for _, relation := range slices.Concat(all.BelongsTo, all.HasOne, all.HasMany, all.Many2Many) {
		if len(statement.Selects) > 0 || statement.ReflectValue.Type() != statement.Schema.ModelType {
			return true
		}
		if _, isZero := relation.Field.ValueOf(statement.Context, statement.ReflectValue); !isZero {
			return true
		}
	}
	return false
}

// commitsByItself reports whether GORM began a transaction just for this statement, or for the one it was copied from.
func commitsByItself(statement *gorm.Statement) bool {
	for key := range statement.Settings.Range {
		// The key begins with the address of the original statement.
		if name, _ := key.(string); strings.HasSuffix(name, startedTransaction) {
			return true
		}
	}
	return false
}

func requireChange(statement *gorm.Statement) error {
	// A statement without SQL has not run yet, or only saves associations.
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
