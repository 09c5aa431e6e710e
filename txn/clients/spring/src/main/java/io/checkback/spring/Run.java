package io.checkback.spring;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;

/**
 * The unfinished messages of one receive and order key, in their order. A message without a key is a run by itself. The
 * broker delivers no second run of a key, so different runs never wait for each other.
 */
final class Run {
    final List<Task> tasks = new ArrayList<>();
    /** Counts its first tasks, which are in a batch. */
    int taken;
    /** The broker holds its successors back until it is acknowledged. */
    boolean hasKey;
    /** It came with several messages, so the broker probably has more of its key. */
    boolean isBusy;
    long queuedAtNanos;

    /** Divides the tasks of a receive. An ordered consumer has a run for each queue. */
    static List<Run> divide(List<Task> tasks, boolean isOrdered) {
        var runs = new ArrayList<Run>();
        var byKey = new HashMap<Object, Run>();
        for (var task : tasks) {
            Object key = isOrdered ? Integer.valueOf(task.queue) : task.message.orderKey();
            var run = key == null ? new Run() : byKey.computeIfAbsent(key, it -> new Run());
            if (run.tasks.isEmpty()) {
                run.hasKey = key != null;
                runs.add(run);
            } else {
                run.isBusy = true;
            }
            run.tasks.add(task);
        }
        return runs;
    }
}
