package io.checkback.spring;

import io.checkback.spring.Buffer.Commit;
import io.checkback.spring.DeliveryObserver.Outcome;
import io.checkback.spring.InboxDatabase.CommitResult;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Deque;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Consumer;
import org.apache.commons.logging.Log;
import org.apache.commons.logging.LogFactory;

/** A consumer's workers: they handle batches and confirm commits, and decide what follows a failure. */
final class Dispatcher {
    private static final Log LOG = LogFactory.getLog(Dispatcher.class);
    /** Without a growing delay, the backlog of a shard that is down would keep all workers busy. */
    private static final Duration MAX_RETURN_DELAY = Duration.ofMinutes(1);
    private static final int MAX_SUSPECTS = 1024;

    private final ConsumerOptions options;
    /** Empty for all messages. */
    private final Set<String> tags;
    private final Handler handler;
    private final Buffer buffer;
    /** Takes the tasks that have ended, and must copy their list. */
    private final Consumer<List<Task>> report;
    private final Runnable requestFlush;
    private final CountDownLatch workers;
    private final AtomicInteger nextThread = new AtomicInteger();
    /** The ids of the messages whose first try has ended in doubt, and that are being tried again. */
    private final Deque<String> suspects = new ArrayDeque<>();

    Dispatcher(ConsumerOptions options, Handler handler, Buffer buffer, Consumer<List<Task>> report, Runnable requestFlush) {
        this.options = options;
        this.tags = options.tagSet();
        this.handler = handler;
        this.buffer = buffer;
        this.report = report;
        this.requestFlush = requestFlush;
        this.workers = new CountDownLatch(options.concurrency());
    }

    /** Returns a latch that opens once the buffer is closed and all workers have ended. */
    CountDownLatch start() {
        for (int number = 0; number < options.concurrency(); number++) {
            startWorker();
        }
        return workers;
    }

    /** The thread is a daemon, because a handler may never return. */
    private void startWorker() {
        Background.newDaemon("checkback-" + options.group() + "-" + nextThread.getAndIncrement(), this::work).start();
    }

    private void work() {
        for (var job = buffer.take(); job != null; job = buffer.take()) {
            boolean isStillWorker = job.batch() != null ? handle(job.batch()) : confirm(job.commits());
            if (!isStillWorker) {
                return;
            }
        }
        workers.countDown();
    }

    /** Returns false if the watchdog has replaced this thread. */
    private boolean handle(Batch batch) {
        batch.tasks().forEach(this::locate);
        if (!batch.tasks().stream().allMatch(batch.tasks().get(0)::canShareTransaction)) {
            buffer.resume(batch.runs());
            release(0, Duration.ZERO);
            return true;
        }
        var database = batch.database();
        if (database != null && !database.isAvailable()) {
            postpone(batch);
            release(batch.tasks().size(), Duration.ZERO);
            return true;
        }
        var call = database == null ? InboxCall.ofHandler(handler.timeout()) : database.newCall();
        long beganNanos = System.nanoTime();
        return Watchdog.<CommitResult>supervise(call, () -> handler.call(call, batch), (result, failure) -> {
            var duration = Duration.ofNanos(System.nanoTime() - beganNanos);
            batch.tasks().forEach(it -> it.duration = duration);
            afterCall(batch, result, failure, call.isInDoubt());
            release(batch.tasks().size(), duration);
        }, this::startWorker);
    }

    /** Finds the row and the database of a message, or its defect. A worker does that, because the application's code may block. */
    private void locate(Task task) {
        try {
            // A retry may come from a member of the group that had other tags.
            if (!tags.isEmpty() && !tags.contains(task.message.tag())) {
                throw new CheckbackException("the message has the tag " + task.message.tag() + ", but this consumer subscribes to "
                        + options.tags() + ": run a consumer of the group with that tag");
            }
            if (handler.inbox() != null && task.database == null && task.defect == null) {
                task.row = handler.inbox().rowOf(options.group(), task.message);
                task.database = handler.inbox().databaseOf(task.message);
            }
        } catch (RuntimeException defect) {
            task.defect = defect;
        } catch (Throwable thrown) {
            task.defect = new CheckbackException("the message's key or shard has thrown " + thrown, thrown);
        }
    }

    private void afterCall(Batch batch, CommitResult result, RuntimeException failure, boolean isInDoubt) {
        if (failure == null && batch.database() == null) {
            batch.tasks().forEach(it -> it.outcome = Outcome.HANDLED);
            finish(List.of(batch));
        } else if (failure == null) {
            buffer.addCommit(new Commit(batch, result));
        } else if (batch.database() != null && failure instanceof DatabaseUnavailableException outage) {
            if (outage.isRowLocked) {
                postpone(batch);
            } else {
                beginOutage(batch, outage);
            }
        } else {
            retryOrFail(batch, failure, isInDoubt);
        }
    }

