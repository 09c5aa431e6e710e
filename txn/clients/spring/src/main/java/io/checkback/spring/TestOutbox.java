package io.checkback.spring;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.sql.ResultSet;
import java.sql.SQLException;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import javax.sql.DataSource;
import org.springframework.jdbc.core.JdbcTemplate;

/**
 * Reads {@code checkback_outbox} for a test. No relay may run on the database, because it deletes the rows.
 *
 * @see AutoConfigureTestOutbox
 */
public final class TestOutbox {
    /** A row of the outbox. */
    public record PublishedMessage(String topic, byte[] body, PublishOptions options) {
        /** Returns the body, decoded as UTF-8. */
        public String text() {
            return new String(body, UTF_8);
        }
    }

    private final JdbcTemplate jdbc;

    public TestOutbox(DataSource dataSource) {
        jdbc = new JdbcTemplate(dataSource);
    }

    /** Returns the messages that the current transaction sees, or the committed ones outside of one, oldest first. */
    public List<PublishedMessage> published() {
        return jdbc.query("SELECT * FROM checkback_outbox ORDER BY seq",
                (row, index) -> new PublishedMessage(row.getString("topic"), row.getBytes("body"), options(row)));
    }

    /** Deletes all rows. */
    public void clear() {
        jdbc.update("DELETE FROM checkback_outbox");
    }

    private static PublishOptions options(ResultSet row) throws SQLException {
        var keys = row.getString("message_keys");
        var json = row.getString("properties");
        var properties = new HashMap<String, String>();
        if (json != null) {
            Map<?, ?> parsed = OutboxRow.JSON.fromJson(json, Map.class);
            parsed.forEach((name, value) -> properties.put(name.toString(), value.toString()));
        }
        return new PublishOptions(row.getString("tag"), keys == null ? List.of() : List.of(keys.split(" ")), properties,
                Duration.ofMillis(row.getLong("delay_ms")), row.getString("order_key"));
    }
}
