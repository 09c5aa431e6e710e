// The messages that a consumer holds: how many more it receives, and what each worker does next. It does no IO.
// docs/internals/consumers.md explains the rules.

package checkback

import (
	"math"
	"slices"
	"sync"
	"time"
)

const (
	// prefetchTime is the time in which the workers should handle the messages that wait for them.
	prefetchTime = 100 * time.Millisecond
	maxPrefetch  = 512
	// maxHeld stops the receives while confirmations or acknowledgements fall behind. The workers' own messages come on top.
	maxHeld = 4096
	// maxQueueTime is the time after which a waiting message returns to the broker, where another consumer may be free.
	maxQueueTime = time.Second
	// confirmInterval lets the commits of a busy consumer share a confirmation.
	confirmInterval = 50 * time.Millisecond
	// busyRunCommits are the most commits for which a busy run waits, so that its key keeps a share of the workers.
	busyRunCommits = 16
)

type buffer[T any] struct {
	workers, batchSize int

	mutex            sync.Mutex
	hasWork, hasRoom sync.Cond
	isClosed         bool
	// held has each message from its receive until its report.
	held           map[*task[T]]bool
	queue          []*run[T]
	queuedMessages int
	busyWorkers    int
	unconfirmed    []commit[T]
	// These two say which runs are among the unconfirmed ones.
	hasUnconfirmedKey, hasUnconfirmedBusyRun bool
	confirmAt                                time.Time
	// handled counts the messages of quick transactions, and fades with prefetchTime from handledAt on.
	handled   float64
	handledAt time.Time
}

// job has either a batch to handle, or commits of one shard to confirm.
type job[T any] struct {
	batch   batch[T]
	commits []commit[T]
}

func newBuffer[T any](workers, batchSize int) *buffer[T] {
	b := &buffer[T]{workers: workers, batchSize: batchSize, held: map[*task[T]]bool{}}
	b.hasWork.L, b.hasRoom.L = &b.mutex, &b.mutex
	return b
}

// awaitRoom returns the size of the next receive, or 0 once the buffer is closed.
func (b *buffer[T]) awaitRoom() int {
	b.mutex.Lock()
	defer b.mutex.Unlock()
	for ; !b.isClosed; b.hasRoom.Wait() {
		if room := b.room(); room > 0 {
			return room
		}
	}
	return 0
}

// room is 0 while more messages wait than would be received, so that a backlog comes in large receives.
func (b *buffer[T]) room() int {
	room := (b.workers-b.busyWorkers)*b.batchSize + min(int(b.recentlyHandled()), maxPrefetch) - b.queuedMessages
	if room < b.queuedMessages || len(b.held) >= b.workers*b.batchSize+maxHeld {
		return 0
	}
	return room
}

func (b *buffer[T]) recentlyHandled() float64 {
	return b.handled * math.Exp(-float64(time.Since(b.handledAt))/float64(prefetchTime))
}

// add queues the runs of a receive.
func (b *buffer[T]) add(runs []*run[T]) {
	b.mutex.Lock()
	defer b.mutex.Unlock()
	for _, r := range runs {
		for _, t := range r.tasks {
			b.held[t] = true
		}
	}
	b.insert(len(b.queue), runs)
}

// resume queues runs again, before all others.
func (b *buffer[T]) resume(runs []*run[T]) {
	b.mutex.Lock()
	defer b.mutex.Unlock()
	b.insert(0, runs)
}

func (b *buffer[T]) insert(index int, runs []*run[T]) {
	b.queue = slices.Insert(b.queue, index, runs...)
	now := time.Now()
	for _, r := range runs {
		r.queuedAt = now
		b.queuedMessages += len(r.tasks)
		b.hasWork.Signal()
	}
}

// take waits for a worker's next job, which ends with release. It returns false once the buffer is closed.
func (b *buffer[T]) take() (next job[T], isOpen bool) {
	b.mutex.Lock()
	defer b.mutex.Unlock()
	for ; ; b.hasWork.Wait() {
		switch {
		case b.isConfirmationDue():
			next.commits = b.takeCommits()
		case b.isClosed:
			return next, false
		case len(b.queue) > 0:
			next.batch = b.takeBatch()
		default:
			continue
		}
		b.busyWorkers++
		b.signalRoom()
		return next, true
	}
}

