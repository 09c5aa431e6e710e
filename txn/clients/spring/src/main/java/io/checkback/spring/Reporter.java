package io.checkback.spring;

import io.checkback.spring.DeliveryObserver.Outcome;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.function.Function;
import org.apache.commons.logging.Log;
import org.apache.commons.logging.LogFactory;

/** Tells the broker what has become of a consumer's messages, and renews the unfinished ones. */
final class Reporter {
    private static final Log LOG = LogFactory.getLog(Reporter.class);
    /** Lets the messages of a busy consumer share an acknowledgement, which costs the broker a sync. */
    private static final Duration REPORT_INTERVAL = Duration.ofMillis(10);
    /** This is well below the shortest invisible time, and below the time for which a run may wait. */
    private static final Duration RENEWAL_CHECK_INTERVAL = Duration.ofMillis(250);
    /** The broker's limit for one acknowledgement. */
    private static final int MAX_ACK_ENTRIES = 1024;
    private static final String HIDE = "change an invisible time";

    private final ConsumerOptions options;
    private final CheckbackProperties properties;
    private final List<DeliveryObserver> observers;
    private final BrokerClient broker;
    private final Buffer buffer;
    private final List<Task> ended = new ArrayList<>();
    private final Semaphore added = new Semaphore(0);
    private final Semaphore urgent = new Semaphore(0);
    private volatile boolean isClosed;

    Reporter(InboxConsumerFactory factory, ConsumerOptions options, BrokerClient broker, Buffer buffer) {
        this.options = options;
        this.properties = factory.properties;
        this.observers = factory.observers;
        this.broker = broker;
        this.buffer = buffer;
    }

    /** Returns when a message must be renewed whose invisible time begins now. */
    static long nextRenewalNanos(CheckbackProperties properties) {
        return System.nanoTime() + properties.invisibleTimeOrDefault().toNanos() / 3;
    }

    /** Takes tasks that have their outcomes, and those that go back without a turn. */
    void add(List<Task> tasks) {
        synchronized (ended) {
            ended.addAll(tasks);
        }
        added.release();
    }

    /** Ends the pause between two reports. */
    void requestFlush() {
        urgent.release();
    }

    /** Lets {@link #run} report once more, and return the messages that have not ended. */
    void close() {
        isClosed = true;
        added.release();
        urgent.release();
    }

    void run() {
        while (!isClosed) {
            await(added, RENEWAL_CHECK_INTERVAL);
            attempt("report messages", () -> renew(flush()));
            await(urgent, REPORT_INTERVAL);
        }
        changeAll(flush(), task -> broker.hide(task, Task.UNSTARTED_RETURN_DELAY, true));
    }

    private static void await(Semaphore signal, Duration timeout) {
        try {
            signal.tryAcquire(timeout.toNanos(), TimeUnit.NANOSECONDS);
        } catch (InterruptedException meantForAnObserver) {
            // Only a close ends the reporter.
        }
        signal.drainPermits();
    }

    /** Returns the tasks that the consumer still holds. */
    private List<Task> flush() {
        // This comes first, so that no withdrawn message is reported before an earlier one of its key.
        var withdrawn = buffer.withdraw();
        List<Task> tasks;
        synchronized (ended) {
            tasks = new ArrayList<>(ended);
            ended.clear();
        }
        tasks.forEach(this::observe);
        tasks.addAll(withdrawn);
        // The broker must know that a key's earlier messages are finished before it hears of a failure.
        var finished = tasks.stream().filter(Task::isFinished).toList();
        for (int from = 0; from < finished.size(); from += MAX_ACK_ENTRIES) {
            var part = finished.subList(from, Math.min(from + MAX_ACK_ENTRIES, finished.size()));
            attempt("acknowledge messages", () -> broker.acknowledge(part));
        }
        changeAll(tasks.stream().filter(it -> !it.isFinished()).toList(), this::giveBack);
        return buffer.forget(tasks);
    }

    private void observe(Task task) {
        if (task.outcome != null) {
            for (var observer : observers) {
                attempt("call an observer", () -> observer.afterDelivery(options.group(), task.message, task.outcome, task.duration));
            }
        }
    }

    private Runnable giveBack(Task task) {
        if (task.failure == null) {
            return broker.hide(task, task.returnDelay, true);
        }
        if (task.outcome == Outcome.FAILED) {
            LOG.error("message " + task.message.id() + " of " + options.topic() + " (queue " + task.queue + ", offset " + task.offset
                    + ", attempt " + task.message.attempt() + ") was not handled by group " + options.group(), task.failure);
        }
        return broker.report(task, FailureReport.of(task.failure, options.ordered(), properties));
    }

    private void renew(List<Task> held) {
        long nowNanos = System.nanoTime();
        changeAll(held.stream().filter(it -> nowNanos - it.renewAtNanos > 0).toList(), task -> {
            task.renewAtNanos = nextRenewalNanos(properties);
            return broker.hide(task, properties.invisibleTimeOrDefault(), false);
        });
    }

    /** Sends a change of each task's invisible time, and then waits for all responses. */
    private void changeAll(List<Task> tasks, Function<Task, Runnable> send) {
        var responses = new ArrayList<Runnable>();
        tasks.forEach(task -> attempt(HIDE, () -> responses.add(send.apply(task))));
        responses.forEach(response -> attempt(HIDE, response));
    }

    /** Logs a failure, because the broker delivers an unreported message again. */
    void attempt(String action, Runnable call) {
        try {
            call.run();
        } catch (RuntimeException | Error failure) {
            LOG.warn("group " + options.group() + " cannot " + action + ": " + failure);
        }
    }
}
