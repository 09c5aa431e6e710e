package io.checkback.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.Map;
import java.util.UUID;
import org.h2.jdbcx.JdbcDataSource;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** What publish rejects before it writes or sends. The crash table tests the rest with real databases and a broker. */
class CheckbackTest {
    static final RocketMqClients CLIENTS = new RocketMqClients(
            new CheckbackProperties("127.0.0.1:1", null, null, null, null, Duration.ofSeconds(3)), TracePropagation.NONE);

    private final JdbcTransactionManager manager = newDatabase();
    private final JdbcTemplate jdbc = new JdbcTemplate(manager.getDataSource());
    private final TransactionTemplate own = new TransactionTemplate(manager);
    private final TransactionTemplate foreign = new TransactionTemplate(newDatabase());
    private final Checkback checkback = new Checkback("orders", manager, CLIENTS, new JsonCodecs.Missing());

    @Test
    void publishFailsOutsideOfATransaction() {
        assertRejected("there is no transaction");
    }

    @Test
    void publishFailsInAReadOnlyTransaction() {
        own.setReadOnly(true);
        assertRolledBack(own, () -> assertRejected("read-only"));
    }

    @Test
    void publishFailsInATransactionOnAnotherDataSource() {
        assertRolledBack(foreign, () -> {
            // This binds a connection of the right DataSource to the thread, but not to the transaction.
            jdbc.execute("SELECT 1");
            assertRejected("not on Checkback's DataSource");
        });
    }

    @Test
    void publishFailsWhenOnlyTheEnclosingTransactionIsOnItsDataSource() {
        own.executeWithoutResult(outer -> assertRolledBack(foreign, () -> assertRejected("not on Checkback's")));
    }

    @Test
    void publishFailsAfterTheCommit() {
        own.executeWithoutResult(status -> register(new TransactionSynchronization() {
            @Override
            public void afterCommit() {
                assertRejected("already ended");
            }
        }));
    }

    @Test
    void caughtFailureRollsBackTheTransaction() {
        jdbc.execute("CREATE TABLE orders (id INT)");
        assertRolledBack(own, () -> {
            jdbc.update("INSERT INTO orders VALUES (1)");
            assertRejected("the migration that `txn-checker schema` prints");
        });
        assertEquals(0, jdbc.queryForObject("SELECT count(*) FROM orders", Integer.class));
    }

    @Test
    void failureCaughtInABeforeCommitCallbackRollsBackTheTransaction() {
        jdbc.execute("CREATE TABLE orders (id INT)");
        assertRolledBack(own, () -> register(new TransactionSynchronization() {
            @Override
            public void beforeCommit(boolean readOnly) {
                jdbc.update("INSERT INTO orders VALUES (1)");
                assertRejected("tables are missing");
            }
        }));
        assertEquals(0, jdbc.queryForObject("SELECT count(*) FROM orders", Integer.class));
    }

    @Test
    void invalidOptionsRollBackTheTransaction() {
        var reasons = Map.of(
                PublishOptions.NONE.withProperty("CHECKBACK_ANYTHING", "1"), "is reserved",
                PublishOptions.NONE.withTag("a\u0002b"), "U+0001",
                PublishOptions.orderKey("a\u0001b"), "U+0001",
                PublishOptions.key("a b"), "space",
                PublishOptions.delay(Duration.ofNanos(-1)), "zero or positive",
                PublishOptions.delay(null), "zero or positive",
                PublishOptions.orderKey("a").withDelay(Duration.ofNanos(1)), "cannot have a delay",
                PublishOptions.orderKey(null), "1 to 128 bytes",
                PublishOptions.orderKey("é".repeat(64) + "a"), "1 to 128 bytes");
        reasons.forEach((options, reason) -> assertRolledBack(own, () -> assertRejected(reason, options)));
    }

    @ParameterizedTest
    @CsvSource({"0,", "1,1", "1000000,1", "1000001,2"})
    void delayIsRoundedUpToMilliseconds(long nanos, String property) {
        var options = PublishOptions.delay(Duration.ofNanos(nanos));
        var message = Messages.create("PAID", new byte[1], options, TracePropagation.NONE);
        assertEquals(property, message.getProperty("CHECKBACK_DELAY_MS"));
    }

    @Test
    void versionOfShardingSphereProxyIsRejected() {
        assertThrows(CheckbackException.class, () -> Dialect.of("MySQL", "5.7.22-ShardingSphere-Proxy 5.5.2"));
    }

    @Test
    void transactionIdIsAVersion7UuidWithItsTime() {
        var id = TransactionId.at(0x0123456789abL);
        assertTrue(id.uuid().toString().matches("01234567-89ab-7...-[89ab].*"), id.toString());
        assertEquals(0x0123456789abL, id.unixMillis());
    }

    private void assertRejected(String reason) {
        assertRejected(reason, PublishOptions.NONE);
    }

    private void assertRejected(String reason, PublishOptions options) {
        var failure = assertThrows(CheckbackException.class, () -> checkback.publish("PAID", "7", options));
        assertTrue(failure.getMessage().contains(reason), failure.getMessage());
    }

    private static void assertRolledBack(TransactionTemplate transaction, Runnable work) {
        var failure = assertThrows(CheckbackException.class, () -> transaction.executeWithoutResult(status -> work.run()));
        assertTrue(failure.getMessage().startsWith("the transaction was rolled back"), failure.getMessage());
    }

    private static void register(TransactionSynchronization synchronization) {
        TransactionSynchronizationManager.registerSynchronization(synchronization);
    }

    static JdbcTransactionManager newDatabase() {
        var dataSource = new JdbcDataSource();
        dataSource.setURL("jdbc:h2:mem:" + UUID.randomUUID() + ";DB_CLOSE_DELAY=-1");
        return new JdbcTransactionManager(dataSource);
    }
}
