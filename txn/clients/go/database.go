// The inbox's algorithm in one database: check, commit and confirm, as docs/reference/sql-contract.md describes them.

package checkback

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"
)

const (
	// stepTimeout limits the inbox's own statements before a handler, and those after it.
	stepTimeout   = 10 * time.Second
	checkInterval = 10 * time.Second
	// standbyTimeout is the time in which a connected standby must catch up.
	standbyTimeout = 5 * time.Second
	// recentAge is the age below which cleanup cannot have deleted a message's inbox row, so the horizon is not queried.
	recentAge          = time.Hour
	maxConflictRetries = 20
	maxSelectedKeys    = 256
)

var (
	errStepTimeout = fmt.Errorf("no response within %s: %w", stepTimeout, context.DeadlineExceeded)
	errReadOnly    = errors.New("the server is read-only")
	errNoStandby   = errors.New("no synchronous standby has confirmed the commit: start the standby, " +
		"and on PostgreSQL grant pg_read_all_stats to this role")
	errNoSchema = errors.New("checkback_inbox is missing: " + migrationAdvice + ". If several schemas have it, " +
		"set the search_path in the connection's options or on its role")
	errEndedEarly = errors.New("the transaction has ended early (a handler must not commit, roll back or swallow an SQL error)")
	// errDuplicateInBatch splits a batch, because no portable statement says which rows an insert has skipped.
	errDuplicateInBatch = errors.New("the batch has a duplicate")
)

// unavailableError is an [ErrDatabaseUnavailable] of this inbox, and not one that a handler has returned.
type unavailableError struct {
	error
	// isRowLocked means that probably a slow handler of a duplicate locks the row. The next check shows an outage.
	isRowLocked bool
}

func (e unavailableError) Unwrap() error { return e.error }

// inDoubtError is a failure for which either the message or the database may be to blame. Only another try tells which.
type inDoubtError struct{ error }

func (e inDoubtError) Unwrap() error { return e.error }

// serverStatus is that of a primary. Its epoch is invalid if it has no synchronous standbys.
type serverStatus struct {
	epoch               sql.NullInt64
	written, replicated int64
	readAt              time.Time
}

// commitResult describes a commit that is not yet confirmed. epoch is that of the server before it.
type commitResult struct {
	isDuplicate bool
	epoch       sql.NullInt64
}

type database[T any] struct {
	pool    DBAdapter[T]
	dialect Dialect
	config  InboxConfig
	// schema is the quoted schema that all statements name, whatever a handler sets on its session. The first check finds it.
	schema atomic.Pointer[string]
	// checked is nil after a failure.
	checked        atomic.Pointer[serverStatus]
	abandonedCalls atomic.Int32
	outage         outage
}

type transaction[T any] struct {
	ctx     context.Context
	user    T
	adapter TxAdapter
	dialect Dialect
	schema  string
	// expiry cancels ctx.
	expiry        *time.Timer
	isInserting   atomic.Bool
	hasRunHandler atomic.Bool
	// isHandlerAtFault is also true while the handler runs, because it may never return.
	isHandlerAtFault atomic.Bool
}

// check fails unless a commit would be durable, on a primary, and confirmed by its standbys.
func (d *database[T]) check(ctx context.Context) (*serverStatus, error) {
	if d.dialect != SQLite && d.schema.Load() == nil {
		if err := d.transact(ctx, TxOptions{}, d.findSchema); err != nil {
			return nil, err
		}
	}
	var status serverStatus
	err := d.transact(ctx, TxOptions{}, func(tx *transaction[T]) (err error) {
		// This matches no row, but needs the table and a writable server.
		if _, err := tx.exec(sqlRetain, parameters{"row_key": []byte{}, "born_ms": 0}); err != nil {
			return err
		}
		result := ErrNotDurable
		if err := tx.query(sqlDurable, nil, func(Row) error { result = nil; return nil }); err != nil || result != nil {
			return cmp.Or(err, result)
		}
		status, err = tx.status()
		return err
	})
	if err != nil {
		return nil, err
	}
	d.checked.Store(&status)
	return &status, nil
}

// isAvailable is false during an outage, and then checks the database from time to time.
func (d *database[T]) isAvailable() bool {
	return !d.outage.lasts(func() error {
		_, err := d.check(context.Background())
		return err
	})
}

func (d *database[T]) findSchema(tx *transaction[T]) error {
	var schema string
	for _, id := range []statementID{sqlOnlySchema, sqlDefaultRole, sqlDefaultPath, sqlSchema} {
		if schema != "" {
			break
		}
		if err := tx.query(id, nil, func(row Row) error { return row.Scan(&schema) }); err != nil {
			return err
		}
	}
	if schema == "" {
		return errNoSchema
	}
	// Another worker may have been faster, and its handler may have changed this session.
	d.schema.CompareAndSwap(nil, &schema)
	return nil
}

