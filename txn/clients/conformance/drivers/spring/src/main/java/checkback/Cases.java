package checkback;

import io.checkback.spring.Checkback;
import io.checkback.spring.PublishOptions;
import java.time.Duration;
import java.util.List;
import org.springframework.dao.DataAccessException;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** The publishing cases, which are the same for all frameworks. */
record Cases(Checkback checkback, Orders orders, String topic) {
    private static final class SavepointRollback extends RuntimeException {}

    void run(String name, String key) {
        if (name.equals("no-transaction")) {
            publish(key);
            return;
        }
        orders.transaction().executeWithoutResult(status -> {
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
            case "commit", "stop-before-commit", "stop-after-commit" -> insertAndPublish(key);
            case "read-first" -> {
                orders.jdbc.queryForObject("SELECT count(*) FROM orders", Long.class);
                Run.stop(key);
                publishWithOptions(Run.CURRENT.get());
            }
            case "first-commit" -> {
                publish(key);
                orders.insert(key);
            }
            case "first-exception" -> {
                runInTransaction("first-commit", key, status);
                throw new IllegalStateException("the business logic failed");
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
                orders.flush();
                orders.insert(key);
            }
            case "swallowed-error" -> {
                insertAndPublish(key);
                orders.flush();
                swallow(DataAccessException.class, () -> orders.insertAtOnce(key));
            }
            case "savepoint" -> rollBackToSavepoint(() -> insertAndPublish(key));
            case "publish-fails" -> {
                orders.insert(key);
                checkback.publish("no such topic!", key);
            }
            case "nested" -> {
                insertAndPublish(key + "-1");
                rollBackToSavepoint(() -> insertAndPublish(key + "-2"));
                orders.nested(() -> insertAndPublish(key + "-3"));
            }
            case "nested-rollback" -> {
                orders.nested(() -> insertAndPublish(key));
                throw new IllegalStateException("the business logic failed");
            }
            case "two-statements" -> orders.jdbc.execute("SELECT 1; SELECT 2");
            case "publish" -> publishWithOptions(Run.CURRENT.get());
            case "steps" -> Run.CURRENT.get().arguments().forEach(this::runStep);
            case "book" -> book(Long.parseLong(key), Run.CURRENT.get().arguments(), status);
            default -> throw new IllegalArgumentException("unknown case " + name);
        }
    }

    private void publishWithOptions(Run run) {
        var delay = Duration.ofMillis(Long.parseLong(run.option("delay").orElse("0")));
        var options = run.option("order").map(key -> PublishOptions.orderKey(key)).orElse(PublishOptions.NONE);
        orders.insert(run.key());
        try (var scope = run.option("trace").map(Tracing::makeCurrent).orElse(null)) {
            checkback.publish(topic, run.key(), options.withKey(run.key()).withDelay(delay));
        }
        var end = run.option("end").orElse("commit");
        if (end.startsWith("stop")) {
            Run.stop(run.key());
        }
        if (end.endsWith("rollback")) {
            throw new IllegalStateException("the business logic failed");
        }
    }

    /** Runs one {@code ACTION:KEY} of a transaction on ShardingSphere. */
    private void runStep(String step) {
        var fields = step.split(":");
        var key = fields[1];
        var insert = "INSERT INTO orders (order_key) VALUES (?)";
        switch (fields[0]) {
            case "insert" -> orders.insert(key);
            case "publish" -> publish(key);
            case "read" -> orders.jdbc.queryForObject("SELECT COUNT(*) FROM orders", Long.class);
            case "batch" -> orders.jdbc.batchUpdate(insert, List.<Object[]>of(new Object[] {key}));
            case "skip-rewrite" -> orders.jdbc.update("/* SHARDINGSPHERE_HINT: SKIP_SQL_REWRITE=true */ " + insert, key);
            default -> throw new IllegalArgumentException("unknown step " + step);
        }
    }

    /** Writes a booking of the ledger test. The arguments are {@code METHOD END ID:ACCOUNT[:undo]...}. */
    private void book(long booking, List<String> arguments, TransactionStatus status) {
        // Spring reads the connection's metadata before a savepoint. ShardingSphere 5.5.2 would connect to a random shard
        // for that, perhaps the dead one, unless the transaction has used a shard already.
        long firstAccount = Long.parseLong(arguments.get(2).split(":")[1]);
        orders.jdbc.queryForObject("SELECT version FROM accounts WHERE id = ? FOR UPDATE", Long.class, firstAccount);
        for (var entry : arguments.subList(2, arguments.size())) {
            var fields = entry.split(":");
            long id = Long.parseLong(fields[0]);
            long account = Long.parseLong(fields[1]);
            Runnable write = () -> {
                orders.jdbc.update("UPDATE accounts SET version = version + 1 WHERE id = ?", account);
                var version = orders.jdbc.queryForObject("SELECT version FROM accounts WHERE id = ?", Long.class, account);
                orders.jdbc.update("INSERT INTO entries (id, account, version, booking_id, method) VALUES (?, ?, ?, ?, ?)",
                        id, account, version, booking, arguments.get(0));
                checkback.publish(topic, fields[0], PublishOptions.orderKey("account-" + account));
            };
            if (entry.endsWith(":undo")) {
                rollBackToSavepoint(write);
            } else {
                orders.nested(write);
            }
        }
        if (arguments.get(1).equals("rollback")) {
            status.setRollbackOnly();
        } else if (arguments.get(1).equals("stop")) {
            Run.stop(Long.toString(booking));
        }
    }

    private void rollBackToSavepoint(Runnable work) {
        swallow(SavepointRollback.class, () -> orders.nested(() -> {
            work.run();
            orders.flush();
            throw new SavepointRollback();
        }));
    }

    private void insertAndPublish(String key) {
        orders.insert(key);
        publish(key);
    }

    void publish(String key) {
        checkback.publish(topic, key, PublishOptions.key(key));
    }

    static void swallow(Class<? extends RuntimeException> expected, Runnable work) {
        try {
            work.run();
        } catch (RuntimeException failure) {
            if (!expected.isInstance(failure)) {
                throw failure;
            }
        }
    }
}
