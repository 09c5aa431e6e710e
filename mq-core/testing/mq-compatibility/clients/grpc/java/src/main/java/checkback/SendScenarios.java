package checkback;

import static checkback.Checks.check;
import static checkback.Checks.equal;
import static checkback.Checks.isRefused;
import static checkback.Fixture.body;
import static checkback.Fixture.numbered;
import static checkback.Fixture.receive;
import static checkback.Fixture.receiveOne;

import java.nio.ByteBuffer;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Random;
import java.util.Set;
import org.apache.rocketmq.client.apis.consumer.SimpleConsumer;
import org.apache.rocketmq.client.apis.message.MessageView;
import org.apache.rocketmq.client.apis.producer.Producer;

/** The kinds of messages, and the sends that are refused. */
final class SendScenarios {
    private static final int MAX_BODY_BYTES = 4 << 20;
    private static final int MAX_PROPERTIES = 128;

    private SendScenarios() {
    }

    static void register(Map<String, Scenario> all) {
        all.put("send-normal", SendScenarios::normal);
        all.put("send-wrong-type", SendScenarios::wrongType);
        all.put("send-missing-topic", SendScenarios::missingTopic);
        all.put("send-fifo", SendScenarios::fifo);
        all.put("send-delay", SendScenarios::delay);
        all.put("send-large", SendScenarios::large);
        all.put("send-many-properties", SendScenarios::manyProperties);
    }

    static void normal(Fixture fixture) throws Exception {
        var message = fixture.message("paid").setTag("orders").setKeys("order-1", "user-2").addProperty("city", "杭州");
        var receipt = fixture.producer().send(message.build());
        MessageView received = receive(fixture.simpleConsumer(), 1).get(0);
        equal(body(received), "paid");
        equal(received.getTag(), Optional.of("orders"));
        equal(Set.copyOf(received.getKeys()), Set.of("order-1", "user-2"));
        equal(received.getProperties(), Map.of("city", "杭州"));
        equal(received.getMessageId().toString(), receipt.getMessageId().toString());
        equal(received.getDeliveryAttempt(), 1);
    }

    /** The client refuses it by the types that the route names. */
    private static void wrongType(Fixture fixture) throws Exception {
        fixture.createTopic(1, "FIFO");
        Producer producer = fixture.producer();
        isRefused("acceptMessageTypes=[FIFO]", () -> producer.send(fixture.message("normal").build()));
    }

    private static void missingTopic(Fixture fixture) {
        fixture.dial("broker", "autoCreateTopicEnable=false");
        isRefused("40402", () -> fixture.producer());
    }

    private static void fifo(Fixture fixture) throws Exception {
        fixture.createTopic(4, "FIFO");
        fixture.createGroup("fifo=true");
        Deliveries deliveries = fixture.consume();
        Producer producer = fixture.producer();
        List<String> groups = numbered("group", 10);
        for (String step : numbered("-", 5)) {
            for (String group : groups) {
                producer.send(fixture.message(group + step).setMessageGroup(group).build());
            }
        }
        deliveries.await(50);
        groups.forEach(group -> equal(deliveries.bodiesStartingWith(group), numbered(group + "-", 5)));
    }

    private static void delay(Fixture fixture) throws Exception {
        fixture.createTopic(1, "DELAY");
        SimpleConsumer consumer = fixture.simpleConsumer();
        Producer producer = fixture.producer();
        long due = System.currentTimeMillis() + 3000;
        producer.send(fixture.message("later").setDeliveryTimestamp(due).build());
        MessageView received = receiveOne(consumer, Fixture.LONG_INVISIBLE_TIME);
        check(System.currentTimeMillis() >= due, "the message came early");
        equal(received.getDeliveryTimestamp(), Optional.of(due));
    }

    private static void large(Fixture fixture) throws Exception {
        byte[] body = new byte[MAX_BODY_BYTES];
        new Random(1).nextBytes(body);
        fixture.producer().send(fixture.message("replaced").setBody(body).build());
        check(receive(fixture.simpleConsumer(), 1).get(0).getBody().equals(ByteBuffer.wrap(body)), "the body differs");
    }

    private static void manyProperties(Fixture fixture) throws Exception {
        Producer producer = fixture.producer();
        var message = fixture.message("described");
        numbered("property", MAX_PROPERTIES).forEach(name -> message.addProperty(name, "value"));
        producer.send(message.build());
        isRefused("43101", () -> producer.send(message.addProperty("one-more", "value").build()));
    }
}