// commit inserts the rows and runs effect in one transaction. Nothing may be acknowledged before confirm.
func (d *database[T]) commit(ctx context.Context, rows []inboxRow, effect func(context.Context, T) error) (commitResult, error) {
	status := d.checked.Load()
	if status == nil || time.Since(status.readAt) > checkInterval {
		var err error
		if status, err = d.check(ctx); err != nil {
			return commitResult{}, err
		}
	}
	options := TxOptions{Isolation: d.config.Isolation, AfterEnd: statementTexts[d.dialect][sqlEnd]}
	if guard := statementTexts[d.dialect][sqlGuard]; guard != "" {
		options.AfterBegin, options.BeforeCommit = guard, statementTexts[d.dialect][sqlRelease]
	}
	for retries := 0; ; retries++ {
		var isDuplicate bool
		err := d.transact(ctx, options, func(tx *transaction[T]) (err error) {
			if isDuplicate, err = tx.insert(rows, d.config.Timeout); err != nil || isDuplicate {
				return err
			}
			return tx.runHandler(rows, effect, d.config.Timeout)
		})
		if err == nil {
			return commitResult{isDuplicate, status.epoch}, nil
		}
		// A conflict is no fault of the message. Random pauses separate the rivals.
		pause := rand.N(min(5*time.Millisecond<<retries, 500*time.Millisecond))
		if !isConflict(err) || retries == maxConflictRetries || !sleep(ctx, pause) {
			return commitResult{}, err
		}
	}
}

