// Divides received messages into transactions, and decides what follows a failure.

package checkback

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// maxReturnDelay limits a delay that grows, because the backlog of a shard that is down would keep all workers busy.
	maxReturnDelay = time.Minute
	maxSuspects    = 1024
	// heldReturnDelay is short, because the broker itself holds a message behind the unfinished one of its key.
	heldReturnDelay = 100 * time.Millisecond
)

// The values of a task's turn. The consumer may withdraw a task until it has started.
const (
	turnWaiting = iota
	turnStarted
	turnWithdrawn
)

// task is a received message, and what has become of it.
type task[T any] struct {
	delivery Delivery
	scope    orderScope
	// database is nil if the message cannot be handled, or needs no transaction.
	database    *database[T]
	row         inboxRow
	turn        atomic.Int32
	outcome     outcome
	err         error
	returnDelay time.Duration
}

type dispatcher[T any] struct {
	inbox   *Inbox[T]
	handler BatchHandler[T]
	// withoutTransaction replaces handler in an [AtLeastOnceConsumer], whose inbox has no shards.
	withoutTransaction func(context.Context, Delivery) error
	batchSize          int
	config             ConsumerConfig
	// suspects has the ids of the messages that have had an [inDoubtError], and are being tried again.
	suspects      []string
	suspectsMutex sync.Mutex
}

// round is the state of one call of deliver. Its unconfirmed commits are all in one database.
type round[T any] struct {
	*dispatcher[T]
	batches     [][]*task[T]
	unconfirmed []*task[T]
	commits     []commitResult
	stopped     scopeSet
}

// deliver sets the outcome of each task. Once stopping has ended, it begins no transaction, but finishes the running one.
// stopped has the scopes of this receive that have an unfinished message, and deliver adds to it.
func (d *dispatcher[T]) deliver(stopping context.Context, tasks []*task[T], stopped scopeSet) {
	ctx := context.WithoutCancel(stopping)
	r := round[T]{dispatcher: d, batches: d.partition(tasks), stopped: stopped}
	for len(r.batches) > 0 {
		batch := slices.DeleteFunc(slices.Clone(r.batches[0]), func(t *task[T]) bool { return !r.start(t) })
		r.batches = r.batches[1:]
		if len(batch) > 0 && stopping.Err() == nil {
			r.commit(ctx, batch)
		}
		if len(r.unconfirmed) > 0 && !r.canShareConfirmation() {
			r.confirm(ctx)
		}
	}
}

// canShareConfirmation says whether the next batch may commit before the earlier ones are confirmed. If a failover has lost
// a message's commit, its successor must not commit first.
func (r *round[T]) canShareConfirmation() bool {
	if r.config.Ordered || len(r.batches) == 0 || r.batches[0][0].database != r.unconfirmed[0].database {
		return false
	}
	unconfirmed := scopeSet{}
	for _, t := range r.unconfirmed {
		unconfirmed.add(t.scope)
	}
	return !slices.ContainsFunc(r.batches[0], func(t *task[T]) bool { return unconfirmed[t.scope] })
}

func (d *dispatcher[T]) partition(tasks []*task[T]) (batches [][]*task[T]) {
	for _, t := range tasks {
		// A retry may come from a member of the group that had other tags.
		if !selectsTag(d.config.Tags, t.delivery.Tag) {
			t.err = fmt.Errorf("the message has the tag %q, but this consumer subscribes to %q: "+
				"run a consumer of the group with that tag", t.delivery.Tag, d.config.Tags)
		} else if d.withoutTransaction == nil {
			t.database, t.row, t.err = d.inbox.locate(t.delivery)
		}
	}
	if !d.config.Ordered && !hasScopeAcrossShards(tasks) {
		tasks = slices.SortedStableFunc(slices.Values(tasks), func(one, other *task[T]) int {
			return slices.Index(d.inbox.shards, one.database) - slices.Index(d.inbox.shards, other.database)
		})
	}
	for _, t := range tasks {
		last := len(batches) - 1
		if last >= 0 && t.database != nil && batches[last][0].database == t.database && len(batches[last]) < d.batchSize {
			batches[last] = append(batches[last], t)
		} else {
			batches = append(batches, []*task[T]{t})
		}
	}
	return batches
}

// hasDatabase asks every shard, so that each one that is down gets its checks.
func (d *dispatcher[T]) hasDatabase() (found bool) {
	for _, shard := range d.inbox.shards {
		found = d.isAvailable(shard) || found
	}
	return found || d.withoutTransaction != nil
}

func (d *dispatcher[T]) isAvailable(db *database[T]) bool {
	return !db.outage.lasts(func() error {
		_, err := db.check(context.Background())
		return err
	})
}