    /** Returns false if the watchdog has replaced this thread. */
    private boolean confirm(List<Commit> commits) {
        var database = commits.get(0).batch().database();
        List<InboxRow> rows = commits.stream().flatMap(it -> it.batch().rows().stream()).toList();
        List<CommitResult> results = commits.stream().map(Commit::result).toList();
        var call = database.newCall();
        return Watchdog.<Set<ByteBuffer>>supervise(call, () -> database.confirm(call, rows, results), (keys, outage) -> {
            if (outage == null) {
                afterConfirmation(commits, keys);
            } else {
                commits.forEach(it -> beginOutage(it.batch(), outage));
            }
            release(0, Duration.ZERO);
        }, this::startWorker);
    }

    private void afterConfirmation(List<Commit> commits, Set<ByteBuffer> keys) {
        var confirmed = new ArrayList<Batch>();
        for (var commit : commits) {
            var tasks = commit.batch().tasks();
            if (tasks.stream().allMatch(it -> keys.contains(ByteBuffer.wrap(it.row.rowKey())))) {
                tasks.forEach(it -> it.outcome = commit.result().isNew() ? Outcome.HANDLED : Outcome.DUPLICATE);
                confirmed.add(commit.batch());
            } else {
                retryOrFail(commit.batch(), new CheckbackException(Inbox.NOT_COMMITTED), true);
            }
        }
        finish(confirmed);
    }

    private void release(int messages, Duration duration) {
        if (buffer.release(messages, duration)) {
            requestFlush.run();
        }
    }

    /** Reports batches, and lets their runs continue. They wait until now, because a failover may lose an unconfirmed commit. */
    private void finish(List<Batch> batches) {
        var tasks = new ArrayList<Task>();
        var unfinished = new ArrayList<Run>();
        boolean endsBusyRun = false;
        for (var batch : batches) {
            tasks.addAll(batch.tasks());
            for (var run : batch.runs()) {
                run.tasks.subList(0, run.taken).clear();
                if (run.tasks.isEmpty()) {
                    endsBusyRun |= run.isBusy;
                } else {
                    unfinished.add(run);
                }
            }
        }
        report.accept(tasks);
        if (endsBusyRun) {
            requestFlush.run();
        }
        buffer.resume(unfinished);
    }

    private void retryOrFail(Batch batch, RuntimeException failure, boolean isInDoubt) {
        var tasks = batch.tasks();
        if (tasks.size() == 1) {
            var id = tasks.get(0).message.id();
            var chosen = Causes.chosenOutcome(failure);
            if (!isInDoubt || chosen != null || isSecondFailure(id)) {
                tasks.get(0).failure = failure;
                stop(batch, chosen instanceof RetryAfterException ? Outcome.POSTPONED : Outcome.FAILED);
                return;
            }
            // Only another try tells an outage, or a commit that has happened, from a message that breaks its connection.
            LOG.warn("message " + id + " failed and is tried again at once: " + failure);
        }
        // Each half with a message that hangs would wait for the whole timeout again.
        int size = failure instanceof InboxCall.AbandonedException ? 1 : (tasks.size() + 1) / 2;
        tasks.forEach(it -> it.maxBatchSize = size);
        buffer.resume(batch.runs());
    }

    private synchronized boolean isSecondFailure(String id) {
        if (suspects.remove(id)) {
            return true;
        }
        suspects.add(id);
        if (suspects.size() > MAX_SUSPECTS) {
            suspects.pop();
        }
        return false;
    }

    private void beginOutage(Batch batch, RuntimeException cause) {
        if (batch.database().outage.record()) {
            LOG.warn("group " + options.group() + " waits for the database: " + cause.getMessage(), cause.getCause());
        }
        postpone(batch);
    }

    private void postpone(Batch batch) {
        var delay = batch.database().outage.pause(MAX_RETURN_DELAY);
        batch.tasks().forEach(it -> it.returnDelay = delay);
        stop(batch, Outcome.POSTPONED);
    }

    /** Ends a batch without its effect. The later messages of its runs go back, too. */
    private void stop(Batch batch, Outcome outcome) {
        batch.tasks().forEach(it -> it.outcome = outcome);
        batch.runs().forEach(it -> report.accept(it.tasks));
    }
}
