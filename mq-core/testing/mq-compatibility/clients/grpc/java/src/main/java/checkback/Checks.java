package checkback;

import java.time.Duration;
import java.util.concurrent.Callable;

/** Assertions, and waiting for conditions. */
final class Checks {
    private static final Duration TIMEOUT = Duration.ofSeconds(90);
    private static final int PAUSE_MILLIS = 50;

    private Checks() {
    }

    @FunctionalInterface
    interface Action {
        void run() throws Exception;
    }

    static void check(boolean holds, String failure) {
        if (!holds) {
            throw new AssertionError(failure);
        }
    }

    static void equal(Object actual, Object expected) {
        check(expected.equals(actual), actual + " instead of " + expected);
    }

    static void until(String what, Callable<Boolean> condition) throws Exception {
        long started = System.nanoTime();
        while (!condition.call()) {
            check(System.nanoTime() - started < TIMEOUT.toNanos(), "timed out waiting until " + what);
            Thread.sleep(PAUSE_MILLIS);
        }
    }

    /** Repeats a call until it returns, as a service does while its broker is away. */
    static <T> T retry(Callable<T> call) throws Exception {
        long started = System.nanoTime();
        while (true) {
            try {
                return call.call();
            } catch (Exception failure) {
                if (System.nanoTime() - started > TIMEOUT.toNanos()) {
                    throw failure;
                }
                Thread.sleep(PAUSE_MILLIS);
            }
        }
    }

    /** The action must fail, with this text in the exception or one of its causes. */
    static void isRefused(String text, Action action) {
        try {
            action.run();
        } catch (Exception refusal) {
            check(describe(refusal).contains(text), "refused without \"" + text + "\": " + describe(refusal));
            return;
        }
        throw new AssertionError("not refused with " + text);
    }

    /** The failure and its causes, in one line. */
    static String describe(Throwable failure) {
        String own = failure.toString().replace('\n', ' ');
        return failure.getCause() == null ? own : own + "; caused by " + describe(failure.getCause());
    }
}
