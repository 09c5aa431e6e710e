package io.checkback.spring;

import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

/** The starter's daemon threads. Each consumer has one, and each slow handler up to two. Idle threads end. */
final class Background {
    private static final ExecutorService WORKERS = Executors.newCachedThreadPool(Background::newThread);
    private static final ScheduledThreadPoolExecutor TIMER = new ScheduledThreadPoolExecutor(1, Background::newThread);

    static {
        TIMER.setRemoveOnCancelPolicy(true);
        TIMER.setKeepAliveTime(1, TimeUnit.MINUTES);
        TIMER.allowCoreThreadTimeOut(true);
    }

    private Background() {}

    /** Repeats a task, which may block, with a pause before each run. Returns the action that ends the repetition. */
    static Runnable repeat(long pauseMs, Runnable task) {
        var end = new CountDownLatch(1);
        Runnable loop = () -> {
            do {
                task.run();
            } while (!endsWithin(end, pauseMs));
        };
        var start = TIMER.schedule(() -> WORKERS.execute(loop), pauseMs, TimeUnit.MILLISECONDS);
        return () -> {
            start.cancel(false);
            end.countDown();
        };
    }

    /** Runs the task in the background. Returns false if it throws or times out. A timeout does not cancel it. */
    static boolean succeedsWithin(long timeoutMs, Runnable task) {
        try {
            WORKERS.submit(task).get(timeoutMs, TimeUnit.MILLISECONDS);
            return true;
        } catch (ExecutionException | TimeoutException failure) {
            return false;
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
            return false;
        }
    }

    /** Waits for the latch. Returns true if it opens within the timeout, or if this thread is interrupted. */
    static boolean endsWithin(CountDownLatch end, long timeoutMs) {
        try {
            return end.await(timeoutMs, TimeUnit.MILLISECONDS);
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
