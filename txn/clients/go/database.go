// One database of an inbox: time limits, outages, and the sessions that lost connections leave on the server.

package checkback

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// stepTimeout limits the inbox's own statements before a handler, and those after it.
	stepTimeout = 10 * time.Second
	// rollbackTimeout limits the wait for a transaction whose context has ended.
	rollbackTimeout = time.Second
	// maxFailedSessions limits the sessions that wait to be killed. Further ones are left to the server's own timeouts.
	maxFailedSessions = 1024
)

var errStepTimeout = fmt.Errorf("no response within %s: %w", stepTimeout, context.DeadlineExceeded)

// A label is a lock by which another connection finds a session. On PostgreSQL it is a random number that lasts for
// one transaction. On MySQL it is the connection's id.
const (
	postgresLabelFunction  = `pg_try_advisory_xact_lock`
	postgresInsertLabelled = postgresInsertInbox + ` AND ` + postgresLabelFunction + `($6::bigint) IS NOT NULL` + postgresSkipDuplicate
	postgresEndSession     = onPrimary + `SELECT pg_terminate_backend(pid) FROM pg_locks
		WHERE locktype = 'advisory' AND ((classid::bigint << 32) | objid::bigint) = $1`
	mysqlLabelSession = `SELECT CONNECTION_ID(), COALESCE(IS_USED_LOCK(CONCAT('%[1]s', CONNECTION_ID())),
		GET_LOCK(CONCAT('%[1]s', CONNECTION_ID()), 0))`
)

// mysqlLockPrefix tells this process's sessions from others with the same id, for example after a failover.
var mysqlLockPrefix = fmt.Sprintf("checkback.%016x.", rand.Uint64())

type database[T any] struct {
	pool    DBAdapter[T]
	dialect Dialect
	config  InboxConfig
	// failedSessions has the labels of failed transactions. After a lost connection, the session may live on in the server
	// and keep its inbox row locked, which blocks the redelivery.
	failedSessions chan int64
	rejectsLabels  atomic.Bool
	// outageStart is nil while the database is available.
	outageStart atomic.Pointer[time.Time]
}

// transact returns soon after ctx has ended, but never while body runs. It needs a goroutine, because MySQL's driver
// ignores the context in a commit and a rollback.
func (d *database[T]) transact(ctx context.Context, isolation sql.IsolationLevel, body func(T, TxAdapter) error) error {
	var inBody sync.Mutex
	result := make(chan error, 1)
	go func() {
		err := errors.New("the handler has ended its goroutine")
		defer func() { result <- err }()
		defer recoverAs(&err)
		err = d.pool.Transact(ctx, isolation, func(tx T, adapter TxAdapter) error {
			inBody.Lock()
			defer inBody.Unlock()
			if ctx.Err() != nil {
				return ctx.Err()
			}
			return body(tx, adapter)
		})
	}()
	var err error
	select {
	case err = <-result:
	case <-ctx.Done():
		inBody.Lock()
		defer inBody.Unlock()
		select {
		case err = <-result:
		case <-time.After(rollbackTimeout):
			err = context.Cause(ctx)
		}
	}
	if cause := context.Cause(ctx); err != nil && cause != nil && !errors.Is(err, cause) {
		return fmt.Errorf("%w (%w)", cause, err)
	}
	return err
}

// step runs statements of the inbox itself in a transaction.
func (d *database[T]) step(ctx context.Context, body func(context.Context, TxAdapter) error) error {
	ctx, cancel := context.WithTimeoutCause(ctx, stepTimeout, errStepTimeout)
	defer cancel()
	return d.transact(ctx, sql.LevelDefault, func(_ T, tx TxAdapter) error { return body(ctx, tx) })
}

// insertLabelled inserts an inbox row. It returns the session's label also after an error, or 0 if there is none.
func (d *database[T]) insertLabelled(ctx context.Context, tx TxAdapter, values []any) (label, rows int64, err error) {
	insert := dialects[d.dialect].insertInbox
	if d.dialect == MySQL {
		// Galera may reject the lock. A lost connection also fails the insert.
		_ = tx.QueryRow(ctx, fmt.Sprintf(mysqlLabelSession, mysqlLockPrefix)).Scan(&label, new(sql.NullInt64))
	} else if !d.rejectsLabels.Load() {
		label = rand.Int64()
		insert = postgresInsertLabelled
		values = append(values, label)
	}
	rows, err = tx.Exec(ctx, insert, values...)
	if err != nil && strings.Contains(err.Error(), postgresLabelFunction) {
		d.rejectsLabels.Store(true)
	}
	return label, rows, err
}

func (d *database[T]) addFailedSession(label int64) {
	select {
	case d.failedSessions <- label:
	default:
	}
}

// endFailedSessions kills the server sessions of failed transactions. If the server does not respond, the label is kept for
// the next call. If it responds with an error, such as a missing privilege, the label is dropped.
func (d *database[T]) endFailedSessions(ctx context.Context) error {
	for {
		select {
		case label := <-d.failedSessions:
			hasResponded := false
			err := d.step(ctx, func(ctx context.Context, tx TxAdapter) error {
				err := d.endSession(ctx, tx, label)
				hasResponded = err == nil || errorCode(err) != ""
				return err
			})
			if !hasResponded {
				d.addFailedSession(label)
				return err
			}
		default:
			return nil
		}
	}
}

func (d *database[T]) endSession(ctx context.Context, tx TxAdapter, label int64) error {
	if d.dialect == PostgreSQL {
		_, err := tx.Exec(ctx, postgresEndSession, label)
		return err
	}
	var owner sql.NullInt64
	err := tx.QueryRow(ctx, fmt.Sprintf("SELECT IS_USED_LOCK('%s%d')", mysqlLockPrefix, label)).Scan(&owner)
	if err == nil && owner.Int64 == label {
		_, err = tx.Exec(ctx, fmt.Sprint("KILL ", label))
	}
	return err
}

// reportOutage returns cause as an [ErrDatabaseUnavailable].
func (d *database[T]) reportOutage(cause error) error {
	now := time.Now()
	d.outageStart.CompareAndSwap(nil, &now)
	// The idle connections probably lead to the same silent or demoted server.
	if errors.Is(cause, context.DeadlineExceeded) || isReadOnly(cause) {
		d.pool.DiscardIdle()
	}
	return fmt.Errorf("%w: %w", ErrDatabaseUnavailable, cause)
}

// probe ends the outage if the inbox's table is writable.
func (d *database[T]) probe(ctx context.Context) error {
	err := d.endFailedSessions(ctx)
	if err == nil {
		err = d.step(ctx, func(ctx context.Context, tx TxAdapter) error {
			// This UPDATE matches no row, because no key is empty. It still fails on a read-only server.
			_, err := tx.Exec(ctx, dialects[d.dialect].raiseInboxBorn, 0, []byte{})
			return err
		})
	}
	if err != nil {
		return d.reportOutage(err)
	}
	d.outageStart.Store(nil)
	return nil
}
