package checkback;

import static checkback.Fixture.bodies;
import static checkback.Fixture.eventually;
import static checkback.Fixture.eventuallySame;
import static checkback.Fixture.holds;
import static checkback.Fixture.isOk;
import static checkback.Fixture.listener;
import static checkback.Fixture.message;
import static checkback.Fixture.same;
import static checkback.Fixture.stays;

import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentLinkedQueue;
import org.apache.rocketmq.client.consumer.DefaultLitePullConsumer;
import org.apache.rocketmq.client.consumer.MessageSelector;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.message.MessageExt;

/** SQL92 filters. The broker compiles and evaluates them, and the client only sends them. */
final class FilterScenarios {
    private FilterScenarios() {
    }

    static void register(Map<String, Scenario> all) {
        all.put("filter-sql", FilterScenarios::sql);
        all.put("filter-sql-long-poll", FilterScenarios::longPoll);
        all.put("filter-sql-pull", FilterScenarios::pull);
        all.put("filter-sql-refused", FilterScenarios::refused);
    }

    private static void send(Fixture fixture, String body, String tag, int price) throws Exception {
        send(fixture.producer(), fixture, body, tag, price);
    }

    private static void send(DefaultMQProducer producer, Fixture fixture, String body, String tag, int price)
            throws Exception {
        var message = message(fixture.topic(), tag, body);
        message.putUserProperty("price", Integer.toString(price));
        isOk(producer.send(message));
    }

    private static ConcurrentLinkedQueue<MessageExt> consume(Fixture fixture, String expression) throws Exception {
        var seen = new ConcurrentLinkedQueue<MessageExt>();
        var consumer = fixture.consumer(fixture.group("sql"), fixture.topic(), "*");
        consumer.subscribe(fixture.topic(), MessageSelector.bySql(expression));
        consumer.registerMessageListener(listener(seen::add));
        consumer.start();
        return seen;
    }

    private static void sql(Fixture fixture) throws Exception {
        var producer = fixture.producer();
        for (int price = 1; price <= 10; price++) {
            send(producer, fixture, "p" + price, price % 2 == 0 ? "even" : "odd", price);
        }
        var seen = consume(fixture, "(TAGS = 'even' AND price BETWEEN 3 AND 7) OR price IN ('1', '9') OR price > 100");
        eventuallySame("messages", List.of("p1", "p4", "p6", "p9"), () -> bodies(seen));
        stays("messages", List.of("p1", "p4", "p6", "p9"), () -> bodies(seen), 500);
    }

    private static void longPoll(Fixture fixture) throws Exception {
        send(fixture, "before", "t", 1);
        var seen = consume(fixture, "price IS NOT NULL AND price >= 5");
        send(fixture, "cheap", "t", 2);
        send(fixture, "dear", "t", 6);
        eventuallySame("messages", List.of("dear"), () -> bodies(seen));
    }

    private static void pull(Fixture fixture) throws Exception {
        send(fixture, "cheap", "t", 2);
        send(fixture, "dear", "t", 6);
        var consumer = new DefaultLitePullConsumer(fixture.group("pull"), Fixture.USER);
        consumer.subscribe(fixture.topic(), MessageSelector.bySql("price > 5"));
        fixture.started(consumer);
        var seen = new ConcurrentLinkedQueue<MessageExt>();
        eventuallySame("messages", List.of("dear"), () -> {
            seen.addAll(consumer.poll(100));
            return bodies(seen);
        });
    }

    private static void refused(Fixture fixture) throws Exception {
        var producer = fixture.producer();
        send(producer, fixture, "first", "t", 1);
        // A client without a broker for its topic starts without a check, and a route needs a moment to reach the name server.
        eventually("a route", () -> isRouted(producer, fixture.topic()));
        try {
            consume(fixture, "price >");
        } catch (MQClientException refused) {
            same("code", 23, refused.getResponseCode());
            holds(refused.getErrorMessage().contains("a value is expected"), "a reason in " + refused);
            return;
        }
        throw new AssertionError("a filter that cannot be read was taken");
    }

    private static boolean isRouted(DefaultMQProducer producer, String topic) {
        try {
            return !producer.fetchPublishMessageQueues(topic).isEmpty();
        } catch (MQClientException notYet) {
            return false;
        }
    }
}
