package io.checkback.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.checkback.spring.Dialect.Placeholder;
import java.util.EnumSet;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;

/** Which files of statements the inbox accepts. */
class InboxStatementTest {
    private static final String END = "-- name: end\nnone\n";
    private static final String GUARD = "-- name: guard\nSELECT 1\n";

    @Test
    void fileOfEachDatabaseLoads() {
        for (var dialect : Dialect.values()) {
            var placeholders = dialect.statement(InboxStatement.SELECT, 1, "shop", null).placeholders();
            assertEquals(List.of(new Placeholder(0, "row_key")), placeholders, dialect.name());
        }
    }

    @Test
    void parameterOutsideTheRepeatedPartHasOneValue() {
        var placeholders = Dialect.POSTGRESQL.statement(InboxStatement.INSERT, 2, "shop", null).placeholders();
        var last = List.of(new Placeholder(1, "message_id"), new Placeholder(0, "timeout_ms"));
        assertEquals(last, placeholders.subList(9, placeholders.size()));
    }

    @Test
    void schemaMayLookLikeAParameter() {
        var sql = Dialect.MYSQL.statement(InboxStatement.SELECT, 2, "`$row_key`", null).text();
        assertEquals("SELECT row_key FROM `$row_key`.checkback_inbox WHERE born_ms >= 0 AND row_key IN (?, ?)", sql);
    }

    @Test
    void unneededStatementCannotRun() {
        assertThrows(IllegalStateException.class, () -> Dialect.MYSQL.text(InboxStatement.GUARD));
    }

    @Test
    void sqlHasNoCommentsAndNoneHasNoSql() {
        var texts = parse("-- A header.\n-- name: guard\n-- A reason.\nSELECT 1\n  FROM t\n\n" + END);
        assertEquals("SELECT 1\n  FROM t", texts.get(InboxStatement.GUARD));
        assertFalse(texts.containsKey(InboxStatement.END));
    }

    @Test
    void fileIsRejectedWhenAStatementIsMissing() {
        assertRejected("end", GUARD);
    }

    @Test
    void fileIsRejectedWhenAStatementHasOnlyComments() {
        assertRejected("guard", "-- name: guard\n-- A reason.\n  -- SELECT 1\n" + END);
    }

    @Test
    void fileIsRejectedWhenANameIsMisspelled() {
        assertRejected("gaurd", "-- name: gaurd\nSELECT 1\n" + END);
    }

    @Test
    void fileIsRejectedWhenANameIsRepeated() {
        assertRejected("guard", GUARD + END + GUARD);
    }

    @Test
    void fileIsRejectedWhenSqlPrecedesTheFirstName() {
        assertRejected("BEGIN", "BEGIN\n" + GUARD + END);
    }

    private static void assertRejected(String nameAtFault, String guardAndEnd) {
        var message = assertThrows(CheckbackException.class, () -> parse(guardAndEnd)).getMessage();
        assertTrue(message.contains("`" + nameAtFault + "`"), message);
    }

    /** Adds all other statements, and parses the text. */
    private static Map<InboxStatement, String> parse(String guardAndEnd) {
        var text = new StringBuilder(guardAndEnd);
        for (var other : EnumSet.complementOf(EnumSet.of(InboxStatement.GUARD, InboxStatement.END))) {
            text.append("-- name: ").append(other.nameInFile()).append("\nSELECT 1\n");
        }
        return InboxStatement.parse("test.sql", text.toString());
    }
}
