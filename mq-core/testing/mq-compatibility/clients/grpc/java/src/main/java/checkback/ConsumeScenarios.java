package checkback;

import static checkback.Checks.check;
import static checkback.Checks.equal;
import static checkback.Checks.isRefused;
import static checkback.Checks.retry;
import static checkback.Fixture.bodies;
import static checkback.Fixture.body;
import static checkback.Fixture.numbered;
import static checkback.Fixture.receive;
import static checkback.Fixture.receiveOne;

import java.time.Duration;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.apis.consumer.FilterExpressionType;
import org.apache.rocketmq.client.apis.consumer.PushConsumer;
import org.apache.rocketmq.client.apis.consumer.SimpleConsumer;
import org.apache.rocketmq.client.apis.message.MessageView;
import org.apache.rocketmq.client.apis.producer.Producer;

/** Push and simple consumers, their filters and retries, and messages of remoting clients. */
final class ConsumeScenarios {
    private static final Duration DEFAULT_REQUEST_TIMEOUT = Duration.ofSeconds(3);

    private ConsumeScenarios() {
    }

    static void register(Map<String, Scenario> all) {
        all.put("consume-await", ConsumeScenarios::await);
        all.put("consume-after-close", ConsumeScenarios::afterClose);
        all.put("consume-simple", ConsumeScenarios::simple);
        all.put("consume-push", ConsumeScenarios::push);
        all.put("consume-shared", ConsumeScenarios::shared);
        all.put("consume-filter", ConsumeScenarios::filter);
        all.put("consume-added-tag", ConsumeScenarios::addedTag);
        all.put("consume-compressed", ConsumeScenarios::compressed);
        all.put("consume-retry", ConsumeScenarios::retries);
        all.put("consume-retry-fifo", ConsumeScenarios::fifoRetries);
    }

    /** Apache refuses a short await with the default timeout. A busy machine may miss that timeout, hence the retries. */
    private static void await(Fixture fixture) throws Exception {
        fixture.createTopic(1, "NORMAL");
        fixture.configuration.setRequestTimeout(DEFAULT_REQUEST_TIMEOUT);
        for (int seconds : List.of(1, 5, 30)) {
            Duration await = Duration.ofSeconds(seconds);
            SimpleConsumer consumer = retry(() -> fixture.simpleConsumer(fixture.name, new FilterExpression("*"), await));
            List<MessageView> received = retry(() -> consumer.receive(1, Fixture.LONG_INVISIBLE_TIME));
            equal(received, List.of());
        }
    }

    /** No poll of a closed consumer keeps a message for the 15 minutes of its invisible time. */
    private static void afterClose(Fixture fixture) throws Exception {
        Producer producer = fixture.producer();
        var first = new Deliveries();
        PushConsumer closing = fixture.pushConsumer(first);
        fixture.sendAll(producer, List.of("before"));
        first.await(1);
        closing.close();
        fixture.sendAll(producer, numbered("after", 10));
        fixture.consume().awaitAll(numbered("after", 10));
    }

    private static void simple(Fixture fixture) throws Exception {
        fixture.createTopic(1, "NORMAL");
        SimpleConsumer consumer = fixture.simpleConsumer();
        equal(consumer.receive(1, Fixture.LONG_INVISIBLE_TIME), List.of());
        fixture.sendAll(fixture.producer(), List.of("job"));
        MessageView expired = receiveOne(consumer, Duration.ofSeconds(10));
        MessageView again = receiveOne(consumer, Fixture.LONG_INVISIBLE_TIME);
        equal(again.getDeliveryAttempt(), 2);
        isRefused("40013", () -> consumer.ack(expired));
        consumer.changeInvisibleDuration(again, Duration.ofMinutes(2));
        consumer.changeInvisibleDuration(again, Duration.ofMinutes(3));
        consumer.ack(again);
    }

    private static void push(Fixture fixture) throws Exception {
        Deliveries deliveries = fixture.consume();
        fixture.sendAll(fixture.producer(), numbered("message", 40));
        equal(Set.copyOf(deliveries.await(40)), Set.copyOf(numbered("message", 40)));
        equal(fixture.ask("consumers", fixture.name).split(" ").length, 1);
    }

