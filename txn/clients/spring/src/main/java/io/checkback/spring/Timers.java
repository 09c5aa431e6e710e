package io.checkback.spring;

import java.time.Duration;

/** Measures deliveries. Knows no Micrometer, which may be absent. */
@FunctionalInterface
interface Timers {
    Timers NONE = (name, duration, tags) -> {};

    /** The tags alternate between names and values. */
    void add(String name, Duration duration, String... tags);

    default void time(String name, String group, String topic, Runnable work) {
        long startNanos = System.nanoTime();
        var outcome = "failure";
        try {
            work.run();
            outcome = "success";
        } catch (DatabaseUnavailableException outage) {
            outcome = "outage";
            throw outage;
        } finally {
            var duration = Duration.ofNanos(System.nanoTime() - startNanos);
            add(name, duration, "group", group, "topic", topic, "outcome", outcome);
        }
    }
}
