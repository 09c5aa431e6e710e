package io.checkback.spring;

import io.checkback.spring.InboxDatabase.CommitResult;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Deque;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Condition;
import java.util.concurrent.locks.Lock;
import java.util.concurrent.locks.ReentrantLock;
import java.util.function.LongSupplier;
import java.util.function.Predicate;
import java.util.function.Supplier;

/**
 * The messages that a consumer holds: how many more it receives, and what each worker does next. It does no IO.
 * docs/internals/consumers.md explains the rules.
 */
final class Buffer {
    /** The time in which the workers should handle the messages that wait for them. */
    static final long PREFETCH_TIME_NANOS = TimeUnit.MILLISECONDS.toNanos(100);
    static final int MAX_PREFETCH = 512;
    /** Stops the receives while confirmations or acknowledgements fall behind. The workers' own messages come on top. */
    static final int MAX_HELD = 4096;
    /** After this time a waiting message returns to the broker, where another consumer may be free. */
    static final long MAX_QUEUE_TIME_NANOS = TimeUnit.SECONDS.toNanos(1);
    /** Lets the commits of a busy consumer share a confirmation. */
    static final long CONFIRM_INTERVAL_NANOS = TimeUnit.MILLISECONDS.toNanos(50);
    /** A busy run waits for at most so many commits, so that its key keeps a share of the workers. */
    static final int BUSY_RUN_COMMITS = 16;

    /** A batch whose transaction has reported success, and is not confirmed yet. */
    record Commit(Batch batch, CommitResult result) {}

    /** Has either a batch to handle, or commits of one database to confirm. The other one is null. */
    record Job(Batch batch, List<Commit> commits) {}

    private final int workers;
    private final int batchSize;
    private final LongSupplier nanoTime;
    private final Lock lock = new ReentrantLock();
    private final Condition hasWork = lock.newCondition();
    private final Condition hasRoom = lock.newCondition();
    /** Has each message from its receive until its report. */
    private final Set<Task> held = new HashSet<>();
    private final Deque<Run> queue = new ArrayDeque<>();
    private final List<Commit> unconfirmed = new ArrayList<>();
    private boolean isClosed;
    private int queuedMessages;
    private int busyWorkers;
    private long confirmAtNanos;
    /** An idle worker wakes up when the next confirmation is due. One is enough. */
    private boolean awaitsConfirmation;
    /** Counts the messages of quick transactions, and fades with the prefetch time from {@link #handledAtNanos} on. */
    private double handled;
    private long handledAtNanos;

    Buffer(int workers, int batchSize, LongSupplier nanoTime) {
        this.workers = workers;
        this.batchSize = batchSize;
        this.nanoTime = nanoTime;
        this.confirmAtNanos = nanoTime.getAsLong();
        this.handledAtNanos = confirmAtNanos;
    }

    /** Returns the size of the next receive, or 0 once the buffer is closed. */
    int awaitRoom() {
        return locked(() -> {
            for (; !isClosed; hasRoom.awaitUninterruptibly()) {
                int room = room();
                if (room > 0) {
                    return room;
                }
            }
            return 0;
        });
    }

    /** Returns 0 while more messages wait than would be received, so that a backlog comes in large receives. Needs the lock. */
    int room() {
        int room = (workers - busyWorkers) * batchSize + Math.min((int) recentlyHandled(), MAX_PREFETCH) - queuedMessages;
        return room < queuedMessages || held.size() >= workers * batchSize + MAX_HELD ? 0 : room;
    }

    private double recentlyHandled() {
        return handled * Math.exp((double) (handledAtNanos - nanoTime.getAsLong()) / PREFETCH_TIME_NANOS);
    }

    /** Queues the runs of a receive. */
    void add(List<Run> runs) {
        change(() -> {
            for (var run : runs) {
                held.addAll(run.tasks);
                queue.addLast(run);
                noteQueued(run);
            }
        });
    }

    /** Queues runs again, before all others. */
    void resume(List<Run> runs) {
        change(() -> {
            for (int index = runs.size() - 1; index >= 0; index--) {
                queue.addFirst(runs.get(index));
                noteQueued(runs.get(index));
            }
        });
    }

    private void noteQueued(Run run) {
        run.queuedAtNanos = nanoTime.getAsLong();
        queuedMessages += run.tasks.size();
        hasWork.signal();
    }

    /** Waits for a worker's next job, which ends with {@link #release}. Returns null once the buffer is closed. */
    Job take() {
        return locked(() -> {
            var job = poll();
            for (; job == null && !isClosed; job = poll()) {
                awaitWork();
            }
            if (!unconfirmed.isEmpty() && !awaitsConfirmation) {
                // This job may be slow, so an idle worker takes over the wait.
                hasWork.signal();
            }
            signalRoom();
            return job;
        });
    }

