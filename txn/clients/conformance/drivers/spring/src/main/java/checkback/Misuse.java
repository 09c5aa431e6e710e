package checkback;

import java.util.ArrayList;
import java.util.List;
import org.springframework.dao.InvalidDataAccessApiUsageException;
import org.springframework.jdbc.datasource.DelegatingDataSource;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** Publishes where the starter's DataSource has no open transaction. */
final class Misuse {
    private final Cases cases;
    private final List<String> rejected = new ArrayList<>();

    Misuse(Cases cases) {
        this.cases = cases;
    }

    /** Returns the keys of the rejected messages. */
    List<String> run() {
        publish("no-transaction");

        cases.orders().transaction().executeWithoutResult(status ->
                TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
                    /** A {@code @TransactionalEventListener} runs here by default. */
                    @Override
                    public void afterCompletion(int outcome) {
                        publish("after-completion");
                    }
                }));

        var other = new JdbcTransactionManager(new DelegatingDataSource(cases.orders().jdbc.getDataSource()));
        new TransactionTemplate(other).executeWithoutResult(status -> publish("other-data-source"));
        return rejected;
    }

    private void publish(String key) {
        try {
            cases.publish(key);
        } catch (InvalidDataAccessApiUsageException rejection) {
            rejected.add(key);
        }
    }
}
