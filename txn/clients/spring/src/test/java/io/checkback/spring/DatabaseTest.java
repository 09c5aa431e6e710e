package io.checkback.spring;

import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import org.junit.jupiter.api.Test;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.transaction.TransactionExecutionListener;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** After which handlers the inbox may send COMMIT itself. */
class DatabaseTest {
    private final JdbcTransactionManager transactions = new JdbcTransactionManager(new DriverManagerDataSource("jdbc:h2:mem:"));

    @Test
    void plainHandlerLeavesOnlyTheCommit() {
        assertTrue(hasOnlyCommitLeftAfter(() -> {}));
    }

    @Test
    void rollbackOnlyMarkLeavesTheEndToSpring() {
        assertFalse(hasOnlyCommitLeftAfter(() -> new TransactionTemplate(transactions).executeWithoutResult(it -> it.setRollbackOnly())));
    }

    @Test
    void synchronizationOfAHandlerLeavesTheEndToSpring() {
        assertFalse(hasOnlyCommitLeftAfter(DatabaseTest::registerSynchronization));
    }

    @Test
    void executionListenerLeavesTheEndToSpring() {
        transactions.addListener(new TransactionExecutionListener() {});
        assertFalse(hasOnlyCommitLeftAfter(() -> {}));
    }

    private boolean hasOnlyCommitLeftAfter(Runnable handler) {
        var status = transactions.getTransaction(null);
        try {
            // This stands for the inbox's own.
            registerSynchronization();
            handler.run();
            return new Database(transactions).hasOnlyCommitLeft();
        } finally {
            transactions.rollback(status);
        }
    }

    private static void registerSynchronization() {
        TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {});
    }
}
