package io.checkback.spring;

import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.baomidou.dynamic.datasource.annotation.DS;
import org.h2.jdbcx.JdbcDataSource;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Qualifier;
import org.springframework.beans.factory.support.DefaultListableBeanFactory;
import org.springframework.beans.factory.support.RootBeanDefinition;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.retry.annotation.Retryable;
import org.springframework.scheduling.annotation.Async;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.annotation.Transactional;

/** Which listeners keep the application from starting. */
class ListenerRulesTest {
    private final JdbcTransactionManager orders = new JdbcTransactionManager(new JdbcDataSource());
    private final JdbcTransactionManager billing = new JdbcTransactionManager(new JdbcDataSource());

    static class Plain {
        @InboxListener(topic = "PAID", group = "receipts")
        public void on(String body) {}
    }

    static class AsyncMethod extends Plain {
        @Async
        @Override
        public void on(String body) {}
    }

    @Async
    static class AsyncClass extends Plain {}

    static class AsyncAtLeastOnce {
        @Async
        @AtLeastOnceListener(topic = "PAID", group = "texts")
        public void on(String body) {}
    }

    static class BothKindsOnOneTopic extends Plain {
        @AtLeastOnceListener(topic = "PAID", group = "receipts")
        public void call(String body) {}
    }

    static class NewTransaction extends Plain {
        @Transactional(propagation = Propagation.REQUIRES_NEW)
        @Override
        public void on(String body) {}
    }

    static class DefaultManager extends Plain {
        @Transactional
        @Override
        public void on(String body) {}
    }

    @Transactional("billing")
    static class BillingClass extends Plain {
        @Override
        public void on(String body) {}
    }

    @Qualifier("billing")
    static class QualifiedClass extends DefaultManager {}

    static class OtherOrder extends Plain {
        @InboxListener(topic = "SHIPPED", group = "receipts", ordered = true)
        public void onShipped(String body) {}
    }

    static class RetriedMethod extends Plain {
        @Retryable
        @Override
        public void on(String body) {}
    }

    @Retryable
    static class RetriedClass extends Plain {}

    static class BatchWithoutList {
        @InboxListener(topic = "PAID", group = "receipts", batchSize = 8)
        public void on(String body) {}
    }

    static class ReadOnly extends Plain {
        @Transactional(readOnly = true)
        @Override
        public void on(String body) {}
    }

    static class NoRollback extends Plain {
        @Transactional(noRollbackFor = IllegalStateException.class)
        @Override
        public void on(String body) {}
    }

    @DS("other")
    static class OtherDataSource extends Plain {}

    static class Sharded {
        @InboxListener(topic = "PAID", group = "receipts", shard = "payload")
        public void on(String body) {}
    }

    static class JsonParameter {
        @InboxListener(topic = "PAID", group = "receipts")
        public void on(Integer amount) {}
    }

    @Test
    void attributeThatCannotApplyIsRejected() {
        assertRejected(ReadOnly.class, orders, "remove readOnly");
        assertRejected(NoRollback.class, orders, "remove noRollbackFor");
        assertRejected(OtherDataSource.class, orders, "cannot follow the @DS");
        assertRejected(BatchWithoutList.class, orders, "must be a List");
        assertRejected(RetriedMethod.class, orders, "remove @Retryable");
        assertRejected(RetriedClass.class, orders, "remove @Retryable");
        assertRejected(Sharded.class, orders, "declare a ShardRouter bean");
    }

    @Test
    void listenersOfAGroupThatDisagreeAreRejected() {
        assertRejected(OtherOrder.class, orders, "must agree");
        assertRejected(BothKindsOnOneTopic.class, orders, "same group and topic");
    }

    @Test
    void jsonListenerWithoutAMapperIsRejected() {
        assertRejected(JsonParameter.class, orders, "add spring-boot-starter-json");
    }

    @Test
    void asynchronousListenerIsRejected() {
        assertRejected(AsyncMethod.class, orders, "remove @Async");
        assertRejected(AsyncClass.class, orders, "remove @Async");
        assertRejected(AsyncAtLeastOnce.class, orders, "remove @Async");
    }

    @Test
    void listenerThatLeavesTheTransactionIsRejected() {
        assertRejected(NewTransaction.class, orders, "propagation");
    }

    @Test
    void listenerOfAnotherTransactionManagerIsRejected() {
        assertRejected(BillingClass.class, orders, "another transaction manager");
        assertRejected(QualifiedClass.class, orders, "another transaction manager");
        assertRejected(DefaultManager.class, billing, "another transaction manager");
    }

    @Test
    void listenerThatJoinsTheTransactionIsAccepted() throws NoSuchMethodException {
        assertAccepted(Plain.class, billing);
        assertAccepted(DefaultManager.class, orders);
        assertAccepted(BillingClass.class, billing);
    }

    private void assertAccepted(Class<?> type, JdbcTransactionManager inbox) throws NoSuchMethodException {
        new ListenerRules(beans(type), inbox).check(type, type.getMethod("on", String.class));
    }

    private void assertRejected(Class<?> type, JdbcTransactionManager inbox, String reason) {
        var consumers = new InboxConsumers(beans(type), null, () -> new Inbox(inbox), new JsonCodecs.Missing());
        var failure = assertThrows(IllegalStateException.class, consumers::start);
        assertTrue(failure.getMessage().contains(reason), failure.getMessage());
    }

    private DefaultListableBeanFactory beans(Class<?> listener) {
        var beans = new DefaultListableBeanFactory();
        var primary = new RootBeanDefinition(JdbcTransactionManager.class, () -> orders);
        primary.setPrimary(true);
        beans.registerBeanDefinition("orders", primary);
        beans.registerSingleton("billing", billing);
        beans.registerBeanDefinition("listener", new RootBeanDefinition(listener));
        return beans;
    }
}
