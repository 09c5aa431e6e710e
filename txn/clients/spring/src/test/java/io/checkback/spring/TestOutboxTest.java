package io.checkback.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.List;
import javax.sql.DataSource;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.support.TransactionTemplate;

/** TestOutbox as an application's test uses it. */
@SpringBootTest(classes = TestOutboxTest.Application.class)
@AutoConfigureTestOutbox
class TestOutboxTest {
    @Autowired
    private Checkback checkback;
    @Autowired
    private TestOutbox outbox;
    @Autowired
    private JdbcTransactionManager transactions;

    @Configuration(proxyBeanMethods = false)
    static class Application {
        @Bean
        DataSource dataSource() {
            return CheckbackTest.newDataSource();
        }

        @Bean
        JdbcTransactionManager transactionManager(DataSource dataSource) {
            return new JdbcTransactionManager(dataSource);
        }

        @InboxListener(topic = "PAID", group = "receipts")
        void onPaid(String body) {}
    }

    @BeforeEach
    void clear() {
        outbox.clear();
    }

    @Test
    void noListenerStarts(@Autowired InboxConsumerFactory consumers) {
        assertTrue(consumers.running.isEmpty());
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
        var transaction = new TransactionTemplate(transactions);
        transaction.setPropagationBehavior(TransactionDefinition.PROPAGATION_NESTED);
        transaction.executeWithoutResult(status -> checkback.publish("PAID", "kept"));
        transaction.executeWithoutResult(status -> {
            checkback.publish("PAID", "undone");
            status.setRollbackOnly();
        });
        assertEquals(List.of("kept"), CheckbackTest.texts(outbox));
    }
}
