package orders;

import io.checkback.spring.InboxListener;
import java.util.List;
import org.springframework.boot.autoconfigure.condition.ConditionalOnProperty;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.stereotype.Service;

/** The handlers that write receipts. The flag {@code --way} chooses one. */
final class Listeners {
    private Listeners() {}

    /** The order's id is the first word of a body. */
    private static long orderOf(String body) {
        return Long.parseLong(body.substring(0, body.indexOf(' ')));
    }

    @Service
    @ConditionalOnProperty(name = "way", havingValue = "plain")
    public static class Plain {
        private final JdbcTemplate jdbc;

        Plain(JdbcTemplate jdbc) {
            this.jdbc = jdbc;
        }

        @InboxListener(topic = Orders.TOPIC, group = "receipts", concurrency = "${workers}")
        public void onPaid(String body) {
            jdbc.update("INSERT INTO receipts (id) VALUES (?)", orderOf(body));
        }
    }

    @Service
    @ConditionalOnProperty(name = "way", havingValue = "batches")
    public static class Batches {
        private final JdbcTemplate jdbc;

        Batches(JdbcTemplate jdbc) {
            this.jdbc = jdbc;
        }

        @InboxListener(topic = Orders.TOPIC, group = "receipts", concurrency = "${workers}", batchSize = 32)
        public void onPaid(List<String> bodies) {
            long[] orders = bodies.stream().mapToLong(Listeners::orderOf).toArray();
            jdbc.update("INSERT INTO receipts (id) SELECT unnest(?::bigint[])", statement -> statement.setObject(1, orders));
        }
    }
}
