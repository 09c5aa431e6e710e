package io.checkback.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.checkback.spring.BrokerClient.StatusException;
import io.checkback.spring.BrokerClient.UnreachableException;
import io.checkback.spring.wire.Code;
import java.util.Optional;
import org.junit.jupiter.api.Test;

/** Which results of a receive make a consumer unhealthy. */
class BrokerHealthTest {
    private static final StatusException REJECTION = new StatusException("no such group", Code.CONSUMER_GROUP_NOT_FOUND_VALUE);
    private static final UnreachableException OUTAGE = new UnreachableException("connection refused", null);

    private final BrokerHealth health = new BrokerHealth("127.0.0.1:8081");

    @Test
    void rejectionOutlastsAnUnreachableBroker() {
        health.recordFailure(REJECTION);
        health.recordFailure(OUTAGE);
        assertEquals(Optional.of("is rejected by the broker: no such group"), health.problem());
    }

    @Test
    void acceptedReceiveEndsARejection() {
        health.recordFailure(REJECTION);
        health.recordSuccess();
        assertEquals(Optional.empty(), health.problem());
    }

    @Test
    void throttlingIsNoRejection() {
        health.recordFailure(new StatusException("slow down", Code.TOO_MANY_REQUESTS_VALUE));
        assertEquals(Optional.empty(), health.problem());
    }

    @Test
    void rejectionAfterAnOutageIsLoggedOnce() {
        health.recordFailure(OUTAGE);
        assertTrue(health.recordFailure(REJECTION));
        assertFalse(health.recordFailure(REJECTION));
    }
}
