package io.checkback.spring;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;

import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;

/** The idempotency key, which is the same in all languages. */
class ReceivedMessageTest {
    @Test
    void idempotencyKeyCoversTopicTagKeysAndBody() {
        assertEquals("ID-5f814ad4", message("card", List.of("b", "a")).idempotencyKey());
        assertEquals("ID-ccb2f895", message(null, List.of()).idempotencyKey());
    }

    private static ReceivedMessage message(String tag, List<String> keys) {
        return new ReceivedMessage("ID", "PAID", "123456789".getBytes(UTF_8), tag, keys, Map.of(), 0, 1);
    }
}
