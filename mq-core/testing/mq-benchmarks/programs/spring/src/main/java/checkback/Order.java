package checkback;

import java.nio.charset.StandardCharsets;
import java.time.Instant;
import java.time.temporal.ChronoUnit;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** One order: the statement that both services run for it, and the time of its commit. */
final class Order implements TransactionSynchronization {
    final long id;
    private long commitUnixMicros;
    private long commitMicros;

    Order(long id) {
        this.id = id;
    }

    void insert(JdbcTemplate jdbc) {
        jdbc.update("INSERT INTO orders (id, amount) VALUES (?, 100)", id);
        TransactionSynchronizationManager.registerSynchronization(this);
    }

    byte[] body() {
        return Long.toString(id).getBytes(StandardCharsets.UTF_8);
    }

    /** This is the last callback before Spring sends COMMIT. */
    @Override
    public void beforeCompletion() {
        commitUnixMicros = unixMicros();
    }

    @Override
    public void afterCommit() {
        commitMicros = unixMicros() - commitUnixMicros;
    }

    long commitMicros() {
        return commitMicros;
    }

    long commitUnixMicros() {
        return commitUnixMicros;
    }

    static long unixMicros() {
        return ChronoUnit.MICROS.between(Instant.EPOCH, Instant.now());
    }
}
