package checkback;

import static checkback.Checks.equal;
import static checkback.Checks.until;
import static checkback.Fixture.numbered;

import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.rocketmq.client.apis.consumer.ConsumeResult;
import org.apache.rocketmq.client.apis.consumer.ConsumeResultSuspend;
import org.apache.rocketmq.client.apis.consumer.LitePushConsumer;
import org.apache.rocketmq.client.apis.consumer.MessageListener;
import org.apache.rocketmq.client.apis.consumer.OffsetOption;
import org.apache.rocketmq.client.apis.producer.Producer;

/** Lite topics with the lite push consumer. Every body begins with the name of its lite topic. */
final class LiteScenarios {
    private LiteScenarios() {
    }

    static void register(Map<String, Scenario> all) {
        all.put("lite-subscribe", LiteScenarios::subscribe);
        all.put("lite-exclusive", LiteScenarios::exclusive);
        all.put("lite-start", LiteScenarios::start);
        all.put("lite-retry", LiteScenarios::retries);
        all.put("lite-suspend", LiteScenarios::suspend);
    }

    /** Creates the parent topic and an orderly group that is bound to it. Returns a producer. */
    private static Producer prepare(Fixture fixture, String... groupSettings) throws Exception {
        fixture.createTopic(4, "LITE");
        fixture.createGroup("fifo=true", "lite.bind.topic=" + fixture.name, String.join(" ", groupSettings));
        return fixture.producer();
    }

    private static LitePushConsumer consumer(Fixture fixture, MessageListener listener) throws Exception {
        var builder = Fixture.PROVIDER.newLitePushConsumerBuilder().setClientConfiguration(fixture.configuration.build());
        builder.bindTopic(fixture.name).setConsumerGroup(fixture.name);
        return fixture.closedAtEnd(builder.setMessageListener(listener).build());
    }

    private static void send(Fixture fixture, Producer producer, String liteTopic, List<String> bodies) throws Exception {
        for (String body : bodies) {
            producer.send(fixture.message(body).setLiteTopic(liteTopic).build());
        }
    }

    private static void subscribe(Fixture fixture) throws Exception {
        Producer producer = prepare(fixture);
        var deliveries = new Deliveries();
        LitePushConsumer consumer = consumer(fixture, deliveries);
        consumer.subscribeLite("hall");
        consumer.subscribeLite("room");
        for (String liteTopic : List.of("cellar", "hall", "room")) {
            send(fixture, producer, liteTopic, numbered(liteTopic, 5));
        }
        deliveries.await(10);
        equal(deliveries.bodiesStartingWith("cellar"), List.of());
        equal(deliveries.bodiesStartingWith("hall"), numbered("hall", 5));
        equal(deliveries.bodiesStartingWith("room"), numbered("room", 5));
    }

    private static void exclusive(Fixture fixture) throws Exception {
        Producer producer = prepare(fixture, "lite.sub.model=Exclusive");
        var earlier = new Deliveries();
        LitePushConsumer evicted = consumer(fixture, earlier);
        evicted.subscribeLite("room");
        send(fixture, producer, "room", List.of("room-first"));
        earlier.await(1);
        var later = new Deliveries();
        consumer(fixture, later).subscribeLite("room");
        until("the earlier subscriber is told", () -> evicted.getLiteTopicSet().isEmpty());
        send(fixture, producer, "room", numbered("room", 5));
        later.awaitAll(numbered("room", 5));
        equal(earlier.bodies(), List.of("room-first"));
    }

    private static void start(Fixture fixture) throws Exception {
        Producer producer = prepare(fixture);
        List<String> liteTopics = List.of("default", "min", "offset", "max");
        for (String liteTopic : liteTopics) {
            send(fixture, producer, liteTopic, numbered(liteTopic, 3));
        }
        var deliveries = new Deliveries();
        LitePushConsumer consumer = consumer(fixture, deliveries);
        consumer.subscribeLite("default");
        consumer.subscribeLite("min", OffsetOption.MIN_OFFSET);
        consumer.subscribeLite("offset", OffsetOption.ofOffset(2));
        consumer.subscribeLite("max", OffsetOption.MAX_OFFSET);
        for (String liteTopic : liteTopics) {
            send(fixture, producer, liteTopic, List.of(liteTopic + 3));
        }
        deliveries.awaitAll(List.of("default3", "min3", "offset3", "max3"));
        equal(deliveries.bodiesStartingWith("default"), numbered("default", 4));
        equal(deliveries.bodiesStartingWith("min"), numbered("min", 4));
        equal(deliveries.bodiesStartingWith("offset"), List.of("offset2", "offset3"));
        equal(deliveries.bodiesStartingWith("max"), List.of("max3"));
    }

    /** The dead letter does not return to the lite topic: the message that follows it comes next. */
    private static void retries(Fixture fixture) throws Exception {
        Producer producer = prepare(fixture, "retries=2", "backoff=1000");
        var deliveries = new Deliveries();
        consumer(fixture, deliveries).subscribeLite("poison");
        send(fixture, producer, "poison", List.of(Deliveries.POISON));
        equal(fixture.readDeadLetter(), Deliveries.POISON);
        send(fixture, producer, "poison", List.of("poison-free"));
        equal(deliveries.await(4).get(3), "poison-free");
        equal(deliveries.attempts(), List.of(1, 2, 3, 1));
    }

    private static void suspend(Fixture fixture) throws Exception {
        Producer producer = prepare(fixture);
        var deliveries = new Deliveries();
        MessageListener suspendsOnce = message -> {
            ConsumeResult result = deliveries.consume(message);
            return deliveries.bodies().size() == 1 ? ConsumeResultSuspend.of(Duration.ofSeconds(1)) : result;
        };
        consumer(fixture, suspendsOnce).subscribeLite("room");
        send(fixture, producer, "room", List.of("room0"));
        equal(deliveries.await(2), List.of("room0", "room0"));
        equal(deliveries.attempts(), List.of(1, 1));
    }
}
