package io.checkback.spring;

import java.time.Duration;

/** Learns the result of each delivery that has had its turn, for example for metrics. Consumers call all beans of this type, concurrently. */
@FunctionalInterface
public interface DeliveryObserver {
    enum Outcome {
        HANDLED,
        DUPLICATE,
        /** The message uses an attempt, unless its consumer is ordered. */
        FAILED,
        /** The message returns to the broker without using an attempt, for example during an outage of its database. */
        POSTPONED
    }

    /** Runs before the acknowledgement. {@code duration} is that of the message's last transaction, or zero. */
    void afterDelivery(String group, ReceivedMessage message, Outcome outcome, Duration duration);
}
