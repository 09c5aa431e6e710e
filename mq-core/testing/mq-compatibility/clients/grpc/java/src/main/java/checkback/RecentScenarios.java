package checkback;

import static checkback.Checks.equal;
import static checkback.Fixture.bodies;
import static checkback.Fixture.receive;

import java.util.List;
import java.util.Map;
import org.apache.rocketmq.client.apis.consumer.SimpleConsumer;
import org.apache.rocketmq.client.apis.message.MessageView;
import org.apache.rocketmq.client.apis.producer.Producer;

/** What the client has learnt since 5.0.5, except for lite topics. */
final class RecentScenarios {
    private RecentScenarios() {
    }

    static void register(Map<String, Scenario> all) {
        all.put("send-recall", RecentScenarios::recall);
        all.put("send-priority", RecentScenarios::priority);
        all.put("connect-namespace", RecentScenarios::namespace);
    }

    private static void recall(Fixture fixture) throws Exception {
        fixture.createTopic(1, "DELAY");
        SimpleConsumer consumer = fixture.simpleConsumer();
        Producer producer = fixture.producer();
        long due = 0;
        for (String body : Fixture.numbered("recalled", 16)) {
            due = System.currentTimeMillis() + 10_000;
            var sent = producer.send(fixture.message(body).setDeliveryTimestamp(due).build());
            var recalled = producer.recallMessage(fixture.name, sent.getRecallHandle());
            equal(recalled.getMessageId().toString(), sent.getMessageId().toString());
        }
        producer.send(fixture.message("kept").setDeliveryTimestamp(due + 2000).build());
        equal(bodies(receive(consumer, 1)), List.of("kept"));
        equal(fixture.read(1), "kept");
    }

    private static void priority(Fixture fixture) throws Exception {
        fixture.createTopic(8, "PRIORITY");
        Producer producer = fixture.producer();
        for (int priority : List.of(1, 7, 0, 4)) {
            producer.send(fixture.message("priority-" + priority).setPriority(priority).build());
        }
        List<MessageView> received = receive(fixture.simpleConsumer(), 4);
        equal(received.stream().map(message -> message.getPriority().orElse(-1)).toList(), List.of(7, 4, 1, 0));
    }

    /** As at Apache's broker, the namespace is not a part of the topic's name. */
    private static void namespace(Fixture fixture) throws Exception {
        fixture.configuration.setNamespace("tenant");
        SendScenarios.normal(fixture);
        equal(fixture.read(1), "paid");
    }
}
