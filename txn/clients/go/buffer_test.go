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

func TestCommitIsConfirmedEarlyOnlyIfAKeyMayWait(t *testing.T) {
	for name, row := range map[string]struct {
		keys                 []string
		busyWorkers, commits int
		isDue                bool
	}{
		"no key":                         {[]string{""}, 0, 1, false},
		"key":                            {[]string{"a"}, 0, 1, true},
		"key beside a busy worker":       {[]string{"", "a"}, 1, 1, false},
		"busy key beside a busy worker":  {[]string{"", "a", "a"}, 1, 1, true},
		"busy key before a backlog":      {append([]string{"a", "a"}, make([]string, 99)...), 0, busyRunCommits - 1, false},
		"busy key behind enough commits": {append([]string{"a", "a"}, make([]string, 99)...), 0, busyRunCommits, true},
	} {
		b := filledBuffer(2, row.keys...)
		for range row.busyWorkers {
			b.take()
		}
		for range row.commits {
			commitNext(b)
		}
		if got := b.isConfirmationDue(); got != row.isDue {
			t.Errorf("%s: got %t", name, got)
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
