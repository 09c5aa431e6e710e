package checkback;

import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Semaphore;

/** One line {@code CASE KEY ARGUMENT...} from the harness, and the point at which its thread stops. */
record Run(String name, String key, List<String> arguments) {
    static final ThreadLocal<Run> CURRENT = new ThreadLocal<>();
    private static final Map<String, Semaphore> RESUMED = new ConcurrentHashMap<>();

    /** Waits for {@code resume KEY} if the current thread's case has this name. */
    static void stopIf(String name) {
        var run = CURRENT.get();
        if (run.name.equals(name)) {
            stop(run.key);
        }
    }

    static void stop(String key) {
        System.out.println(key + " stopped");
        resumed(key).acquireUninterruptibly();
        // A handler that runs again does not wait again.
        resumed(key).release();
    }

    /** Returns the value of the argument {@code NAME=VALUE}. */
    Optional<String> option(String name) {
        var prefix = name + "=";
        return arguments.stream().filter(it -> it.startsWith(prefix)).map(it -> it.substring(prefix.length())).findFirst();
    }

    static Semaphore resumed(String key) {
        return RESUMED.computeIfAbsent(key, it -> new Semaphore(0));
    }
}
