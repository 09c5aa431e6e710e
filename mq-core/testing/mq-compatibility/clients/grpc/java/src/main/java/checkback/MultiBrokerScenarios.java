package checkback;

import static checkback.Checks.check;
import static checkback.Checks.equal;
import static checkback.Fixture.bodies;
import static checkback.Fixture.numbered;
import static checkback.Fixture.receive;

import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.apis.consumer.SimpleConsumer;
import org.apache.rocketmq.client.apis.message.Message;
import org.apache.rocketmq.client.apis.message.MessageView;
import org.apache.rocketmq.client.apis.producer.Producer;
import org.apache.rocketmq.client.apis.producer.Transaction;

/** Scenarios that need two broker names. They run only when they are named. */
final class MultiBrokerScenarios {
    private static final List<String> MESSAGE_GROUPS = numbered("order", 16);

    private MultiBrokerScenarios() {
    }

    static void register(Map<String, Scenario> all) {
        all.put("brokers-outage", MultiBrokerScenarios::outage);
        all.put("brokers-message-groups", MultiBrokerScenarios::messageGroups);
        all.put("brokers-transactions", MultiBrokerScenarios::transactions);
        all.put("brokers-receive", MultiBrokerScenarios::firstReceive);
    }

    /** Waits for so many messages, which must be on both brokers, and returns their queues. */
    private static String queuesOnBothBrokers(Fixture fixture, int count) {
        String queues = fixture.ask("queues", fixture.name, Integer.toString(count));
        check(queues.contains("@broker-a:") && queues.contains("@broker-b:"), "one broker has all of " + queues);
        return queues;
    }

    private static Message event(Fixture fixture, String group, String event) {
        return fixture.message(group + "-" + event).setMessageGroup(group).build();
    }

    /** While broker-b is dead, exactly the sends of its message groups fail. */
    private static void outage(Fixture fixture) throws Exception {
        fixture.dial("broker");
        fixture.createTopic(4, "FIFO");
        fixture.createGroup("fifo=true");
        fixture.ask("mq admin namesrv set orderMessageEnable=true");
        fixture.ask("mq admin topic order", fixture.name, "--set broker-a:4;broker-b:4");
        Producer before = fixture.producer();
        for (String group : MESSAGE_GROUPS) {
            before.send(event(fixture, group, "created"));
        }
        String queues = queuesOnBothBrokers(fixture, MESSAGE_GROUPS.size());
        var owned = MESSAGE_GROUPS.stream().filter(group -> queues.contains(group + "-created@broker-b:")).toList();

        fixture.ask("kill", "broker-b");
        // A new producer has the route of the outage, which an old one would get within 30 s.
        Producer during = fixture.producer();
        var failures = MESSAGE_GROUPS.stream()
            .map(group -> during.sendAsync(event(fixture, group, "paid")).handle((receipt, failure) -> failure != null))
            .toList();
        equal(MESSAGE_GROUPS.stream().filter(group -> failures.get(MESSAGE_GROUPS.indexOf(group)).join()).toList(), owned);

        fixture.ask("start");
        for (String group : owned) {
            Checks.retry(() -> during.send(event(fixture, group, "paid")));
        }
        Deliveries deliveries = fixture.consume();
        deliveries.await(2 * MESSAGE_GROUPS.size());
        for (String group : MESSAGE_GROUPS) {
            equal(deliveries.bodiesStartingWith(group + "-"), List.of(group + "-created", group + "-paid"));
        }
    }

    /** Only sends. The test compares the queues with those of Python's messages. */
    private static void messageGroups(Fixture fixture) throws Exception {
        Producer producer = fixture.producer();
        for (String group : MESSAGE_GROUPS) {
            producer.send(fixture.message(group).setMessageGroup(group).build());
        }
    }

    /** Both brokers get their commits and acknowledgements, and their checks reach the producer. */
    private static void transactions(Fixture fixture) throws Exception {
        int count = 32;
        fixture.createTopic(4, "TRANSACTION");
        var checker = new Checker();
        Producer producer = fixture.producer(checker);
        for (String body : numbered("committed", count)) {
            Transaction transaction = producer.beginTransaction();
            producer.send(fixture.message(body).build(), transaction);
            transaction.commit();
        }
        queuesOnBothBrokers(fixture, count);
        checker.commitFromNowOn();
        for (String body : numbered("checked", count)) {
            producer.send(fixture.message(body).build(), producer.beginTransaction());
        }
        fixture.ask("settled", fixture.name);
        equal(fixture.read(2 * count).split(" ").length, 2 * count);
        equal(Set.copyOf(bodies(receive(fixture.simpleConsumer(), 2 * count))).size(), 2 * count);
    }

    /** The client asks the 16 queues in turn, and each receive finds the only message. */
    private static void firstReceive(Fixture fixture) throws Exception {
        fixture.createTopic(8, "NORMAL");
        SimpleConsumer consumer = fixture.simpleConsumer(fixture.name, new FilterExpression("*"), Duration.ofSeconds(20));
        for (String key : numbered("job", 16)) {
            fixture.ask("send", fixture.name, "none", key);
            List<MessageView> received = consumer.receive(1, Fixture.LONG_INVISIBLE_TIME);
            equal(received.stream().flatMap(message -> message.getKeys().stream()).toList(), List.of(key));
            consumer.ack(received.get(0));
        }
    }
}
