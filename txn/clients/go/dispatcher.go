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
)

type outcome int

const (
	// outcomePostponed returns the message without using an attempt.
	outcomePostponed outcome = iota
	outcomeHandled
	outcomeDuplicate
	outcomeFailed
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
	queue    int32
	// database is nil if the message cannot be handled.
	database    *database[T]
	row         inboxRow
	turn        atomic.Int32
	outcome     outcome
	err         error
	returnDelay time.Duration
}

type dispatcher[T any] struct {
	inbox     *Inbox[T]
	handler   BatchHandler[T]
	batchSize int
	config    ConsumerConfig
	// suspects has the ids of the messages that have failed once, and are being tried again.
	suspects      []string
	suspectsMutex sync.Mutex
}

// round is the state of one call of deliver. Its unconfirmed commits are all in one database.
type round[T any] struct {
	*dispatcher[T]
	batches       [][]*task[T]
	unconfirmed   []*task[T]
	commits       []commitResult
	stoppedQueues map[int32]bool
}

// deliver sets the outcome of each task. Once stopping has ended, it begins no transaction, but finishes the running one.
func (d *dispatcher[T]) deliver(stopping context.Context, tasks []*task[T]) {
	ctx := context.WithoutCancel(stopping)
	r := round[T]{dispatcher: d, batches: d.partition(tasks), stoppedQueues: map[int32]bool{}}
	for len(r.batches) > 0 {
		batch := slices.DeleteFunc(slices.Clone(r.batches[0]), func(t *task[T]) bool { return !r.start(t) })
		r.batches = r.batches[1:]
		if len(batch) > 0 && stopping.Err() == nil {
			r.commit(ctx, batch)
		}
		// If a failover has lost an ordered message's commit, its successor must not commit first.
		if len(r.unconfirmed) > 0 && (d.config.Ordered || len(r.batches) == 0 || r.batches[0][0].database != r.unconfirmed[0].database) {
			r.confirm(ctx)
		}
	}
}

func (d *dispatcher[T]) partition(tasks []*task[T]) (batches [][]*task[T]) {
	for _, t := range tasks {
		// A retry may come from a member of the group that had other tags.
		if selectsTag(d.config.Tags, t.delivery.Tag) {
			t.database, t.row, t.err = d.inbox.locate(t.delivery)
		} else {
			t.err = fmt.Errorf("the message has the tag %q, but this consumer subscribes to %q: "+
				"run a consumer of the group with that tag", t.delivery.Tag, d.config.Tags)
		}
	}
	if !d.config.Ordered {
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
	return found
}

func (d *dispatcher[T]) isAvailable(db *database[T]) bool {
	return !db.outage.lasts(func() error {
		_, err := db.check(context.Background())
		return err
	})
}

func (r *round[T]) start(t *task[T]) bool {
	if r.stoppedQueues[t.queue] {
		return false
	}
	t.turn.CompareAndSwap(turnWaiting, turnStarted)
	if t.turn.Load() == turnWithdrawn {
		r.stoppedQueues[t.queue] = r.config.Ordered
		return false
	}
	return true
}

func (r *round[T]) commit(ctx context.Context, batch []*task[T]) {
	db := batch[0].database
	if db == nil {
		r.stop(batch[0], outcomeFailed, batch[0].err)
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
		r.retryOrFail(missing, errNotCommitted)
	}
}

func (r *round[T]) retryOrFail(batch []*task[T], err error) {
	if len(batch) == 1 {
		if r.isSecondFailure(batch[0].delivery.ID) {
			r.stop(batch[0], outcomeFailed, err)
			return
		}
		// The connection may have died in the handler or the commit. Only another try tells that from a bad message.
		r.config.Logger.Warn("checkback: message failed and is tried again at once", "id", batch[0].delivery.ID, "error", err)
	}
	size := min((len(batch)+1)/2, r.batchSize)
	if errors.Is(err, errStepTimeout) {
		// Each half with the message that hangs would wait for the whole timeout again.
		size = 1
	}
	r.batches = append(slices.Collect(slices.Chunk(batch, size)), r.batches...)
}

func (d *dispatcher[T]) isSecondFailure(id string) bool {
	d.suspectsMutex.Lock()
	defer d.suspectsMutex.Unlock()
	if index := slices.Index(d.suspects, id); index >= 0 {
		d.suspects = slices.Delete(d.suspects, index, index+1)
		return true
	}
	d.suspects = append(d.suspects[max(0, len(d.suspects)+1-maxSuspects):], id)
	return false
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

// stop ends a task without its effect. In an ordered consumer, the later messages of its queue wait.
func (r *round[T]) stop(t *task[T], result outcome, err error) {
	t.outcome = result
	t.err = err
	r.stoppedQueues[t.queue] = r.config.Ordered
}

func rowsOf[T any](tasks []*task[T]) (rows []inboxRow) {
	for _, t := range tasks {
		rows = append(rows, t.row)
	}
	return rows
}
