package io.checkback.spring;

import org.apache.rocketmq.common.message.MessageExt;
import org.springframework.dao.DuplicateKeyException;
import org.springframework.jdbc.BadSqlGrammarException;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/**
 * Lets a message change the database once, however often it is delivered. {@link InboxListener} uses this class; call
 * it directly from a consumer of your own. This class is thread-safe.
 */
public class Inbox {
    private static final String SELECT_ROW =
            "SELECT 1 FROM checkback_inbox WHERE consumer_group = ? AND topic = ? AND tag = ? AND message_key = ?";

    private final Database database;
    private final TransactionTemplate transaction;

    /** Creates an inbox in the database of a JDBC or JPA transaction manager. */
    public Inbox(PlatformTransactionManager transactions) {
        database = new Database(transactions);
        transaction = new TransactionTemplate(transactions);
    }

    /**
     * Runs the handler in a new transaction, unless the group has already handled the message. Acknowledge the message
     * if this method returns, and let the broker deliver it again if it throws.
     *
     * @return false if the message was a duplicate and the handler did not run
     */
    public boolean handle(String group, MessageExt message, Runnable handler) {
        return handle(InboxRow.of(group, message), handler);
    }

    /**
     * Runs the handler only for the first message with this business key, in each group, topic and tag. The checker
     * deletes the key after seven days.
     */
    public boolean handle(String group, MessageExt message, String businessKey, Runnable handler) {
        return handle(InboxRow.of(group, message).withKey(businessKey), handler);
    }

    private boolean handle(InboxRow row, Runnable handler) {
        if (TransactionSynchronizationManager.isActualTransactionActive()) {
            throw new CheckbackException("the inbox commits its own transaction: call handle outside of one");
        }
        boolean isNew = Boolean.TRUE.equals(transaction.execute(status -> {
            boolean isInserted = insert(row);
            if (isInserted) {
                handler.run();
                // After a deadlock that the handler caught, MySQL would commit the later statements without the row.
                requireRow(row, "its transaction was rolled back; the handler must not swallow SQL errors");
            }
            return isInserted;
        }));
        // A commit can report success although the database rolled back, so only the row proves the effect.
        requireRow(row, isNew ? "its transaction did not commit" : "the database is not durable; set fsync = on");
        return isNew;
    }

    PlatformTransactionManager transactionManager() {
        return transaction.getTransactionManager();
    }

    private void requireRow(InboxRow row, String cause) {
        if (database.jdbc().queryForList(SELECT_ROW, row.primaryKey()).isEmpty()) {
            throw new CheckbackException("message " + row.messageId() + " is not in the inbox: " + cause);
        }
    }

    private boolean insert(InboxRow row) {
        try {
            var columns = row.columns(System.currentTimeMillis());
            return database.inTransaction().update(database.dialect().insertInbox, columns) == 1;
        } catch (DuplicateKeyException taken) {
            return false;
        } catch (BadSqlGrammarException cause) {
            throw new CheckbackException("checkback_inbox is missing or not writable: start `txn-checker"
                    + " --consumer-groups " + row.group() + "` on this database", cause);
        }
    }
}
