package io.checkback.spring;

import jakarta.persistence.EntityManager;
import jakarta.persistence.FlushModeType;
import jakarta.transaction.Synchronization;
import java.lang.reflect.Method;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.Set;
import java.util.function.Consumer;
import org.springframework.dao.InvalidDataAccessApiUsageException;
import org.springframework.dao.support.DataAccessUtils;
import org.springframework.orm.jpa.EntityManagerFactoryUtils;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.orm.jpa.JpaTransactionManager;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;

/** What the starter does with the EntityManager of a transaction. JPA and Hibernate may be absent. */
final class JpaSessions {
    private static final boolean HAS_HIBERNATE =
            ClassUtils.isPresent("org.hibernate.Transaction", JpaSessions.class.getClassLoader());
    /** Only this protected method applies the manager's properties and initializer, such as a tenant's filter. */
    private static final Method CREATE_ENTITY_MANAGER =
            ReflectionUtils.findMethod(JpaTransactionManager.class, "createEntityManagerForTransaction");
    private static final Set<String> WRITE_METHODS = Set.of("persist", "merge", "remove");
    private static final ThreadLocal<Boolean> IS_FLUSHING = new ThreadLocal<>();

    private final JpaTransactionManager transactions;

    JpaSessions(PlatformTransactionManager transactions) {
        this.transactions = (JpaTransactionManager) transactions;
        ReflectionUtils.makeAccessible(CREATE_ENTITY_MANAGER);
    }

    /** Sends the pending changes, as JPA does before a query. It throws what the commit would have thrown for them. */
    void flush() {
        var entities = current();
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

    /** Opens the EntityManager that the work's transaction will use. The work gets its connection, or null. */
    void withConnection(Consumer<Connection> work) throws SQLException {
        if (current() != null) {
            work.accept(null);
            return;
        }
        var entities = (EntityManager) ReflectionUtils.invokeMethod(CREATE_ENTITY_MANAGER, transactions);
        var factory = transactions.getEntityManagerFactory();
        TransactionSynchronizationManager.bindResource(factory, new EntityManagerHolder(entities) {
            @Override
            public EntityManager getEntityManager() {
                return guard(super.getEntityManager());
            }
        });
        try {
            var handle = transactions.getJpaDialect().getJdbcConnection(entities, false);
            work.accept(handle == null ? null : handle.getConnection());
        } finally {
            TransactionSynchronizationManager.unbindResource(factory);
            EntityManagerFactoryUtils.closeEntityManager(entities);
        }
    }

    /** Runs the check before any commit of the current transaction by Hibernate, also one that bypasses Spring. */
    void beforeCommit(Runnable check) {
        if (HAS_HIBERNATE) {
            new HibernateCommitCheck(check).register(current());
        }
    }

    /**
     * Rejects persist, merge and remove if the routing key selects another database. HandlerConnection cannot detect these
     * writes: JPA bypasses it, and sends the SQL only after the key has been reset.
     */
    private EntityManager guard(EntityManager entities) {
        if (!(TransactionSynchronizationManager.getResource(transactions.getDataSource()) instanceof HandlerConnection handler)) {
            return entities;
        }
        Class<? extends EntityManager> type =
                HAS_HIBERNATE && entities instanceof org.hibernate.Session ? org.hibernate.Session.class : EntityManager.class;
        return handler.guard(type, entities, call -> WRITE_METHODS.contains(call.getMethod().getName()));
    }

    private EntityManager current() {
        var resource = TransactionSynchronizationManager.getResource(transactions.getEntityManagerFactory());
        return resource instanceof EntityManagerHolder holder ? holder.getEntityManager() : null;
    }

    private record HibernateCommitCheck(Runnable check) implements Synchronization {
        void register(EntityManager entities) {
            if (entities.getTransaction() instanceof org.hibernate.Transaction transaction) {
                transaction.registerSynchronization(this);
            }
        }

        @Override
        public void beforeCompletion() {
            check.run();
        }

        @Override
        public void afterCompletion(int status) {}
    }
}
