package io.checkback.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.checkback.spring.CheckbackRecorder.PublishedMessage;
import java.util.List;
import org.apache.rocketmq.client.impl.MQClientManager;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.support.TransactionTemplate;

/** The recorder as an application's test uses it. */
@SpringBootTest(classes = RecorderTest.Application.class, properties = "checkback.group=orders")
@AutoConfigureCheckbackRecorder
class RecorderTest {
    @Autowired
    private Checkback checkback;
    @Autowired
    private CheckbackRecorder recorder;
    @Autowired
    private JdbcTransactionManager transactions;

    @Configuration(proxyBeanMethods = false)
    static class Application {
        @Bean
        JdbcTransactionManager transactionManager() {
            var transactions = CheckbackTest.newDatabase();
            new JdbcTemplate(transactions.getDataSource()).execute("CREATE TABLE checkback_marker (tx_id BYTEA,"
                    + " producer_group TEXT, topic TEXT, state INT, mode INT, created_ms BIGINT, message_keys BYTEA)");
            return transactions;
        }

        @InboxListener(topic = "PAID", group = "receipts")
        void onPaid(String body) {}
    }

    @BeforeEach
    void clear() {
        recorder.clear();
    }

    @Test
    void noClientStarts() {
        assertTrue(MQClientManager.getInstance().getFactoryTable().isEmpty());
    }

    @Test
    void rolledBackTransactionPublishesNothing() {
        assertRollbackIsOmitted();
    }

    @Test
    @Transactional
    void rolledBackSavepointOfATransactionalTestPublishesNothing() {
        assertRollbackIsOmitted();
    }

    private void assertRollbackIsOmitted() {
        var options = PublishOptions.orderKey("é".repeat(64));
        var transaction = new TransactionTemplate(transactions);
        transaction.setPropagationBehavior(TransactionDefinition.PROPAGATION_NESTED);
        transaction.executeWithoutResult(status -> checkback.publish("PAID", "kept", options));
        transaction.executeWithoutResult(status -> {
            checkback.publish("PAID", "undone");
            status.setRollbackOnly();
        });
        assertEquals(List.of(new PublishedMessage("PAID", "kept", options)), recorder.published());
    }
}
