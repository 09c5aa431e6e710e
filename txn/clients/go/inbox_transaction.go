// The transaction of one delivery: the inbox row, the handler, and the proof of the commit.

package checkback

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"
)

// recentAge is the age below which cleanup cannot have deleted a message's inbox row, so the horizon is not queried.
const recentAge = time.Hour

// A conflict is no fault of the message, so its transaction runs again after a random pause that doubles.
const (
	maxConflictRetries = 20
	firstConflictPause = 5 * time.Millisecond
	maxConflictPause   = 500 * time.Millisecond
)

func (d *database[T]) handle(ctx context.Context, delivery Delivery, handler Handler[T]) (duplicate bool, err error) {
	if err := d.config.validate(d.dialect); err != nil {
		return false, err
	}
	row, err := newInboxRow(d.config, delivery)
	if err != nil {
		return false, err
	}
	if err := d.endFailedSessions(ctx); err != nil {
		return false, d.reportOutage(err)
	}
	for retries := 0; ; retries++ {
		duplicate, err = d.commit(ctx, row, func(ctx context.Context, tx T) error { return d.run(ctx, tx, delivery, handler) })
		if err == nil {
			return duplicate, d.readBack(ctx, row, duplicate)
		}
		pause := rand.N(min(firstConflictPause<<retries, maxConflictPause))
		if !isConflict(err) || retries == maxConflictRetries || !sleep(ctx, pause) {
			return false, err
		}
	}
}

// run calls the handler. It fails if the timeout has expired, even if the handler returns nil.
func (d *database[T]) run(ctx context.Context, tx T, delivery Delivery, handler Handler[T]) error {
	if d.config.Timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, d.config.Timeout)
		defer cancel()
	}
	// The handler may change its copy, and may have to run again.
	delivery.Message = delivery.Message.clone()
	// The handler may publish these properties again, and Publish rejects a reserved one.
	delete(delivery.Properties, delayProperty)
	delete(delivery.Properties, "CHECKBACK_WAITED_MS")
	return cmp.Or(handler(ctx, tx, delivery), ctx.Err())
}

// commit inserts the row and runs effect in one transaction.
func (d *database[T]) commit(ctx context.Context, row inboxRow, effect func(context.Context, T) error) (duplicate bool, err error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	watchdog := time.AfterFunc(stepTimeout, func() { cancel(errStepTimeout) })
	defer watchdog.Stop()
	var label, inserted int64
	err = d.transact(ctx, d.config.Isolation, func(tx T, adapter TxAdapter) (err error) {
		if label, inserted, err = d.insertLabelled(ctx, adapter, row.values(d.dialect)); err != nil {
			return fmt.Errorf("insert the inbox row: %w", explainMissingTable(err))
		}
		d.outageStart.Store(nil)
		if inserted == 0 {
			return nil
		}
		// Cleanup raises the horizon before it deletes rows. So if the insert succeeded only because the message's old row
		// was deleted, a check after the insert sees the new horizon.
		if err := d.requireNoHorizon(ctx, adapter, row); err != nil {
			return err
		}
		return d.guard(ctx, adapter, row, func() error {
			watchdog.Stop()
			defer watchdog.Reset(stepTimeout)
			return effect(ctx, tx)
		})
	})
	if err == nil || isConflict(err) {
		return inserted == 0, err
	}
	if label != 0 {
		d.addFailedSession(label)
	}
	if inserted == 0 {
		return false, d.reportOutage(err)
	}
	return false, err
}

// guard runs effect, and fails if the transaction has ended meanwhile.
func (d *database[T]) guard(ctx context.Context, tx TxAdapter, row inboxRow, effect func() error) (err error) {
	if d.dialect == PostgreSQL {
		if _, err := tx.Exec(ctx, postgresForbidCommit); err != nil {
			return err
		}
	}
	if err := effect(); err != nil {
		return err
	}
	if d.dialect == PostgreSQL {
		_, err = tx.Exec(ctx, postgresAllowCommit)
	} else {
		// After a deadlock that the handler ignored, MySQL would commit the later statements without the row.
		var finished int64
		finished, err = tx.Exec(ctx, mysqlFinishInbox, row.messageID, row.key)
		if err == nil && finished == 0 {
			err = errors.New("the inbox row was rolled back")
		}
	}
	if err != nil {
		return fmt.Errorf("the transaction has ended early: a handler must not commit or roll back, and must return every SQL error: %w", err)
	}
	return nil
}

func (d *database[T]) requireNoHorizon(ctx context.Context, tx TxAdapter, row inboxRow) error {
	if row.bornMs == 0 || time.Since(time.UnixMilli(row.bornMs)).Abs() < recentAge {
		return nil
	}
	var horizonMs int64
	horizon := tx.QueryRow(ctx, dialects[d.dialect].selectHorizon, row.subscriptionID, row.bornMs, time.Now().UnixMilli())
	switch err := horizon.Scan(&horizonMs); {
	case errors.Is(err, sql.ErrNoRows):
		return nil
	case err != nil:
		return fmt.Errorf("read the inbox's horizon: %w", err)
	}
	return fmt.Errorf("%w (born_ms %d, horizon_ms %d), so it may have had its effect: "+
		"to handle it anyway, set allow_until_ms in checkback_inbox_horizon for subscription_id %d",
		ErrTooOld, row.bornMs, horizonMs, row.subscriptionID)
}

// readBack checks that the inbox row exists, because a commit can report success although the database rolled back.
func (d *database[T]) readBack(ctx context.Context, row inboxRow, duplicate bool) error {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	statements := dialects[d.dialect]
	var bornMs int64
	var isUnfinished bool
	err := d.pool.QueryRow(ctx, statements.selectInbox, row.key).Scan(&bornMs, &isUnfinished)
	// A proxy may have sent that query to a replica that lags. It sends a transaction that writes to the primary.
	if errors.Is(err, sql.ErrNoRows) || (err == nil && bornMs < row.bornMs) {
		err = d.step(ctx, func(ctx context.Context, tx TxAdapter) error {
			// A resent message has a later born time. Raising born_ms keeps the row until that duplicate has expired, too.
			if _, err := tx.Exec(ctx, statements.raiseInboxBorn, row.bornMs, row.key); err != nil {
				return err
			}
			return tx.QueryRow(ctx, statements.selectInbox, row.key).Scan(&bornMs, &isUnfinished)
		})
	}
	switch {
	case err == nil && isUnfinished:
		return fmt.Errorf("a handler must not commit, but one has, so this message may have a part of its effect: "+
			"fix the handler, undo that part, and delete the row in checkback_inbox whose row_key is x'%x'", row.key)
	case err == nil:
		return nil
	case !errors.Is(err, sql.ErrNoRows):
		return d.reportOutage(fmt.Errorf("read the inbox row back: %w", err))
	case duplicate && d.dialect == PostgreSQL:
		// The insert wrote nothing although there is no duplicate, so its durability condition was false.
		return ErrNotDurable
	default:
		return errors.New("the inbox row is missing after the commit: the handler must return every SQL error")
	}
}
