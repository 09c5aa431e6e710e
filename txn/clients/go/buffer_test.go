package checkback

import (
	"testing"
	"time"
)

// filledBuffer has a message for each key. The empty key stands for none.
func filledBuffer(workers int, keys ...string) *buffer[int] {
	b := newBuffer[int](workers, 1)
	var tasks []*task[int]
	for _, key := range keys {
		tasks = append(tasks, &task[int]{delivery: Delivery{OrderKey: key}, maxBatchSize: 1})
	}
	b.add(newRuns(tasks, false))
	return b
}

// commitNext commits the next batch, long before a confirmation is due by time.
func commitNext(b *buffer[int]) {
	next, _ := b.take()
	b.confirmAt = time.Now().Add(time.Hour)
	b.addCommit(commit[int]{batch: next.batch})
	b.release(1, time.Second)
}

func TestOneKeyLeavesRoomForTheOtherWorkers(t *testing.T) {
	b := filledBuffer(4, "a", "a", "a", "a")
	b.take()
	if room := b.awaitRoom(); room != 3 {
		t.Errorf("got %d", room)
	}
}

func TestOnlyQuickHandlersReceiveAhead(t *testing.T) {
	for duration, want := range map[time.Duration]int{time.Millisecond: 1 + maxPrefetch, time.Second: 1} {
		b := filledBuffer(1, "")
		b.take()
		// So many that they do not fade during the test.
		b.release(1e18, duration)
		if room := b.awaitRoom(); room != want {
			t.Errorf("%s: got %d, want %d", duration, room, want)
		}
	}
}

func TestCommitsOfABacklogShareOneConfirmation(t *testing.T) {
	b := filledBuffer(1, "", "a", "b")
	for range 3 {
		commitNext(b)
	}
	if next, _ := b.take(); len(next.commits) != 3 {
		t.Errorf("got %+v", next)
	}
}

func TestCommitWaitsForABusyWorkerUnlessItsKeyHasMore(t *testing.T) {
	for want, keys := range map[bool][]string{false: {"", "a"}, true: {"", "a", "a"}} {
		b := filledBuffer(2, keys...)
		b.take()
		commitNext(b)
		if got := b.isConfirmationDue(); got != want {
			t.Errorf("%q: got %t", keys, got)
		}
	}
}

func TestOnlyRunsThatHaveWaitedTooLongAreWithdrawn(t *testing.T) {
	b := filledBuffer(1, "a", "b", "a")
	b.queue[0].queuedAt, b.queue[1].queuedAt = time.Now().Add(-2*maxQueueTime), time.Now().Add(time.Hour)
	if withdrawn := b.withdraw(); len(withdrawn) != 2 || withdrawn[1].delivery.OrderKey != "a" {
		t.Errorf("got %+v", withdrawn)
	}
}
