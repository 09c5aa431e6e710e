package io.checkback.spring;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.util.HexFormat;
import org.apache.rocketmq.common.message.MessageAccessor;
import org.apache.rocketmq.common.message.MessageExt;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

/** The identity of a message, as the SQL contract defines it. */
class InboxRowTest {
    private static final InboxRow EXPECTED = new InboxRow("points", "PAID", "", "ID#cbf43926", "ID", "ID#cbf43926", 0);

    @Test
    void keyIsTheUniqueIdWithTheUnsignedCrc() {
        assertEquals(EXPECTED, InboxRow.of("points", message("PAID")));
    }

    @Test
    void fingerprintMatchesTheExampleOfTheContract() {
        var message = message("PAID");
        message.setKeys("b a");
        message.putUserProperty("x-acme-span", "1");
        assertEquals("ID#83c9fa2a", InboxRow.of("points", message).identity());
    }

    @Test
    void retryHasTheRowOfTheOriginal() {
        var retry = message("%RETRY%points");
        MessageAccessor.putProperty(retry, "RETRY_TOPIC", "PAID");
        assertEquals(EXPECTED, InboxRow.of("points", retry));
    }

    @Test
    void identityOver1024BytesIsRejected() {
        var message = message("PAID");
        MessageAccessor.putProperty(message, "UNIQ_KEY", "0".repeat(1015));
        InboxRow.of("points", message);
        MessageAccessor.putProperty(message, "UNIQ_KEY", "0".repeat(1016));
        assertThrows(CheckbackException.class, () -> InboxRow.of("points", message));
    }

    @ParameterizedTest
    @CsvSource({
        "7F0000012706C6B8AE9305EE62E30001,,05ee62e300015bec1bc93775305642",
        "010242ac1100021a2b0b4c5d6e00010203,,0b4c5d6e020312be846b66bb25cc94",
        "FE80000000000000004200FFFE1100022706C6B8AE9305EE62E30002,,05ee62e30002214f31c27610d03018",
        "0191e0a4-7c3b-7def-8a12-3456789abcde,,"
                + "ff30313931653061342d376333622d376465662d386131322d333435363738396139dea1b0c8c3cd0df6b21d952218a4f9",
        "7F0000012706C6B8AE9305EE62E30001,order-7,ff6f726465722d378ee8b755765dbd368ba61e57a7e745dc",
        "7F0000012706C6B8AE9305EE62E30001,refund-of-order-1234567-for-René-Dupont,"
                + "ff726566756e642d6f662d6f726465722d313233343536372d666f722d52656ec389ed8ec72c419cd0ceff4c6e49b4a9af",
    })
    void rowMatchesTheVectorsOfTheContract(String id, String businessKey, String rowKey) {
        var message = message("PAID");
        message.setTags("card");
        message.setKeys("a b");
        MessageAccessor.putProperty(message, "UNIQ_KEY", id);
        var row = InboxRow.of("points", message);
        if (businessKey != null) {
            row = row.withKey(businessKey);
        }
        assertEquals(4992809862300260070L, row.subscriptionId());
        assertEquals(rowKey, HexFormat.of().formatHex(row.rowKey()));
        String messageId = row.columns(1)[4] instanceof byte[] bytes ? new String(bytes, UTF_8) : null;
        assertEquals(businessKey == null ? null : id + "#83c9fa2a", messageId);
    }

    @ParameterizedTest
    @CsvSource({
        "1000, 500, 1500",
        "1000, -5, 1000",
        "1000, soon, 1000",
        "1000, 9223372036854775807, 9223372036854775807",
        "1000, 9223372036854775808, 1000",
        "0, 500, 0",
    })
    void validDelayIsAddedToTheBornTime(long bornMs, String delay, long expected) {
        var message = message("PAID");
        message.setBornTimestamp(bornMs);
        message.putUserProperty("CHECKBACK_DELAY_MS", delay);
        assertEquals(expected, InboxRow.of("points", message).bornMs());
    }

    private static MessageExt message(String topic) {
        var message = new MessageExt();
        message.setTopic(topic);
        message.setBody("123456789".getBytes(UTF_8));
        MessageAccessor.putProperty(message, "UNIQ_KEY", "ID");
        return message;
    }
}