// isConfirmationDue lets commits wait for the interval, unless the next message of a key may wait for them.
func (b *buffer[T]) isConfirmationDue() bool {
	hasIdleWorker := len(b.queue) == 0
	return len(b.unconfirmed) > 0 && (b.isClosed || !time.Now().Before(b.confirmAt) ||
		(b.hasUnconfirmedBusyRun && (hasIdleWorker || len(b.unconfirmed) >= busyRunCommits)) ||
		(b.hasUnconfirmedKey && hasIdleWorker && b.busyWorkers == 0))
}

// takeCommits takes those of one shard. The others stay due, so a silent shard delays none of them.
func (b *buffer[T]) takeCommits() (taken []commit[T]) {
	db := b.unconfirmed[0].batch.database()
	b.unconfirmed = slices.DeleteFunc(b.unconfirmed, func(c commit[T]) bool {
		if c.batch.database() == db {
			taken = append(taken, c)
		}
		return c.batch.database() == db
	})
	if len(b.unconfirmed) > 0 {
		b.confirmAt = time.Now()
		b.hasWork.Signal()
	} else {
		b.confirmAt = time.Now().Add(confirmInterval)
		b.hasUnconfirmedKey, b.hasUnconfirmedBusyRun = false, false
	}
	return taken
}

// takeBatch takes the first message of the queue, and those that can share its transaction.
func (b *buffer[T]) takeBatch() (taken batch[T]) {
	first := b.queue[0].tasks[0]
	for index, room := 0, first.maxBatchSize; index < len(b.queue) && room > 0; {
		r := b.queue[index]
		for r.taken = 0; r.taken < len(r.tasks) && room > 0 && first.canShareTransaction(r.tasks[r.taken]); r.taken++ {
			room--
		}
		if r.taken == 0 {
			index++
			continue
		}
		taken = append(taken, r)
		b.queue = slices.Delete(b.queue, index, index+1)
		b.queuedMessages -= len(r.tasks)
	}
	return taken
}

// addCommit keeps a commit for the next confirmation.
func (b *buffer[T]) addCommit(c commit[T]) {
	b.mutex.Lock()
	defer b.mutex.Unlock()
	b.unconfirmed = append(b.unconfirmed, c)
	for _, r := range c.batch {
		b.hasUnconfirmedKey = b.hasUnconfirmedKey || r.hasKey
		b.hasUnconfirmedBusyRun = b.hasUnconfirmedBusyRun || r.isBusy
	}
	if wait := time.Until(b.confirmAt); wait > 0 && len(b.unconfirmed) == 1 {
		time.AfterFunc(wait, func() {
			b.mutex.Lock()
			defer b.mutex.Unlock()
			b.hasWork.Signal()
		})
	}
}

// release ends a job that has handled so many messages. It returns true if the workers have nothing left to do.
func (b *buffer[T]) release(messages int, duration time.Duration) (isIdle bool) {
	b.mutex.Lock()
	defer b.mutex.Unlock()
	b.busyWorkers--
	if duration < prefetchTime {
		b.handled, b.handledAt = b.recentlyHandled()+float64(messages), time.Now()
	}
	b.signalRoom()
	return b.busyWorkers == 0 && len(b.queue) == 0 && len(b.unconfirmed) == 0
}

// withdraw removes the runs that have waited too long, or all once the buffer is closed, and returns their tasks.
func (b *buffer[T]) withdraw() (tasks []*task[T]) {
	b.mutex.Lock()
	defer b.mutex.Unlock()
	oldest := time.Now().Add(-maxQueueTime)
	b.queue = slices.DeleteFunc(b.queue, func(r *run[T]) bool {
		isLate := b.isClosed || r.queuedAt.Before(oldest)
		if isLate {
			tasks = append(tasks, r.tasks...)
		}
		return isLate
	})
	b.queuedMessages -= len(tasks)
	return tasks
}

// forget removes the tasks that are reported, and returns the held ones that are due for a renewal.
func (b *buffer[T]) forget(reported []*task[T]) (due []*task[T]) {
	b.mutex.Lock()
	defer b.mutex.Unlock()
	for _, t := range reported {
		delete(b.held, t)
	}
	now := time.Now()
	for t := range b.held {
		if t.renewAt.Before(now) {
			due = append(due, t)
		}
	}
	b.signalRoom()
	return due
}

func (b *buffer[T]) signalRoom() {
	if b.room() > 0 {
		b.hasRoom.Signal()
	}
}

// close lets the workers end, once they have confirmed their commits.
func (b *buffer[T]) close() {
	b.mutex.Lock()
	defer b.mutex.Unlock()
	b.isClosed = true
	b.hasWork.Broadcast()
	b.hasRoom.Broadcast()
}
