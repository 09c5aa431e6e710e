package io.checkback.spring;

import static org.springframework.transaction.support.TransactionSynchronizationManager.getSynchronizations;
import static org.springframework.transaction.support.TransactionSynchronizationManager.isActualTransactionActive;
import static org.springframework.transaction.support.TransactionSynchronizationManager.isCurrentTransactionReadOnly;
import static org.springframework.transaction.support.TransactionSynchronizationManager.isSynchronizationActive;
import static org.springframework.transaction.support.TransactionSynchronizationManager.registerSynchronization;

import java.sql.SQLException;
import java.util.List;
import org.springframework.transaction.TransactionExecution;
import org.springframework.transaction.TransactionExecutionListener;
import org.springframework.transaction.support.TransactionSynchronization;

/**
 * Decides whether the current transaction may publish, and prevents its commit after a failed publish.
 *
 * <p>{@code Propagation.MANDATORY} is not enough. It also accepts a transaction that has already committed, and one
 * that encloses a transaction on another DataSource. So the guard listens to one transaction manager and tags its
 * transactions with synchronizations, which Spring suspends and clears together with their transaction.
 */
final class TransactionGuard implements TransactionExecutionListener {
    private final TransactionSynchronization begun = new TransactionSynchronization() {};
    private final TransactionSynchronization committing = new TransactionSynchronization() {};
    private final Database database;

    TransactionGuard(Database database) {
        this.database = database;
    }

    @Override
    public void afterBegin(TransactionExecution transaction, Throwable failure) {
        if (failure == null) {
            tag(transaction, begun);
        }
    }

    @Override
    public void beforeCommit(TransactionExecution transaction) {
        if (transaction.isNewTransaction()) {
            // Spring does not call a veto that was registered during the beforeCommit callbacks.
            for (var synchronization : synchronizations()) {
                if (synchronization instanceof Veto veto) {
                    veto.beforeCommit(false);
                }
            }
        }
        tag(transaction, committing);
    }

    void requireWritableTransaction() {
        if (!isActualTransactionActive()) {
            throw new CheckbackException("there is no transaction: call publish in a @Transactional method,"
                    + " and call that method from another bean");
        }
        var tags = synchronizations();
        if (!isSynchronizationActive() || (tags.contains(committing) && !database.hasOpenJpaTransaction())) {
            throw new CheckbackException("the transaction has already ended: call publish before the commit");
        }
        if (!tags.contains(begun)) {
            throw new CheckbackException("the transaction is not on Checkback's DataSource:"
                    + " create a Checkback bean with this transaction's manager");
        }
        if (isCurrentTransactionReadOnly()) {
            throw new CheckbackException("the transaction is read-only: remove readOnly = true");
        }
    }

    /** Makes the commit of the current transaction fail, whichever transaction manager began it. */
    void preventCommit(Throwable cause) {
        if (synchronizations().contains(committing) && database.hasOpenJpaTransaction()) {
            // In the commit's flush it is too late for a veto, and Hibernate no longer looks at the rollback-only mark.
            try {
                database.abortTransaction();
            } catch (SQLException failure) {
                cause.addSuppressed(failure);
            }
        } else if (isActualTransactionActive() && isSynchronizationActive()) {
            registerSynchronization(new Veto(cause));
        }
    }

    private static void tag(TransactionExecution transaction, TransactionSynchronization tag) {
        if (transaction.isNewTransaction() && isSynchronizationActive()) {
            registerSynchronization(tag);
        }
    }

    private static List<TransactionSynchronization> synchronizations() {
        return isSynchronizationActive() ? getSynchronizations() : List.of();
    }

    private record Veto(Throwable cause) implements TransactionSynchronization {
        @Override
        public void beforeCommit(boolean readOnly) {
            // Spring does not roll back after a TransactionException here, and restoring autocommit would then commit.
            throw new CheckbackException("the transaction was rolled back: " + cause.getMessage(), cause);
        }
    }
}
