package io.checkback.spring;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import org.apache.rocketmq.common.message.MessageAccessor;
import org.apache.rocketmq.common.message.MessageExt;
import org.junit.jupiter.api.Test;

/** The identity of a message, as the SQL contract defines it. */
class InboxRowTest {
    private static final InboxRow EXPECTED = new InboxRow("points", "PAID", "", "ID#cbf43926", "ID", 0xcbf43926L, 0);

    @Test
    void keyIsTheUniqueIdWithTheUnsignedCrc() {
        assertEquals(EXPECTED, InboxRow.of("points", message("PAID")));
    }

    @Test
    void fingerprintMatchesTheExampleOfTheContract() {
        var message = message("PAID");
        message.setKeys("b a");
        message.putUserProperty("x-acme-span", "1");
        assertEquals(0x83c9fa2aL, InboxRow.of("points", message).fingerprint());
    }

    @Test
    void retryHasTheRowOfTheOriginal() {
        var retry = message("%RETRY%points");
        MessageAccessor.putProperty(retry, "RETRY_TOPIC", "PAID");
        assertEquals(EXPECTED, InboxRow.of("points", retry));
    }

    @Test
    void businessKeyOver1024BytesIsRejected() {
        EXPECTED.withKey("é".repeat(512));
        assertThrows(CheckbackException.class, () -> EXPECTED.withKey("é".repeat(513)));
    }

    private static MessageExt message(String topic) {
        var message = new MessageExt();
        message.setTopic(topic);
        message.setBody("123456789".getBytes(UTF_8));
        MessageAccessor.putProperty(message, "UNIQ_KEY", "ID");
        return message;
    }
}