    private static void shared(Fixture fixture) throws Exception {
        fixture.createTopic(8, "NORMAL");
        List<SimpleConsumer> consumers = List.of(fixture.simpleConsumer(), fixture.simpleConsumer());
        fixture.sendAll(fixture.producer(), numbered("message", 32));
        Set<String> received = new HashSet<>();
        for (int turn = 0; turn < 32; turn++) {
            received.addAll(bodies(receive(consumers.get(turn % 2), 1)));
        }
        equal(received, Set.copyOf(numbered("message", 32)));
    }

    private static void filter(Fixture fixture) throws Exception {
        fixture.createTopic(1, "NORMAL");
        Duration await = Duration.ofSeconds(2);
        var byTag = fixture.simpleConsumer(fixture.name + "-tag", new FilterExpression("red || blue"), await);
        var sql = new FilterExpression("price > 5", FilterExpressionType.SQL92);
        var byPrice = fixture.simpleConsumer(fixture.name + "-sql", sql, await);
        Producer producer = fixture.producer();
        producer.send(fixture.message("cheap red").setTag("red").addProperty("price", "1").build());
        producer.send(fixture.message("dear green").setTag("green").addProperty("price", "7").build());
        producer.send(fixture.message("dear blue").setTag("blue").addProperty("price", "9").build());
        equal(bodies(receive(byTag, 2)), List.of("cheap red", "dear blue"));
        equal(bodies(receive(byPrice, 2)), List.of("dear green", "dear blue"));
    }

    /** A rolling deployment adds a tag. The old member receives first, and must not skip that tag's messages. */
    private static void addedTag(Fixture fixture) throws Exception {
        fixture.createTopic(1, "NORMAL");
        Duration await = Duration.ofSeconds(2);
        var old = fixture.simpleConsumer(fixture.name, new FilterExpression("paid"), await);
        var updated = fixture.simpleConsumer(fixture.name, new FilterExpression("paid || refunded"), await);
        equal(updated.receive(1, Fixture.LONG_INVISIBLE_TIME), List.of());
        Producer producer = fixture.producer();
        List<String> sent = List.of("paid-1", "refunded-1", "refunded-2", "paid-2", "paid-3");
        for (String body : sent) {
            producer.send(fixture.message(body).setTag(body.split("-")[0]).build());
        }
        Set<String> received = new HashSet<>(bodies(receive(old, 1)));
        for (MessageView message : old.receive(sent.size(), Fixture.LONG_INVISIBLE_TIME)) {
            old.ack(message);
            received.add(body(message));
        }
        check(received.stream().allMatch(body -> body.startsWith("paid")), "the old member got " + received);
        old.close();
        received.addAll(bodies(receive(updated, sent.size() - received.size())));
        equal(received, Set.copyOf(sent));
    }

    private static void compressed(Fixture fixture) throws Exception {
        fixture.createTopic(1, "NORMAL");
        fixture.sendAll(fixture.producer(), List.of("grpc"));
        equal(fixture.read(1), "grpc");
        SimpleConsumer consumer = fixture.simpleConsumer();
        receive(consumer, 1);
        for (String codec : List.of("none", "zlib", "lz4", "zstd")) {
            fixture.ask("send", fixture.name, codec, codec);
            check(body(receive(consumer, 1).get(0)).equals(codec.repeat(2000)), "the body differs with " + codec);
        }
    }

    private static void retries(Fixture fixture) throws Exception {
        fixture.createGroup("retries=2", "backoff=1000");
        Deliveries deliveries = fixture.consume();
        fixture.sendAll(fixture.producer(), List.of(Deliveries.POISON));
        equal(fixture.readDeadLetter(), Deliveries.POISON);
        equal(deliveries.attempts(), List.of(1, 2, 3));
    }

    private static void fifoRetries(Fixture fixture) throws Exception {
        fixture.createTopic(1, "FIFO");
        fixture.createGroup("fifo=true", "retries=2", "backoff=1000");
        Deliveries deliveries = fixture.consume();
        Producer producer = fixture.producer();
        for (String body : List.of(Deliveries.POISON, "next")) {
            producer.send(fixture.message(body).setMessageGroup("order-1").build());
        }
        equal(fixture.readDeadLetter(), Deliveries.POISON);
        equal(deliveries.await(4).get(3), "next");
        equal(deliveries.attempts(), List.of(1, 2, 3, 1));
    }
}
