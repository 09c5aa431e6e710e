package io.checkback.spring;

import java.time.Duration;

/**
 * What a consumer tells the broker about a message whose handler has thrown.
 *
 * @param outcome the metadata {@code x-checkback-outcome}. Without one, the broker retries after the invisible time.
 * @param suspend true if the message uses no attempt
 */
record FailureReport(String outcome, Duration invisibleTime, boolean suspend) {
    private static final Duration ORDERED_RETRY_DELAY = Duration.ofSeconds(1);

    static FailureReport of(Throwable failure, boolean isOrdered, CheckbackProperties properties) {
        var chosen = Causes.chosenOutcome(failure);
        if (chosen instanceof RetryAfterException retry) {
            return new FailureReport("later", retry.delay(), true);
        }
        if (chosen instanceof PermanentFailureException) {
            return new FailureReport("permanent", properties.invisibleTimeOrDefault(), false);
        }
        if (isOrdered) {
            return new FailureReport(null, ORDERED_RETRY_DELAY, true);
        }
        // An invisible time that the user has set replaces the group's retry policy.
        return new FailureReport(properties.invisibleTime() == null ? "failed" : null, properties.invisibleTimeOrDefault(), false);
    }
}
