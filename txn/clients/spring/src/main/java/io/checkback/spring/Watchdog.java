package io.checkback.spring;

import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.locks.LockSupport;
import java.util.function.BiConsumer;
import java.util.function.Supplier;

/** Abandons the calls that have expired. One thread looks at all of them, so a call needs no thread or timer of its own. */
final class Watchdog {
    /** An expired call is abandoned at most this much later. */
    private static final long CHECK_INTERVAL_NANOS = TimeUnit.MILLISECONDS.toNanos(100);
    /** Each abandoned call keeps a thread. Beyond this limit, consumers wait for theirs. */
    private static final Semaphore ABANDONED_CALLS = new Semaphore(64);
    /** The running calls, and what follows their expiry. The thread that removes a call decides its end. */
    private static final Map<InboxCall, Runnable> RUNNING = new ConcurrentHashMap<>();
    private static final AtomicBoolean IS_WATCHING = new AtomicBoolean();

    private Watchdog() {}

    /**
     * Runs the work in this thread, and passes its result or its failure to {@code onEnd}. If the call expires first, another
     * thread calls {@code onEnd} and then {@code replaceThread}. This thread is not interrupted, and later returns false.
     */
    static <T> boolean supervise(InboxCall call, Supplier<T> work, BiConsumer<T, RuntimeException> onEnd, Runnable replaceThread) {
        call.isSupervised = true;
        RUNNING.put(call, () -> {
            onEnd.accept(null, call.abandon());
            replaceThread.run();
        });
        if (IS_WATCHING.compareAndSet(false, true)) {
            Background.run(Watchdog::watch);
        }
        T result = null;
        RuntimeException failure = null;
        try {
            result = work.get();
        } catch (Throwable thrown) {
            failure = call.asFailure(thrown);
        }
        // A handler may have interrupted its own thread, which would fail the next message.
        Thread.interrupted();
        if (RUNNING.remove(call) == null) {
            ABANDONED_CALLS.release();
            return false;
        }
        onEnd.accept(result, failure);
        return true;
    }

    /** Ends when no call runs. A call that begins in that moment either is seen here, or starts a new watch. */
    private static void watch() {
        do {
            try {
                while (!RUNNING.isEmpty()) {
                    LockSupport.parkNanos(CHECK_INTERVAL_NANOS);
                    RUNNING.forEach(Watchdog::abandonIfExpired);
                }
            } finally {
                IS_WATCHING.set(false);
            }
        } while (!RUNNING.isEmpty() && IS_WATCHING.compareAndSet(false, true));
    }

    private static void abandonIfExpired(InboxCall call, Runnable onExpiry) {
        if (call.isExpired() && ABANDONED_CALLS.tryAcquire()) {
            if (RUNNING.remove(call) == null) {
                ABANDONED_CALLS.release();
            } else {
                Background.run(onExpiry);
            }
        }
    }
}
