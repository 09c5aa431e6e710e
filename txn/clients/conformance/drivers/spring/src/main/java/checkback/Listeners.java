package checkback;

import io.checkback.spring.InboxListener;
import jakarta.persistence.EntityManager;
import jakarta.persistence.PersistenceContext;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.List;
import org.hibernate.Session;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.context.annotation.Profile;
import org.springframework.core.NestedExceptionUtils;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.jdbc.support.JdbcTransactionManager;
import org.springframework.stereotype.Component;
import org.springframework.transaction.annotation.Isolation;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.interceptor.TransactionAspectSupport;
import org.springframework.transaction.support.TransactionTemplate;

/** Listeners as an application with JPA on PostgreSQL writes them. A message's tag chooses one. */
@Component
@Profile("listeners")
public class Listeners {
    @Autowired
    private JdbcTemplate jdbc;
    @PersistenceContext
    private EntityManager entities;

    @InboxListener(topic = "${driver.topic}", group = "attributes", tags = "attributes")
    @Transactional(isolation = Isolation.SERIALIZABLE, timeout = 600)
    public void printAttributes(String body) {
        var isolation = jdbc.queryForObject("SHOW transaction_isolation", String.class);
        int timeout = jdbc.execute((Statement statement) -> statement.getQueryTimeout());
        System.out.println(body + " " + isolation + (timeout > 0 ? " with" : " without") + " timeout");
    }

    @InboxListener(topic = "${driver.topic}", group = "failing", tags = "failing", ordered = true)
    public void fail(String body) {
        throw new AssertionError("cannot handle " + body);
    }

    public record Payment(String order, int amount) {}

    @InboxListener(topic = "${driver.topic}", group = "batches", tags = "batches", batchSize = 8, key = "payload.order",
            concurrency = "1")
    public void addAll(List<Payment> payments) {
        payments.forEach(it -> jdbc.update("INSERT INTO effects VALUES (?)", it.order() + ":" + it.amount()));
    }

    @InboxListener(topic = "${driver.topic}", group = "rollback-only", tags = "rollback-only")
    @Transactional
    public void markForRollback(String body) {
        jdbc.update("INSERT INTO effects VALUES (?)", body);
        TransactionAspectSupport.currentTransactionStatus().setRollbackOnly();
    }

    @InboxListener(topic = "${driver.topic}", group = "misuse", tags = "misuse")
    public void misuse(String body) throws SQLException {
        jdbc.update("INSERT INTO effects VALUES (?)", body);
        try {
            switch (body) {
                case "jdbc-commit" -> DataSourceUtils.getConnection(jdbc.getDataSource()).commit();
                case "hibernate-commit" -> ((Session) entities.getDelegate()).getTransaction().commit();
                default -> new TransactionTemplate(new JdbcTransactionManager(jdbc.getDataSource()))
                        .executeWithoutResult(status -> jdbc.execute("SELECT 1"));
            }
            throw new IllegalStateException("the second half failed");
        } catch (RuntimeException | SQLException failure) {
            System.out.println(body + " " + NestedExceptionUtils.getMostSpecificCause(failure).getMessage());
            throw failure;
        }
    }
}