// confirm returns the keys of those rows that no failover can lose. A commit may report success after a rollback.
func (d *database[T]) confirm(ctx context.Context, rows []inboxRow, commits []commitResult) (map[string]bool, error) {
	keys := map[string]bool{}
	err := d.transact(ctx, TxOptions{}, func(tx *transaction[T]) error {
		if _, err := tx.exec(sqlPreferIndex); err != nil {
			return err
		}
		for part := range slices.Chunk(rows, maxSelectedKeys) {
			err := tx.query(sqlSelect, paddedKeysOf(part), func(row Row) error {
				var key []byte
				err := row.Scan(&key)
				keys[string(key)] = true
				return err
			})
			if err != nil {
				return err
			}
		}
		first, err := tx.status()
		for status, pause := first, time.Millisecond; err == nil; pause = min(2*pause, 200*time.Millisecond) {
			if slices.ContainsFunc(commits, func(commit commitResult) bool { return commit.epoch != status.epoch }) {
				return errors.New("the primary or its standbys have changed since the commit")
			}
			if status.replicated >= first.written {
				return nil
			}
			if time.Since(first.readAt) > standbyTimeout || !sleep(tx.ctx, pause) {
				return errNoStandby
			}
			status, err = tx.status()
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	return keys, nil
}

// transact returns [ErrDatabaseUnavailable] unless a message may have caused the failure. It abandons a transaction that has
// expired, because a handler may ignore its context, as MySQL's driver does in a commit.
func (d *database[T]) transact(ctx context.Context, options TxOptions, body func(*transaction[T]) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	tx := &transaction[T]{ctx: ctx, dialect: d.dialect, expiry: time.AfterFunc(stepTimeout, func() { cancel(errStepTimeout) })}
	defer tx.expiry.Stop()
	if schema := d.schema.Load(); schema != nil {
		tx.schema = *schema
	}
	err := callOrAbandon(ctx, &d.abandonedCalls, func() error {
		return d.pool.InTransaction(ctx, options, func(user T, adapter TxAdapter) error {
			tx.user = user
			tx.adapter = adapter
			return body(tx)
		})
	})
	if err == nil || errors.Is(err, errDuplicateInBatch) || errors.Is(err, ErrTooOld) {
		return err
	}
	d.checked.Store(nil)
	if tx.hasRunHandler.Load() {
		if tx.isHandlerAtFault.Load() || isViolation(err) {
			return err
		}
		if isGuardMissing(err) {
			return errors.Join(errEndedEarly, err)
		}
		if errors.Is(err, sql.ErrTxDone) {
			err = errors.Join(errEndedEarly, err)
		}
		return inDoubtError{err}
	}
	hasExpired := errors.Is(context.Cause(ctx), errStepTimeout)
	isRowLocked := hasExpired && tx.isInserting.Load()
	// The idle connections probably lead to the same silent or demoted server.
	if (hasExpired && !isRowLocked) || isReadOnly(err) || errors.Is(err, errNoStandby) {
		d.pool.DiscardIdle()
	}
	return unavailableError{fmt.Errorf("%w: %w", ErrDatabaseUnavailable, explainMissingTable(err)), isRowLocked}
}

// insert returns true if the only row is a duplicate.
func (tx *transaction[T]) insert(rows []inboxRow, timeout time.Duration) (isDuplicate bool, err error) {
	values := parametersOf(rows)
	values[0]["timeout_ms"] = timeout.Milliseconds()
	if _, err := tx.exec(sqlBegin, values[0]); err != nil {
		return false, err
	}
	tx.isInserting.Store(true)
	inserted, err := tx.exec(sqlInsert, values...)
	tx.isInserting.Store(err != nil)
	switch {
	case err != nil:
		return false, err
	case inserted == int64(len(rows)):
		// Cleanup raises the horizon before it deletes rows, so a check after the insert misses no deletion.
		return false, tx.requireRemembered(rows)
	case len(rows) > 1:
		return false, errDuplicateInBatch
	}
	_, err = tx.exec(sqlRetain, values...)
	return true, err
}

// requireRemembered checks the rows from the oldest on, until one is not before the horizon.
func (tx *transaction[T]) requireRemembered(rows []inboxRow) error {
	byAge := slices.Clone(rows)
	slices.SortFunc(byAge, func(one, other inboxRow) int { return cmp.Compare(one.bornMs, other.bornMs) })
	for _, oldest := range byAge {
		if time.Since(time.UnixMilli(oldest.bornMs)) < recentAge {
			return nil
		}
		isExempt := false
		err := tx.query(sqlHorizon, parametersOf([]inboxRow{oldest}), func(row Row) error {
			var horizonMs int64
			if err := row.Scan(&horizonMs); err != nil {
				return err
			}
			if horizonMs == 0 {
				isExempt = true
				return nil
			}
			return fmt.Errorf("%w (born_ms %d, horizon_ms %d), so it may have had its effect: "+
				"to handle it anyway, set allow_until_ms in checkback_inbox_horizon for subscription_id %d",
				ErrTooOld, oldest.bornMs, horizonMs, oldest.subscriptionID)
		})
		if err != nil || !isExempt {
			return err
		}
	}
	return nil
}

func (tx *transaction[T]) runHandler(rows []inboxRow, effect func(context.Context, T) error, timeout time.Duration) error {
	if !tx.expiry.Reset(timeout + stepTimeout) {
		return errStepTimeout
	}
	tx.hasRunHandler.Store(true)
	tx.isHandlerAtFault.Store(true)
	err := callHandler(tx.ctx, timeout, func(ctx context.Context) error { return effect(ctx, tx.user) })
	if errors.Is(err, errHandlerTimeout) {
		return err
	}
	tx.isHandlerAtFault.Store(false)
	// PostgreSQL's release is TxOptions.BeforeCommit.
	if err == nil && tx.dialect != PostgreSQL {
		err = tx.release(rows)
	}
	// A switchover leaves the connection alive, but makes the server read-only.
	if err != nil && !isReadOnly(err) {
		tx.isHandlerAtFault.Store(tx.rollBack())
	}
	return err
}

// rollBack returns true if it succeeds, which proves that the connection has lived.
func (tx *transaction[T]) rollBack() bool {
	adapter, canRollBack := tx.adapter.(interface{ Rollback(context.Context) error })
	return canRollBack && adapter.Rollback(tx.ctx) == nil
}

func (tx *transaction[T]) release(rows []inboxRow) error {
	released, err := tx.exec(sqlRelease, parametersOf(rows)...)
	if err != nil || released != int64(len(rows)) {
		return errors.Join(errEndedEarly, err)
	}
	return nil
}

// status fails unless the server is a primary whose synchronous standbys are connected.
func (tx *transaction[T]) status() (serverStatus, error) {
	status := serverStatus{readAt: time.Now()}
	err := tx.query(sqlStatus, nil, func(row Row) error {
		var isPrimary, written, replicated sql.NullInt64
		switch err := row.Scan(&isPrimary, &status.epoch, &written, &replicated); {
		case err != nil:
			return err
		case isPrimary.Int64 != 1:
			return errReadOnly
		case !replicated.Valid:
			return errNoStandby
		}
		status.written = written.Int64
		status.replicated = replicated.Int64
		return nil
	})
	return status, err
}

// exec changes no row, and query returns none, if the dialect's file says `none` for the statement.
func (tx *transaction[T]) exec(id statementID, rows ...parameters) (int64, error) {
	text, arguments := bind(tx.dialect, tx.schema, id, rows...)
	if text == "" {
		return 0, nil
	}
	return tx.adapter.Exec(tx.ctx, text, arguments...)
}

func (tx *transaction[T]) query(id statementID, rows []parameters, each func(Row) error) error {
	text, arguments := bind(tx.dialect, tx.schema, id, rows...)
	if text == "" {
		return nil
	}
	return tx.adapter.Query(tx.ctx, text, arguments, each)
}
