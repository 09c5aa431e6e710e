package checkback;

import io.checkback.spring.Checkback;
import io.checkback.spring.CheckbackException;
import io.checkback.spring.PublishOptions;
import jakarta.persistence.EntityManager;
import java.sql.Connection;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.dao.DataAccessException;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import org.springframework.stereotype.Component;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** The publishing cases of the crash table, with JDBC or JPA. */
@Component
class Cases {
    private final Checkback checkback;
    private final PlatformTransactionManager transactions;
    private final JdbcTemplate jdbc;
    /** Null in the variant {@code jdbc}. */
    private final EntityManager entities;
    private final String topic;

    Cases(Checkback checkback, PlatformTransactionManager transactions, JdbcTemplate jdbc,
            @Value("${driver.topic}") String topic) {
        this.checkback = checkback;
        this.transactions = transactions;
        this.jdbc = jdbc;
        this.entities = transactions instanceof JpaTransactionManager jpa
                ? SharedEntityManagerCreator.createSharedEntityManager(jpa.getEntityManagerFactory())
                : null;
        this.topic = topic;
    }

    void run(String name, String key) {
        if (name.equals("no-transaction")) {
            publish(key);
            return;
        }
        new TransactionTemplate(transactions).executeWithoutResult(status -> {
            TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
                @Override
                public void beforeCompletion() {
                    Run.stopIf("stop-before-commit");
                }

                @Override
                public void afterCommit() {
                    Run.stopIf("stop-after-commit");
                }
            });
            runInTransaction(name, key, status);
        });
    }

    private void runInTransaction(String name, String key, TransactionStatus status) {
        switch (name) {
            case "commit", "stop-after-marker", "stop-after-half", "stop-before-commit", "stop-after-commit" ->
                insertAndPublish(key);
            case "other-database" -> insertAndPublish(key);
            case "first-commit" -> {
                publish(key);
                insert(key);
            }
            case "first-exception" -> {
                runInTransaction("first-commit", key, status);
                throw new IllegalStateException("the business logic failed");
            }
            case "first-send-fails" -> {
                swallow(CheckbackException.class, () -> checkback.publish("no such topic!", key));
                insert(key);
            }
            case "twice" -> {
                insertAndPublish(key + "-1");
                insertAndPublish(key + "-2");
            }
            case "exception" -> {
                insertAndPublish(key);
                throw new IllegalStateException("the business logic failed");
            }
            case "rollback-only" -> {
                insertAndPublish(key);
                status.setRollbackOnly();
            }
            case "flush-fails" -> {
                insertAndPublish(key);
                flush();
                insert(key);
            }
            case "swallowed-error" -> {
                insertAndPublish(key);
                flush();
                swallow(DataAccessException.class, () -> jdbc.update("INSERT INTO orders VALUES (?)", key));
            }
            case "savepoint" -> rollBackToSavepoint(() -> insertAndPublish(key));
            case "send-fails" -> {
                insert(key);
                swallow(CheckbackException.class, () -> checkback.publish("no such topic!", key));
            }
            default -> throw new IllegalArgumentException("unknown case " + name);
        }
    }

    private void rollBackToSavepoint(Runnable work) {
        if (entities == null) {
            var nested = new TransactionTemplate(transactions);
            nested.setPropagationBehavior(TransactionDefinition.PROPAGATION_NESTED);
            nested.executeWithoutResult(status -> {
                work.run();
                status.setRollbackOnly();
            });
            return;
        }
        jdbc.execute((Connection connection) -> {
            var savepoint = connection.setSavepoint();
            work.run();
            flush();
            connection.rollback(savepoint);
            return null;
        });
    }

    private void insertAndPublish(String key) {
        insert(key);
        publish(key);
    }

    private void insert(String key) {
        if (entities == null) {
            jdbc.update("INSERT INTO orders (order_key) VALUES (?)", key);
        } else {
            entities.persist(new Order(key));
        }
    }

    private void publish(String key) {
        checkback.publish(topic, key, PublishOptions.key(key));
    }

    /** Writes and forgets the entities, so that only the database can detect a duplicate. */
    private void flush() {
        if (entities != null) {
            entities.flush();
            entities.clear();
        }
    }

    private static void swallow(Class<? extends RuntimeException> expected, Runnable work) {
        try {
            work.run();
        } catch (RuntimeException failure) {
            if (!expected.isInstance(failure)) {
                throw failure;
            }
        }
    }
}
