package io.checkback.spring;

import jakarta.persistence.FlushModeType;
import org.springframework.dao.InvalidDataAccessApiUsageException;
import org.springframework.dao.support.DataAccessUtils;
import org.springframework.orm.jpa.EntityManagerFactoryUtils;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.transaction.PlatformTransactionManager;

/** What the starter does with the EntityManager of a transaction. JPA may be absent. */
final class JpaSessions {
    private static final ThreadLocal<Boolean> IS_FLUSHING = new ThreadLocal<>();

    private JpaSessions() {}

    /** Sends the pending changes, as JPA does before a query. It throws what the commit would have thrown for them. */
    static void flush(PlatformTransactionManager manager) {
        var transactions = (JpaTransactionManager) manager;
        var entities = EntityManagerFactoryUtils.getTransactionalEntityManager(transactions.getEntityManagerFactory());
        if (entities == null || !entities.getTransaction().isActive() || entities.getFlushMode() != FlushModeType.AUTO) {
            return;
        }
        if (IS_FLUSHING.get() != null) {
            throw new InvalidDataAccessApiUsageException("this publish must flush JPA's changes, which an entity callback cannot:"
                    + " publish from the service's method instead");
        }
        IS_FLUSHING.set(true);
        try {
            entities.flush();
        } catch (RuntimeException failure) {
            throw DataAccessUtils.translateIfNecessary(failure, transactions.getJpaDialect());
        } finally {
            IS_FLUSHING.remove();
        }
    }
}
