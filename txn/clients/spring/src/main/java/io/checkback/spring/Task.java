package io.checkback.spring;

import io.checkback.spring.DeliveryObserver.Outcome;
import java.time.Duration;

/** A received message, and what has become of it. The receiver, a worker and the reporter own it in turn, so it has no lock. */
final class Task {
    /** This is short, because the broker itself holds a message behind the unfinished one of its key. */
    static final Duration UNSTARTED_RETURN_DELAY = Duration.ofMillis(100);

    final ReceivedMessage message;
    final int queue;
    final long offset;
    /** Only the reporter uses these two, also while a worker has the task. A renewal replaces the handle. */
    String receiptHandle;
    long renewAtNanos;
    /** Why the message cannot be handled, or null. */
    RuntimeException defect;
    /** Null until a worker has located the message, and if that has a defect or needs no transaction. */
    InboxDatabase database;
    InboxRow row;
    /** Shrinks when a batch with this message fails. */
    int maxBatchSize = 1;
    /** Null until the message has had its turn. */
    Outcome outcome;
    /** Null unless the message has failed, or its handler has asked for a retry. */
    RuntimeException failure;
    Duration duration = Duration.ZERO;
    Duration returnDelay = UNSTARTED_RETURN_DELAY;

    Task(ReceivedMessage message, int queue, long offset, String receiptHandle) {
        this.message = message;
        this.queue = queue;
        this.offset = offset;
        this.receiptHandle = receiptHandle;
    }

    boolean canShareTransaction(Task other) {
        return this == other || (database == other.database && maxBatchSize == other.maxBatchSize && defect == null && other.defect == null);
    }

    boolean isFinished() {
        return outcome == Outcome.HANDLED || outcome == Outcome.DUPLICATE;
    }
}
