// A received message, and the messages that must be handled with it or after it.

package checkback

import (
	"time"

	"checkback.example/checkback/internal/wire"
)

// unstartedReturnDelay is short, because the broker itself holds a message behind the unfinished one of its key.
const unstartedReturnDelay = 100 * time.Millisecond

// task is a received message, and what has become of it.
type task[T any] struct {
	delivery Delivery
	// system has the receipt handle. Only the reporter uses it, because a renewal may replace the handle.
	system  *wire.SystemProperties
	renewAt time.Time
	// defect says why the message cannot be handled.
	defect error
	// database is nil until a worker has located the message, and if that has a defect or needs no transaction.
	database *database[T]
	row      inboxRow
	// maxBatchSize shrinks when a batch with this message fails.
	maxBatchSize int
	outcome      outcome
	err          error
	returnDelay  time.Duration
}

func newTask[T any](message *wire.Message, batchSize int, renewAt time.Time) *task[T] {
	return &task[T]{
		delivery: newDelivery(message), system: message.GetSystemProperties(), renewAt: renewAt,
		maxBatchSize: batchSize, outcome: outcomePostponed, returnDelay: unstartedReturnDelay,
	}
}

func (t *task[T]) canShareTransaction(other *task[T]) bool {
	return t == other || (t.database == other.database && t.maxBatchSize == other.maxBatchSize && t.defect == nil && other.defect == nil)
}

// run has the unfinished messages of one receive and order key, in their order. A message without a key is a run by itself.
// The broker delivers no second run of a key, so different runs never wait for each other.
type run[T any] struct {
	tasks []*task[T]
	// taken counts its first tasks, which are in a batch.
	taken int
	// hasKey means that the broker holds its successors back until it is acknowledged.
	hasKey bool
	// isBusy means that it came with several messages, so the broker probably has more of its key.
	isBusy   bool
	queuedAt time.Time
}

// newRuns divides the tasks of a receive. An ordered consumer has a run for each queue.
func newRuns[T any](tasks []*task[T], isOrdered bool) (runs []*run[T]) {
	byKey := map[any]*run[T]{}
	for _, t := range tasks {
		var key any = t.delivery.OrderKey
		if isOrdered {
			key = t.system.GetQueueId()
		}
		if earlier := byKey[key]; earlier != nil && key != "" {
			earlier.tasks = append(earlier.tasks, t)
			earlier.isBusy = true
		} else {
			byKey[key] = &run[T]{tasks: []*task[T]{t}, hasKey: key != ""}
			runs = append(runs, byKey[key])
		}
	}
	return runs
}

// batch has the runs whose taken tasks share a transaction.
type batch[T any] []*run[T]

func (b batch[T]) tasks() (tasks []*task[T]) {
	for _, r := range b {
		tasks = append(tasks, r.tasks[:r.taken]...)
	}
	return tasks
}

func (b batch[T]) setOutcome(result outcome) {
	for _, t := range b.tasks() {
		t.outcome = result
	}
}

func (b batch[T]) database() *database[T] { return b[0].tasks[0].database }

// commit is a batch whose transaction has reported success, and is not confirmed yet.
type commit[T any] struct {
	batch  batch[T]
	result commitResult
}
