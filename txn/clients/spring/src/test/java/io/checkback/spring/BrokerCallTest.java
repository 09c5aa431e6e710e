package io.checkback.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.grpc.ClientCall;
import io.grpc.Metadata;
import io.grpc.Status;
import io.grpc.StatusRuntimeException;
import java.time.Duration;
import java.util.List;
import org.junit.jupiter.api.Test;

/** What the timeout for a first response limits. */
class BrokerCallTest {
    private boolean isCancelled;
    private final BrokerCall<String> call = BrokerCall.start(new SilentCall(), new Metadata(), "request");

    private final class SilentCall extends ClientCall<String, String> {
        @Override
        public void start(ClientCall.Listener<String> listener, Metadata headers) {}

        @Override
        public void request(int responses) {}

        @Override
        public void sendMessage(String request) {}

        @Override
        public void halfClose() {}

        @Override
        public void cancel(String message, Throwable cause) {
            isCancelled = true;
        }
    }

    @Test
    void callWithoutAResponseIsCancelled() {
        call.requireResponseWithin(Duration.ofMillis(1));
        assertTrue(isCancelled);
        var failure = assertThrows(StatusRuntimeException.class, call::awaitResponses);
        assertEquals(Status.Code.DEADLINE_EXCEEDED, failure.getStatus().getCode());
    }

    @Test
    void downloadOutlastsTheTimeoutOfItsFirstResponse() {
        call.onMessage("status");
        call.requireResponseWithin(Duration.ofMillis(1));
        call.onMessage("message");
        call.onClose(Status.OK, new Metadata());
        assertFalse(isCancelled);
        assertEquals(List.of("status", "message"), call.awaitResponses());
    }
}
