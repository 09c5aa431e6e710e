package checkback;

import io.checkback.spring.Checkback;
import io.checkback.spring.CheckbackException;
import java.util.function.Function;
import org.apache.rocketmq.client.exception.MQClientException;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DelegatingDataSource;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** Publishes where the starter cannot protect the message, and then follows the advice of each error. */
record Misuse(Cases cases, String key) {
    /** Returns the number of orders that it has committed. */
    int followAllAdvice(Function<PlatformTransactionManager, Checkback> newCheckback) throws MQClientException {
        withoutTransaction(key + "-1");
        inReadOnlyTransaction(key + "-2");
        afterTheCommit(key + "-3");
        onAnotherDataSource(key + "-4", newCheckback);
        return 4;
    }

    private void withoutTransaction(String order) {
        assertAdvice("call publish in a @Transactional method");
        cases.run("commit", order);
    }

    private void inReadOnlyTransaction(String order) {
        var transaction = cases.orders().transaction();
        transaction.setReadOnly(true);
        Cases.swallow(CheckbackException.class,
                () -> transaction.executeWithoutResult(status -> assertAdvice("remove readOnly = true")));
        transaction.setReadOnly(false);
        transaction.executeWithoutResult(status -> cases.insertAndPublish(order));
    }

    private void afterTheCommit(String order) {
        cases.orders().transaction().executeWithoutResult(status -> {
            cases.orders().insert(order);
            TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
                @Override
                public void beforeCommit(boolean readOnly) {
                    cases.publish(order);
                }

                @Override
                public void afterCommit() {
                    assertAdvice("call publish before the commit");
                }
            });
        });
    }

    private void onAnotherDataSource(String order, Function<PlatformTransactionManager, Checkback> newCheckback)
            throws MQClientException {
        var dataSource = new DelegatingDataSource(cases.orders().jdbc.getDataSource());
        var other = new Orders(new JdbcTransactionManager(dataSource), new JdbcTemplate(dataSource));
        Cases.swallow(CheckbackException.class, () -> other.transaction().executeWithoutResult(status -> {
            assertAdvice("create a Checkback bean with this transaction's manager");
            other.insert(key + "-bad");
        }));
        var checkback = newCheckback.apply(other.transactions);
        checkback.afterPropertiesSet();
        new Cases(checkback, other, cases.topic()).run("commit", order);
        checkback.destroy();
    }

    private void assertAdvice(String advice) {
        var outcome = "success";
        try {
            cases.publish(key + "-bad");
        } catch (CheckbackException rejection) {
            outcome = rejection.getMessage();
        }
        if (!outcome.contains(advice)) {
            throw new AssertionError("expected the advice `" + advice + "`, got: " + outcome);
        }
    }
}
