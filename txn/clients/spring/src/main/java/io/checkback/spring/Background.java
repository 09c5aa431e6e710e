package io.checkback.spring;

import java.time.Duration;
import java.util.Collection;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import java.util.function.Consumer;

/** The starter's daemon threads. Idle ones end. */
final class Background {
    private static final ExecutorService THREADS = Executors.newCachedThreadPool(task -> newDaemon("checkback", task));

    private Background() {}

    static void run(Runnable task) {
        THREADS.execute(task);
    }

    /** Calls the action concurrently, and waits for all calls. */
    static <E> void forEach(Collection<E> elements, Consumer<E> action) {
        var calls = elements.stream().map(element -> CompletableFuture.runAsync(() -> action.accept(element), THREADS));
        CompletableFuture.allOf(calls.toArray(CompletableFuture<?>[]::new)).join();
    }

    /** Waits for the latch. Returns true if it opens within the timeout, or if this thread is interrupted. */
    static boolean endsWithin(CountDownLatch end, Duration timeout) {
        try {
            return end.await(timeout.toMillis(), TimeUnit.MILLISECONDS);
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
            return true;
        }
    }

    static Thread newDaemon(String name, Runnable task) {
        var thread = new Thread(null, task, name, 0, false);
        thread.setDaemon(true);
        return thread;
    }
}
