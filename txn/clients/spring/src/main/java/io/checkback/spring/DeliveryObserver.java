package io.checkback.spring;

import java.time.Duration;

/** Learns the result of each delivery that has had its turn, for example for metrics. Consumers call all beans of this type, concurrently. */
@FunctionalInterface
public interface DeliveryObserver {
    enum Outcome {
        HANDLED,
        DUPLICATE,
        /** The message uses an attempt, unless its consumer is ordered. After a permanent failure it is a dead letter. */
        FAILED,
        /** The message returns to the broker without using an attempt, for example in an outage or after a {@link RetryAfterException}. */
        POSTPONED
    }

    /**
     * Runs before the acknowledgement, and all of the consumer's acknowledgements wait for it. {@code duration} is that of the
     * message's last transaction or call, or zero.
     */
    void afterDelivery(String group, ReceivedMessage message, Outcome outcome, Duration duration);
}
