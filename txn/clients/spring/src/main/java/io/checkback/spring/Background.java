package io.checkback.spring;

import java.time.Duration;
import java.util.Collection;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.function.Consumer;
import java.util.function.Supplier;

/** The starter's daemon threads. Idle ones end. */
final class Background {
    private static final ExecutorService THREADS = Executors.newCachedThreadPool(Background::newThread);
    private static final ScheduledThreadPoolExecutor TIMER = new ScheduledThreadPoolExecutor(1, Background::newThread);

    static {
        TIMER.setRemoveOnCancelPolicy(true);
        TIMER.setKeepAliveTime(1, TimeUnit.MINUTES);
        TIMER.allowCoreThreadTimeOut(true);
    }

    private Background() {}

    static void run(Runnable task) {
        THREADS.execute(task);
    }

    static <T> CompletableFuture<T> start(Supplier<T> task) {
        return CompletableFuture.supplyAsync(task, THREADS);
    }

    /** Calls the action concurrently, and waits for all calls. */
    static <E> void forEach(Collection<E> elements, Consumer<E> action) {
        var calls = elements.stream().map(element -> CompletableFuture.runAsync(() -> action.accept(element), THREADS));
        CompletableFuture.allOf(calls.toArray(CompletableFuture<?>[]::new)).join();
    }

    /** Repeats a task, which may block, with a pause before each run. Returns the action that ends the repetition. */
    static Runnable repeat(Duration pause, Runnable task) {
        var end = new CountDownLatch(1);
        Runnable loop = () -> {
            do {
                task.run();
            } while (!endsWithin(end, pause));
        };
        var start = TIMER.schedule(() -> run(loop), pause.toMillis(), TimeUnit.MILLISECONDS);
        return () -> {
            start.cancel(false);
            end.countDown();
        };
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

    private static Thread newThread(Runnable task) {
        var thread = new Thread(null, task, "checkback", 0, false);
        thread.setDaemon(true);
        return thread;
    }
}
