package io.checkback.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import jakarta.persistence.Entity;
import jakarta.persistence.EntityManager;
import jakarta.persistence.Id;
import jakarta.persistence.PostPersist;
import jakarta.persistence.PreUpdate;
import java.util.List;
import java.util.UUID;
import javax.sql.DataSource;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.springframework.core.NestedRuntimeException;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.orm.jpa.LocalContainerEntityManagerFactoryBean;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import org.springframework.orm.jpa.persistenceunit.PersistenceManagedTypes;
import org.springframework.orm.jpa.vendor.HibernateJpaVendorAdapter;
import org.springframework.transaction.support.TransactionTemplate;

/** Publishing beside JPA's deferred writes. */
class JpaTest {
    private static final PublishOptions ORDERED = PublishOptions.orderKey("account");

    @Entity(name = "Payment")
    static class Payment {
        @Id
        UUID id = UUID.randomUUID();
        int amount;
        transient Runnable onInsert = () -> {};
        transient Runnable onUpdate = () -> {};

        @PostPersist
        void afterInsert() {
            onInsert.run();
        }

        @PreUpdate
        void beforeUpdate() {
            onUpdate.run();
        }
    }

    private final DataSource dataSource = CheckbackTest.newDataSource();
    private final LocalContainerEntityManagerFactoryBean factory = newFactory(dataSource);
    private final JpaTransactionManager manager = new JpaTransactionManager(factory.getObject());
    private final EntityManager entities = SharedEntityManagerCreator.createSharedEntityManager(factory.getObject());
    private final Checkback checkback = new Checkback("orders", manager, new JsonCodecs.Missing(), TracePropagation.NONE);
    private final Payment payment = new Payment();

    private static LocalContainerEntityManagerFactoryBean newFactory(DataSource dataSource) {
        var hibernate = new HibernateJpaVendorAdapter();
        hibernate.setGenerateDdl(true);
        var factory = new LocalContainerEntityManagerFactoryBean();
        factory.setDataSource(dataSource);
        factory.setJpaVendorAdapter(hibernate);
        factory.setManagedTypes(PersistenceManagedTypes.of(Payment.class.getName()));
        factory.afterPropertiesSet();
        return factory;
    }

    @AfterEach
    void close() {
        factory.destroy();
    }

    private void persistAnd(Runnable work) {
        new TransactionTemplate(manager).executeWithoutResult(status -> {
            entities.persist(payment);
            work.run();
        });
    }

    @Test
    void callbackPublishesDuringTheCommit() {
        payment.onInsert = () -> checkback.publish("PAID", "7");
        persistAnd(() -> {});
        assertEquals(List.of("7"), CheckbackTest.texts(new TestOutbox(dataSource)));
    }

    @Test
    void pendingChangesAreWrittenBeforeAnOrderKeyIsLocked() {
        persistAnd(() -> {
            checkback.publish("PAID", "7", ORDERED);
            assertEquals(1, new JdbcTemplate(dataSource).queryForObject("SELECT count(*) FROM Payment", Integer.class));
        });
    }

    @Test
    void orderKeyInACallbackFailsTheTransaction() {
        Runnable publish = () -> checkback.publish("PAID", "7", ORDERED);
        payment.onInsert = publish;
        assertThrows(NestedRuntimeException.class, () -> persistAnd(() -> {}));
        payment.onInsert = () -> {};
        payment.onUpdate = publish;
        assertThrows(NestedRuntimeException.class, () -> persistAnd(() -> {
            entities.flush();
            payment.amount = 7;
        }));
        assertEquals(List.of(), CheckbackTest.texts(new TestOutbox(dataSource)));
    }
}
