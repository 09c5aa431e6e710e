package io.checkback.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.checkback.spring.TestOutbox.PublishedMessage;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import javax.sql.DataSource;
import org.h2.jdbcx.JdbcDataSource;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.springframework.dao.DataIntegrityViolationException;
import org.springframework.dao.InvalidDataAccessApiUsageException;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.support.TransactionTemplate;

/** The row that publish inserts, on H2. The crash table tests the real tables, with a relay and a broker. */
class CheckbackTest {
    private final JdbcTransactionManager manager = newDatabase();
    private final JdbcTemplate jdbc = new JdbcTemplate(manager.getDataSource());
    private final TransactionTemplate transaction = new TransactionTemplate(manager);
    private final TestOutbox outbox = new TestOutbox(manager.getDataSource());
    private final Checkback checkback = new Checkback("orders", manager, new JsonCodecs.Missing(), TracePropagation.NONE);

    @Test
    void absentOptionsAreNull() {
        publish(PublishOptions.NONE);
        var groups = jdbc.queryForList("SELECT producer_group FROM checkback_outbox"
                + " WHERE COALESCE(tag, message_keys, properties, order_key) IS NULL AND delay_ms IS NULL", String.class);
        assertEquals(List.of("orders"), groups);
    }

    @Test
    void rowKeepsTheOptions() {
        var options = List.of(
                PublishOptions.NONE,
                PublishOptions.key("a").withKey("b").withTag("gift"),
                PublishOptions.NONE.withProperty("say \"é\"", "a\\b\n").withProperty("count", "1"),
                PublishOptions.delay(Duration.ofMinutes(30)),
                PublishOptions.orderKey("é".repeat(64)));
        options.forEach(this::publish);
        assertEquals(options, outbox.published().stream().map(PublishedMessage::options).toList());
    }

    @ParameterizedTest
    @CsvSource({"0,", "1,1", "1000000,1", "1000001,2"})
    void delayIsRoundedUpToMilliseconds(long nanos, Long delayMs) {
        publish(PublishOptions.delay(Duration.ofNanos(nanos)));
        assertEquals(delayMs, jdbc.queryForObject("SELECT delay_ms FROM checkback_outbox", Long.class));
    }

    @Test
    void caughtFailureDoesNotPreventTheCommit() {
        transaction.executeWithoutResult(status -> {
            checkback.publish("PAID", "kept");
            var negative = PublishOptions.delay(Duration.ofNanos(-1));
            assertThrows(DataIntegrityViolationException.class, () -> checkback.publish("PAID", "rejected", negative));
        });
        assertEquals(List.of("kept"), texts(outbox));
    }

    @Test
    void publishFailsWithoutATransaction() {
        assertNoTransaction();
        transaction.setPropagationBehavior(TransactionDefinition.PROPAGATION_SUPPORTS);
        transaction.executeWithoutResult(status -> assertNoTransaction());
    }

    @Test
    void publishFailsInATransactionOnAnotherDataSource() {
        new TransactionTemplate(newDatabase()).executeWithoutResult(status -> {
            assertNoTransaction();
            // This binds a connection of the right DataSource to the thread, but not to the transaction.
            jdbc.execute("SELECT 1");
            assertNoTransaction();
        });
    }

    @Test
    void optionsRejectWhatTheTableCannotSee() {
        Map<Executable, String> reasons = Map.of(
                () -> PublishOptions.NONE.withProperty("CHECKBACK_ANYTHING", "1"), "is reserved",
                () -> PublishOptions.NONE.withProperty("TAGS", "gift"), "is reserved",
                () -> PublishOptions.NONE.withTag("a\u0002b"), "U+0001",
                () -> PublishOptions.orderKey("a\u0001b"), "U+0001",
                () -> PublishOptions.key("a b"), "space",
                () -> PublishOptions.delay(null), "is null");
        reasons.forEach((options, reason) -> {
            var failure = assertThrows(IllegalArgumentException.class, options);
            assertTrue(failure.getMessage().contains(reason), failure.getMessage());
        });
    }

    @Test
    void versionOfShardingSphereProxyIsRejected() {
        assertThrows(CheckbackException.class, () -> Dialect.of("MySQL", "5.7.22-ShardingSphere-Proxy 5.5.2"));
    }

    private void publish(PublishOptions options) {
        transaction.executeWithoutResult(status -> checkback.publish("PAID", "7", options));
    }

    private void assertNoTransaction() {
        assertThrows(InvalidDataAccessApiUsageException.class, () -> checkback.publish("PAID", "7"));
    }

    static List<String> texts(TestOutbox outbox) {
        return outbox.published().stream().map(PublishedMessage::text).toList();
    }

    static JdbcTransactionManager newDatabase() {
        return new JdbcTransactionManager(newDataSource());
    }

    static DataSource newDataSource() {
        var dataSource = new JdbcDataSource();
        dataSource.setURL("jdbc:h2:mem:" + UUID.randomUUID() + ";DB_CLOSE_DELAY=-1");
        new JdbcTemplate(dataSource).execute("""
                CREATE TABLE checkback_outbox (seq BIGINT GENERATED ALWAYS AS IDENTITY, producer_group VARCHAR, topic VARCHAR,
                    body VARBINARY, tag VARCHAR, message_keys VARCHAR, properties VARCHAR,
                    delay_ms BIGINT CHECK (delay_ms > 0), order_key VARCHAR)""");
        return dataSource;
    }
}