func (r *round[T]) start(t *task[T]) bool {
	if r.stopped[t.scope] {
		if !r.config.Ordered {
			t.returnDelay = heldReturnDelay
		}
		return false
	}
	t.turn.CompareAndSwap(turnWaiting, turnStarted)
	if t.turn.Load() == turnWithdrawn {
		r.stopped.add(t.scope)
		return false
	}
	return true
}

func (r *round[T]) commit(ctx context.Context, batch []*task[T]) {
	db := batch[0].database
	if db == nil {
		r.runWithoutDatabase(ctx, batch[0])
		return
	}
	if !r.isAvailable(db) {
		r.postpone(batch, ErrDatabaseUnavailable)
		return
	}
	var deliveries []Delivery
	for _, t := range batch {
		deliveries = append(deliveries, t.delivery)
	}
	result, err := db.commitBatch(ctx, rowsOf(batch), deliveries, r.handler)
	switch unavailable, isUnavailable := err.(unavailableError); {
	case err == nil:
		r.unconfirmed = append(r.unconfirmed, batch...)
		r.commits = append(r.commits, slices.Repeat([]commitResult{result}, len(batch))...)
	case unavailable.isRowLocked:
		r.postpone(batch, err)
	case isUnavailable:
		r.beginOutage(batch, err)
	default:
		r.retryOrFail(batch, err)
	}
}

func (r *round[T]) runWithoutDatabase(ctx context.Context, t *task[T]) {
	err := t.err
	if err == nil {
		err = r.withoutTransaction(ctx, t.delivery)
	}
	if err != nil {
		r.fail(t, err)
		return
	}
	t.outcome = outcomeHandled
}

func (r *round[T]) confirm(ctx context.Context) {
	tasks := r.unconfirmed
	commits := r.commits
	r.unconfirmed = nil
	r.commits = nil
	keys, err := tasks[0].database.confirm(ctx, rowsOf(tasks), commits)
	if err != nil {
		r.beginOutage(tasks, err)
		return
	}
	var missing []*task[T]
	for index, t := range tasks {
		switch {
		case !keys[string(t.row.key)]:
			missing = append(missing, t)
		case commits[index].isDuplicate:
			t.outcome = outcomeDuplicate
		default:
			t.outcome = outcomeHandled
		}
	}
	if len(missing) > 0 {
		r.retryOrFail(missing, inDoubtError{errNotCommitted})
	}
}

func (r *round[T]) retryOrFail(batch []*task[T], err error) {
	doubt, isInDoubt := err.(inDoubtError)
	if isInDoubt {
		err = doubt.error
	}
	if len(batch) == 1 {
		if isSecondTry := r.removeSuspect(batch[0].delivery.ID); isSecondTry || !isInDoubt {
			r.fail(batch[0], err)
			return
		}
		r.addSuspect(batch[0].delivery.ID)
		r.config.Logger.Warn("checkback: message failed and is tried again at once", "id", batch[0].delivery.ID, "error", err)
	}
	size := min((len(batch)+1)/2, r.batchSize)
	if errors.Is(err, errStepTimeout) {
		// Each half with the message that hangs would wait for the whole timeout again.
		size = 1
	}
	r.batches = append(slices.Collect(slices.Chunk(batch, size)), r.batches...)
}

func (d *dispatcher[T]) addSuspect(id string) {
	d.suspectsMutex.Lock()
	defer d.suspectsMutex.Unlock()
	d.suspects = append(d.suspects[max(0, len(d.suspects)+1-maxSuspects):], id)
}

func (d *dispatcher[T]) removeSuspect(id string) (found bool) {
	d.suspectsMutex.Lock()
	defer d.suspectsMutex.Unlock()
	index := slices.Index(d.suspects, id)
	if index >= 0 {
		d.suspects = slices.Delete(d.suspects, index, index+1)
	}
	return index >= 0
}

func (r *round[T]) fail(t *task[T], err error) {
	result, delay := outcomeOf(err)
	t.returnDelay = delay
	r.stop(t, result, err)
}

func (r *round[T]) beginOutage(batch []*task[T], err error) {
	if batch[0].database.outage.record() {
		r.config.Logger.Warn("checkback: consumer waits for the database", "error", err)
	}
	r.postpone(batch, err)
}

func (r *round[T]) postpone(batch []*task[T], err error) {
	for _, t := range batch {
		t.returnDelay = t.database.outage.pause(maxReturnDelay)
		r.stop(t, outcomePostponed, err)
	}
}

// stop ends a task without its effect. The later messages of its scope wait.
func (r *round[T]) stop(t *task[T], result outcome, err error) {
	t.outcome = result
	t.err = err
	r.stopped.add(t.scope)
}

func rowsOf[T any](tasks []*task[T]) (rows []inboxRow) {
	for _, t := range tasks {
		rows = append(rows, t.row)
	}
	return rows
}
