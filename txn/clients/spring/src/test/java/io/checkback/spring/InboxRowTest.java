package io.checkback.spring;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

/** The identity of a message, as the SQL contract defines it. */
class InboxRowTest {
    @Test
    void identityOver1024BytesIsRejected() {
        InboxRow.of("points", message("0".repeat(1015), 0, "0"), null);
        assertThrows(CheckbackException.class, () -> InboxRow.of("points", message("0".repeat(1016), 0, "0"), null));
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
        var row = InboxRow.of("points", message(id, 0, "0"), businessKey == null ? null : message -> businessKey);
        assertEquals(4992809862300260070L, row.subscriptionId());
        assertEquals(rowKey, HexFormat.of().formatHex(row.rowKey()));
        String messageId = row.messageId() == null ? null : new String(row.messageId(), UTF_8);
        assertEquals(businessKey == null ? null : id + "#83c9fa2a", messageId);
    }

    @ParameterizedTest
    @CsvSource({
        "1000, 500, 1500",
        "1000, -5, 1000",
        "1000, soon, 1000",
        "1000, 9223372036854775807, 9223372036854775807",
        "1000, 9223372036854775808, 1000",
    })
    void validDelayIsAddedToTheBornTime(long bornMs, String delay, long expected) {
        assertEquals(expected, InboxRow.of("points", message("ID", bornMs, delay), null).bornMs());
    }

    private static ReceivedMessage message(String id, long bornMs, String delay) {
        var properties = Map.of("CHECKBACK_DELAY_MS", delay);
        return new ReceivedMessage(id, "PAID", "123456789".getBytes(UTF_8), "card", List.of("b", "a"), properties, bornMs, 1);
    }
}
