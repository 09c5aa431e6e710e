// A consumer's workers: they handle batches and confirm commits, and decide what follows a failure.

package checkback

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"
)

const (
	// maxReturnDelay limits a delay that grows, because the backlog of a shard that is down would keep all workers busy.
	maxReturnDelay = time.Minute
	maxSuspects    = 1024
)

type dispatcher[T any] struct {
	*Consumer[T]
	buffer   *buffer[T]
	reporter *reporter[T]
	// handler gets no transaction in an [AtLeastOnceConsumer], whose inbox has no shards.
	handler BatchHandler[T]
	// suspects has the ids of the messages that have had an [inDoubtError], and are being tried again.
	suspects      []string
	suspectsMutex sync.Mutex
}

// work runs jobs until the buffer is closed.
func (d *dispatcher[T]) work(ctx context.Context) {
	for job, isOpen := d.buffer.take(); isOpen; job, isOpen = d.buffer.take() {
		began := time.Now()
		tasks := job.batch.tasks()
		if len(tasks) > 0 {
			d.handle(ctx, job.batch, tasks)
		} else {
			d.confirm(ctx, job.commits)
		}
		if d.buffer.release(len(tasks), time.Since(began)) {
			d.reporter.requestFlush()
		}
	}
}

func (d *dispatcher[T]) handle(ctx context.Context, b batch[T], tasks []*task[T]) {
	for _, t := range tasks {
		d.locate(t)
	}
	if slices.ContainsFunc(tasks, func(t *task[T]) bool { return !t.canShareTransaction(tasks[0]) }) {
		d.buffer.resume(b)
		return
	}
	db := b.database()
	if db != nil && !db.isAvailable() {
		d.postpone(b, ErrDatabaseUnavailable)
		return
	}
	result, err := d.call(ctx, tasks)
	switch unavailable, isUnavailable := err.(unavailableError); {
	case db == nil && err != nil:
		d.fail(b, err)
	case db == nil:
		b.setOutcome(outcomeHandled)
		d.finish(b)
	case err == nil:
		d.buffer.addCommit(commit[T]{b, result})
	case unavailable.isRowLocked:
		d.postpone(b, err)
	case isUnavailable:
		d.beginOutage(b, err)
	default:
		d.retryOrFail(b, err)
	}
}

// locate finds a message's shard and row. A worker does that, because the user's functions for them may block.
func (d *dispatcher[T]) locate(t *task[T]) {
	// A retry may come from a member of the group that had other tags.
	if !selectsTag(d.config.Tags, t.delivery.Tag) {
		t.defect = fmt.Errorf("the message has the tag %q, but this consumer subscribes to %q: "+
			"run a consumer of the group with that tag", t.delivery.Tag, d.config.Tags)
	} else if len(d.inbox.shards) > 0 && t.database == nil && t.defect == nil {
		t.database, t.row, t.defect = d.inbox.locate(t.delivery)
	}
}

func (d *dispatcher[T]) call(ctx context.Context, tasks []*task[T]) (result commitResult, err error) {
	var deliveries []Delivery
	for _, t := range tasks {
		deliveries = append(deliveries, t.delivery)
	}
	ctx, end := d.telemetry.startProcessing(ctx, deliveries)
	defer func() { end(err) }()
	switch first := tasks[0]; {
	case first.defect != nil:
		return result, first.defect
	case first.database == nil:
		var noTransaction T
		return result, d.handler(ctx, noTransaction, deliveries)
	default:
		return first.database.commitBatch(ctx, rowsOf(tasks), deliveries, d.handler)
	}
}

func (d *dispatcher[T]) confirm(ctx context.Context, commits []commit[T]) {
	var all, confirmed batch[T]
	var results []commitResult
	for _, c := range commits {
		all, results = append(all, c.batch...), append(results, c.result)
	}
	keys, err := all.database().confirm(ctx, rowsOf(all.tasks()), results)
	if err != nil {
		d.beginOutage(all, err)
		return
	}
	for _, c := range commits {
		if slices.ContainsFunc(c.batch.tasks(), func(t *task[T]) bool { return !keys[string(t.row.key)] }) {
			d.retryOrFail(c.batch, inDoubtError{errNotCommitted})
			continue
		}
		if c.result.isDuplicate {
			c.batch.setOutcome(outcomeDuplicate)
		} else {
			c.batch.setOutcome(outcomeHandled)
		}
		confirmed = append(confirmed, c.batch...)
	}
	d.finish(confirmed)
}

// finish reports a batch, and lets its runs continue. They wait until now, because a failover may lose an unconfirmed commit.
func (d *dispatcher[T]) finish(b batch[T]) {
	d.reporter.add(b.tasks())
	var unfinished []*run[T]
	for _, r := range b {
		if r.tasks = r.tasks[r.taken:]; len(r.tasks) > 0 {
			unfinished = append(unfinished, r)
		} else if r.isBusy {
			d.reporter.requestFlush()
		}
	}
	d.buffer.resume(unfinished)
}

func (d *dispatcher[T]) retryOrFail(b batch[T], err error) {
	doubt, isInDoubt := err.(inDoubtError)
	if isInDoubt {
		err = doubt.error
	}
	tasks := b.tasks()
	if id := tasks[0].delivery.ID; len(tasks) == 1 {
		if isSecondTry := d.removeSuspect(id); isSecondTry || !isInDoubt {
			d.fail(b, err)
			return
		}
		d.addSuspect(id)
		d.config.Logger.Warn("checkback: message failed and is tried again at once", "id", id, "error", err)
	}
	size := (len(tasks) + 1) / 2
	if errors.Is(err, errStepTimeout) {
		// Each half with the message that hangs would wait for the whole timeout again.
		size = 1
	}
	for _, t := range tasks {
		t.maxBatchSize = size
	}
	d.buffer.resume(b)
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

func (d *dispatcher[T]) fail(b batch[T], err error) {
	result, delay := outcomeOf(err)
	d.stop(b, result, delay, err)
}

func (d *dispatcher[T]) beginOutage(b batch[T], err error) {
	if b.database().outage.record() {
		d.config.Logger.Warn("checkback: consumer waits for the database", "error", err)
	}
	d.postpone(b, err)
}

func (d *dispatcher[T]) postpone(b batch[T], err error) {
	d.stop(b, outcomePostponed, b.database().outage.pause(maxReturnDelay), err)
}

// stop ends a batch without its effect. The later messages of its runs go back, too.
func (d *dispatcher[T]) stop(b batch[T], result outcome, delay time.Duration, err error) {
	for _, t := range b.tasks() {
		t.outcome, t.returnDelay, t.err = result, delay, err
	}
	for _, r := range b {
		d.reporter.add(r.tasks)
	}
}

func rowsOf[T any](tasks []*task[T]) (rows []inboxRow) {
	for _, t := range tasks {
		rows = append(rows, t.row)
	}
	return rows
}
