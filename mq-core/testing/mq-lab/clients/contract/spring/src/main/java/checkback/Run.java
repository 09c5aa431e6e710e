package checkback;

import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Semaphore;

/** One line {@code CASE KEY} from the harness, and the point at which its thread stops. */
record Run(String name, String key) {
    static final ThreadLocal<Run> CURRENT = new ThreadLocal<>();
    private static final Map<String, Semaphore> RESUMED = new ConcurrentHashMap<>();

    /** Waits for {@code resume KEY} if the current thread's case has this name. */
    static void stopIf(String name) {
        var run = CURRENT.get();
        if (run.name.equals(name)) {
            System.out.println(run.key + " stopped");
            resumed(run.key).acquireUninterruptibly();
        }
    }

    static Semaphore resumed(String key) {
        return RESUMED.computeIfAbsent(key, it -> new Semaphore(0));
    }
}
