package checkback;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.stream.Collectors.joining;

import io.checkback.spring.Checkback;
import io.checkback.spring.ConsumerOptions;
import io.checkback.spring.Inbox;
import io.checkback.spring.RocketMqClients;
import io.checkback.spring.TestOutbox;
import io.opentelemetry.api.trace.Span;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.exception.MQClientException;
import org.flywaydb.core.Flyway;
import org.springframework.context.ApplicationContext;
import org.springframework.transaction.TransactionDefinition;

/** Executes the harness's commands with the beans of the application. */
final class Commands {
    private final ApplicationContext context;
    private final Orders orders;
    private final Cases cases;
    /** The bodies whose handlers no longer fail. */
    private final Set<String> allowed = ConcurrentHashMap.newKeySet();
    private volatile DefaultMQPushConsumer consumer;

    Commands(ApplicationContext context) {
        this.context = context;
        var topic = context.getEnvironment().getRequiredProperty("driver.topic");
        orders = Orders.of(context);
        cases = new Cases(context.getBean(Checkback.class), orders, topic);
    }

    /** Returns the response, without the key. */
    String execute(Run run) throws MQClientException {
        switch (run.name()) {
            case "record" -> {
                return "published " + recordCases(run.key());
            }
            case "misuse" -> {
                return "rejected " + String.join(",", new Misuse(cases).run());
            }
            case "consume" -> consume(run);
            case "close-consumer" -> consumer.shutdown();
            case "migrate" -> migrate(run.arguments().get(0));
            default -> cases.run(run.name(), run.key());
        }
        return "done";
    }

    void allow(String body) {
        allowed.add(body);
    }

    private String recordCases(String key) {
        cases.run("nested", key);
        Cases.swallow(IllegalStateException.class, () -> cases.run("exception", key + "-4"));
        var published = new TestOutbox(orders.jdbc.getDataSource()).published();
        return published.stream().map(TestOutbox.PublishedMessage::text).collect(joining(","));
    }

    private void migrate(String directory) {
        var flyway = Flyway.configure()
                .dataSource(orders.jdbc.getDataSource())
                .locations("filesystem:" + directory)
                .baselineOnMigrate(true)
                .load();
        flyway.migrate();
        flyway.migrate();
    }

    private void consume(Run run) throws MQClientException {
        var transaction = orders.transaction();
        if (run.arguments().contains("isolation=serializable")) {
            transaction.setIsolationLevel(TransactionDefinition.ISOLATION_SERIALIZABLE);
        }
        var inbox = context.getBean(Inbox.class).withTransaction(transaction);
        var options = new ConsumerOptions(
                run.arguments().contains("ordered=true"),
                run.option("concurrency").map(Integer::parseInt).orElse(ConsumerOptions.DEFAULT.concurrency()));
        consumer = context.getBean(RocketMqClients.class).consumer(run.key(), options, message -> {
            var body = new String(message.getBody(), UTF_8);
            var chosen = run.option("shards").map(names -> inbox.onShard(shardOf(body, names))).orElse(inbox);
            boolean isNew = chosen.handle(run.key(), message, () -> handle(body, message.getUserProperty("test")));
            System.out.println(body + (isNew ? " handled" : " duplicate"));
        });
        if (!options.ordered()) {
            // This client ignores the group's limit. Without retries, a used attempt shows as a dead letter.
            consumer.setMaxReconsumeTimes(0);
        }
        consumer.subscribe(cases.topic(), "*");
        consumer.start();
    }

    /** The body's last digit chooses one of two names. */
    private static String shardOf(String body, String names) {
        return names.split(",")[Character.digit(body.charAt(body.length() - 1), 10) % 2];
    }

    private void handle(String body, String test) {
        if ("stop".equals(test)) {
            Run.stop(body);
        } else if ("increment".equals(test)) {
            int amount = orders.jdbc.queryForObject("SELECT amount FROM balance", Integer.class);
            orders.jdbc.update("UPDATE balance SET amount = ?", amount + 1);
        } else if ("count".equals(test)) {
            System.out.println(body + " ran");
        } else if ("trace".equals(test)) {
            System.out.println(body + " trace " + Span.current().getSpanContext().getTraceId());
        } else if ("fail".equals(test) && !allowed.contains(body)) {
            System.out.println(body + " failed");
            throw new IllegalStateException("the handler failed");
        }
        orders.jdbc.update("INSERT INTO effects VALUES (?)", body);
    }
}
