package io.checkback.spring;

import java.time.Duration;
import java.util.Objects;

/**
 * A listener throws this to get its message again after a delay, without using an attempt. Its transaction rolls back,
 * and the later messages of the order key wait. It also counts as the cause of another exception.
 */
public class RetryAfterException extends RuntimeException {
    private static final long serialVersionUID = 1;
    /** The longest time for which the broker hides a message. */
    private static final Duration MAX_DELAY = Duration.ofHours(12);

    private final Duration delay;

    /** A negative delay counts as zero, and one above 12 hours as 12 hours. */
    public RetryAfterException(Duration delay) {
        super("the handler has asked for a retry after " + clamp(delay));
        this.delay = clamp(delay);
    }

    /** Returns the delay, which is from zero to 12 hours. */
    public Duration delay() {
        return delay;
    }

    private static Duration clamp(Duration delay) {
        if (Objects.requireNonNull(delay, "the delay is null").isNegative()) {
            return Duration.ZERO;
        }
        return delay.compareTo(MAX_DELAY) > 0 ? MAX_DELAY : delay;
    }
}
