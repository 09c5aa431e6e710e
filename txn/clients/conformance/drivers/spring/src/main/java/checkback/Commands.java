package checkback;

import static java.util.stream.Collectors.joining;

import io.checkback.spring.Checkback;
import io.checkback.spring.CheckbackProperties;
import io.checkback.spring.ConsumerOptions;
import io.checkback.spring.DeliveryObserver;
import io.checkback.spring.Inbox;
import io.checkback.spring.InboxConsumer;
import io.checkback.spring.InboxConsumerFactory;
import io.checkback.spring.PermanentFailureException;
import io.checkback.spring.ReceivedMessage;
import io.checkback.spring.RetryAfterException;
import io.checkback.spring.TestOutbox;
import io.checkback.spring.TracePropagation;
import io.opentelemetry.api.trace.Span;
import java.time.Duration;
import java.util.Collections;
import java.util.List;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Consumer;
import java.util.function.Function;
import org.flywaydb.core.Flyway;
import org.springframework.context.ApplicationContext;
import org.springframework.dao.DataAccessException;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.util.Assert;
import org.springframework.util.StringUtils;

/** Executes the harness's commands with the beans of the application. */
final class Commands {
    private final ApplicationContext context;
    private final Orders orders;
    private final Cases cases;
    /** The bodies whose handlers no longer fail. */
    private final Set<String> allowed = ConcurrentHashMap.newKeySet();
    private final AtomicInteger conflictRuns = new AtomicInteger();
    private volatile InboxConsumer consumer;

    Commands(ApplicationContext context) {
        this.context = context;
        var topic = context.getEnvironment().getRequiredProperty("driver.topic");
        orders = Orders.of(context);
        cases = new Cases(context.getBean(Checkback.class), orders, topic);
    }

    /** Returns the response, without the key. */
    String execute(Run run) {
        switch (run.name()) {
            case "record" -> {
                return "published " + recordCases(run.key());
            }
            case "misuse" -> {
                return "rejected " + String.join(",", new Misuse(cases).run());
            }
            case "is-ready" -> {
                return Boolean.toString(consumer.isReady());
            }
            case "consume" -> consume(run);
            case "close-consumer" -> consumer.close();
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

    private void consume(Run run) {
        var transaction = orders.transaction();
        if (run.arguments().contains("isolation=serializable")) {
            transaction.setIsolationLevel(TransactionDefinition.ISOLATION_SERIALIZABLE);
        }
        transaction.setTimeout(Integer.parseInt(run.option("timeout").orElse("600")));
        var base = context.getBean(Inbox.class).withTransaction(transaction);
        var inbox = run.option("shards").map(names -> base.withShard(message -> shardOf(message.text(), names))).orElse(base);
        var options = new ConsumerOptions(run.key(), cases.topic(), run.option("tags").orElse("*"),
                run.arguments().contains("ordered=true"),
                Integer.parseInt(run.option("concurrency").orElse("4")), Integer.parseInt(run.option("batch").orElse("1")));
        // With tags, the effect shows which handler ran.
        var suffix = run.option("tags").map(tags -> "-by-" + tags).orElse("");
        Consumer<List<ReceivedMessage>> obey =
                messages -> messages.forEach(message -> obeyTestProperty(message, message.text() + suffix, messages.size()));
        var factory = run.option("invisible").map(this::factoryWithInvisibleTime).orElse(context.getBean(InboxConsumerFactory.class));
        Function<ConsumerOptions, InboxConsumer> create = chosen -> run.arguments().contains("inbox=false")
                ? factory.createAtLeastOnce(chosen, Duration.ofSeconds(transaction.getTimeout()), obey)
                : factory.create(chosen, inbox, obey.andThen(messages -> writeEffects(messages, suffix)));
        // A consumer has one topic. The second one runs until the process ends.
        run.option("second-topic").ifPresent(topic -> {
            var second = new ConsumerOptions(run.key(), topic, options.tags(), options.ordered(), options.concurrency(), 1);
            create.apply(second).start();
        });
        var started = create.apply(options);
        started.start();
        consumer = started;
    }

    /** The value is in seconds, or {@code default} to leave the property unset. */
    private InboxConsumerFactory factoryWithInvisibleTime(String value) {
        var base = context.getBean(CheckbackProperties.class);
        var invisibleTime = value.equals("default") ? null : Duration.ofSeconds(Long.parseLong(value));
        var properties = new CheckbackProperties(base.broker(), base.group(), base.accessKey(), base.secretKey(),
                base.tlsEnabled(), base.tlsCaFile(), base.requestTimeout(), invisibleTime);
        var observers = context.getBeanProvider(DeliveryObserver.class).orderedStream().toList();
        return new InboxConsumerFactory(properties, context.getBean(TracePropagation.class), observers);
    }

    private void writeEffects(List<ReceivedMessage> messages, String suffix) {
        var rows = String.join(", ", Collections.nCopies(messages.size(), "(?)"));
        orders.jdbc.update("INSERT INTO effects VALUES " + rows, messages.stream().map(it -> it.text() + suffix).toArray());
        for (var sql : StringUtils.tokenizeToStringArray(messages.get(0).properties().get("finally"), ";")) {
            Cases.swallow(DataAccessException.class, () -> orders.jdbc.execute(sql));
        }
    }

    /** The body's last digit chooses one of two names. */
    private static String shardOf(String body, String names) {
        return names.split(",")[Character.digit(body.charAt(body.length() - 1), 10) % 2];
    }

    private void obeyTestProperty(ReceivedMessage message, String body, int batchSize) {
        switch (message.properties().getOrDefault("test", "")) {
            case "stop" -> Run.stop(body);
            case "slow" -> {
                try {
                    Thread.sleep(2000);
                } catch (InterruptedException interrupted) {
                    throw new IllegalStateException(interrupted);
                }
            }
            case "size" -> System.out.println(body + " size " + batchSize);
            case "count" -> System.out.println(body + " ran");
            case "trace" -> System.out.println(body + " trace " + Span.current().getSpanContext().getTraceId());
            case "increment" -> {
                int amount = orders.jdbc.queryForObject("SELECT amount FROM balance", Integer.class);
                orders.jdbc.update("UPDATE balance SET amount = ?", amount + 1);
            }
            case "conflict" -> {
                if (conflictRuns.incrementAndGet() == 3) {
                    Run.stop(body);
                }
                orders.jdbc.update("UPDATE balance SET amount = amount + 1");
            }
            case "fail" -> {
                if (!allowed.contains(body)) {
                    System.out.println(body + " failed");
                    throw new IllegalStateException("the handler failed");
                }
            }
            case "retry-after" -> {
                // The harness may allow the message as soon as it has read the line.
                boolean isAllowed = allowed.contains(body);
                System.out.println(body + " attempt " + message.attempt());
                if (!isAllowed) {
                    throw new RetryAfterException(Duration.ofSeconds(1));
                }
            }
            case "permanent" -> {
                if (!allowed.contains(body)) {
                    System.out.println(body + " failed");
                    throw new PermanentFailureException("the order is invalid");
                }
            }
            case "idempotency-key" -> System.out.println(body + " key " + message.idempotencyKey());
            case "fail-once" -> Assert.state(message.attempt() > 1, "the handler failed");
            default -> {}
        }
    }
}
