package io.checkback.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.zaxxer.hikari.HikariDataSource;
import jakarta.persistence.Entity;
import jakarta.persistence.EntityManager;
import jakarta.persistence.Id;
import jakarta.persistence.PostPersist;
import java.util.UUID;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.orm.jpa.LocalContainerEntityManagerFactoryBean;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import org.springframework.orm.jpa.persistenceunit.PersistenceManagedTypes;
import org.springframework.orm.jpa.vendor.HibernateJpaVendorAdapter;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** Publishing while JPA commits. The database has no checker's tables, so a publish that is admitted fails on those. */
class EntityCallbackTest {
    private final HikariDataSource pool = new HikariDataSource();
    private final LocalContainerEntityManagerFactoryBean factory = new LocalContainerEntityManagerFactoryBean();
    private EntityManager entities;
    private TransactionTemplate transaction;
    private Checkback checkback;
    private String failure = "publish did not fail";

    @Entity(name = "Payment")
    static class Payment {
        @Id
        UUID id = UUID.randomUUID();
        transient Runnable callback = () -> {};

        @PostPersist
        void afterInsert() {
            callback.run();
        }
    }

    @BeforeEach
    void start() {
        pool.setJdbcUrl("jdbc:h2:mem:" + UUID.randomUUID());
        var hibernate = new HibernateJpaVendorAdapter();
        hibernate.setGenerateDdl(true);
        factory.setDataSource(pool);
        factory.setJpaVendorAdapter(hibernate);
        factory.setManagedTypes(PersistenceManagedTypes.of(Payment.class.getName()));
        factory.afterPropertiesSet();
        var manager = new JpaTransactionManager(factory.getObject());
        entities = SharedEntityManagerCreator.createSharedEntityManager(factory.getObject());
        transaction = new TransactionTemplate(manager);
        checkback = new Checkback("orders", manager, CheckbackTest.CLIENTS, new JsonCodecs.Missing());
    }

    @AfterEach
    void stop() {
        factory.destroy();
        pool.close();
    }

    @Test
    void orderKeyInACallbackDoesNotFlushAgain() {
        var payment = new Payment();
        payment.callback = () -> checkback.publish("PAID", "7", PublishOptions.orderKey("account"));
        transaction.executeWithoutResult(status -> {
            entities.persist(payment);
            // A second flush would fail first, on the payment's primary key.
            assertThrows(CheckbackException.class, entities::flush);
            status.setRollbackOnly();
        });
    }

    @Test
    void failureCaughtInTheFlushOfTheCommitRollsBackTheTransaction() {
        var payment = new Payment();
        payment.callback = this::publishAndCatch;
        assertThrows(RuntimeException.class, () -> transaction.executeWithoutResult(status -> entities.persist(payment)));
        assertTrue(failure.contains("tables are missing"), failure);
        assertEquals(0, countPayments());
    }

    @Test
    void publishFailsAfterTheCommit() {
        transaction.executeWithoutResult(status -> {
            entities.persist(new Payment());
            TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
                @Override
                public void afterCommit() {
                    publishAndCatch();
                }
            });
        });
        assertTrue(failure.contains("already ended"), failure);
        assertEquals(1, countPayments());
    }

    private void publishAndCatch() {
        try {
            checkback.publish("PAID", "7");
        } catch (CheckbackException caught) {
            failure = caught.getMessage();
        }
    }

    private Integer countPayments() {
        return new JdbcTemplate(pool).queryForObject("SELECT count(*) FROM Payment", Integer.class);
    }
}