    /** Returns null if a worker has nothing to do yet. Needs the lock. */
    Job poll() {
        boolean confirms = isConfirmationDue();
        if (!confirms && (isClosed || queue.isEmpty())) {
            return null;
        }
        busyWorkers++;
        return confirms ? new Job(null, takeCommits()) : new Job(takeBatch(), null);
    }

    private void awaitWork() {
        if (unconfirmed.isEmpty() || awaitsConfirmation) {
            hasWork.awaitUninterruptibly();
            return;
        }
        awaitsConfirmation = true;
        try {
            hasWork.awaitNanos(confirmAtNanos - nanoTime.getAsLong());
        } catch (InterruptedException meantForAHandler) {
            // Only a close ends a worker.
        }
        awaitsConfirmation = false;
    }

    /** Commits wait for the interval, unless the next message of a key may wait for them. */
    private boolean isConfirmationDue() {
        return !unconfirmed.isEmpty() && (isClosed || nanoTime.getAsLong() - confirmAtNanos >= 0
                || ((queue.isEmpty() || unconfirmed.size() >= BUSY_RUN_COMMITS) && hasUnconfirmed(run -> run.isBusy))
                || (queue.isEmpty() && busyWorkers == 0 && hasUnconfirmed(run -> run.hasKey)));
    }

    private boolean hasUnconfirmed(Predicate<Run> isWanted) {
        return unconfirmed.stream().anyMatch(commit -> commit.batch().runs().stream().anyMatch(isWanted));
    }

    /** The commits of other shards stay due, so a silent shard delays none of them. */
    private List<Commit> takeCommits() {
        var database = unconfirmed.get(0).batch().database();
        var taken = unconfirmed.stream().filter(it -> it.batch().database() == database).toList();
        unconfirmed.removeIf(it -> it.batch().database() == database);
        if (unconfirmed.isEmpty()) {
            confirmAtNanos = nanoTime.getAsLong() + CONFIRM_INTERVAL_NANOS;
        }
        return taken;
    }

    /** Takes the first message of the queue, and those that can share its transaction. */
    private Batch takeBatch() {
        var first = queue.getFirst().tasks.get(0);
        var runs = new ArrayList<Run>();
        var tasks = new ArrayList<Task>();
        for (var waiting = queue.iterator(); waiting.hasNext() && tasks.size() < first.maxBatchSize; ) {
            var run = waiting.next();
            run.taken = 0;
            for (var task : run.tasks) {
                if (tasks.size() == first.maxBatchSize || !first.canShareTransaction(task)) {
                    break;
                }
                tasks.add(task);
                run.taken++;
            }
            if (run.taken > 0) {
                runs.add(run);
                waiting.remove();
                queuedMessages -= run.tasks.size();
            }
        }
        return new Batch(runs, tasks);
    }

    /** Keeps a commit for the next confirmation. */
    void addCommit(Commit commit) {
        change(() -> unconfirmed.add(commit));
    }

    /** Ends a job that has handled so many messages. Returns true if the workers have nothing left to do. */
    boolean release(int messages, Duration duration) {
        return locked(() -> {
            busyWorkers--;
            if (duration.toNanos() < PREFETCH_TIME_NANOS) {
                handled = recentlyHandled() + messages;
                handledAtNanos = nanoTime.getAsLong();
            }
            signalRoom();
            return busyWorkers == 0 && queue.isEmpty() && unconfirmed.isEmpty();
        });
    }

    /** Removes the runs that have waited too long, or all once the buffer is closed, and returns their tasks. */
    List<Task> withdraw() {
        List<Task> tasks = new ArrayList<>();
        change(() -> {
            long nowNanos = nanoTime.getAsLong();
            for (var waiting = queue.iterator(); waiting.hasNext(); ) {
                var run = waiting.next();
                if (isClosed || nowNanos - run.queuedAtNanos > MAX_QUEUE_TIME_NANOS) {
                    tasks.addAll(run.tasks);
                    waiting.remove();
                }
            }
            queuedMessages -= tasks.size();
        });
        return tasks;
    }

    /** Removes the tasks that are reported, and returns those that are still held. */
    List<Task> forget(List<Task> reported) {
        return locked(() -> {
            reported.forEach(held::remove);
            signalRoom();
            return List.copyOf(held);
        });
    }

    /** Lets the workers end, once they have confirmed their commits. */
    void close() {
        change(() -> {
            isClosed = true;
            hasWork.signalAll();
            hasRoom.signalAll();
        });
    }

    private void signalRoom() {
        if (room() > 0) {
            hasRoom.signal();
        }
    }

    private void change(Runnable action) {
        locked(() -> {
            action.run();
            return null;
        });
    }

    private <T> T locked(Supplier<T> action) {
        lock.lock();
        try {
            return action.get();
        } finally {
            lock.unlock();
        }
    }
}
