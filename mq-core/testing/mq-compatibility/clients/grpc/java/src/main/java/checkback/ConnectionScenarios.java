package checkback;

import static checkback.Checks.check;
import static checkback.Checks.equal;
import static checkback.Checks.retry;
import static checkback.Checks.until;
import static checkback.Fixture.bodies;
import static checkback.Fixture.body;
import static checkback.Fixture.numbered;
import static checkback.Fixture.receive;
import static checkback.Fixture.receiveOne;

import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.rocketmq.client.apis.consumer.SimpleConsumer;
import org.apache.rocketmq.client.apis.message.MessageView;
import org.apache.rocketmq.client.apis.producer.Producer;

/** The addresses that a client may dial, and what it sees when responses are lost or the broker restarts. */
final class ConnectionScenarios {
    private ConnectionScenarios() {
    }

    static void register(Map<String, Scenario> all) {
        all.put("restart-under-load", fixture -> restartUnderLoad(fixture, "kill"));
        all.put("restart-gracefully", fixture -> restartUnderLoad(fixture, "stop"));
        all.put("connect-name-server", fixture -> worksAt(fixture, "name-server"));
        all.put("connect-remoting-port", fixture -> worksAt(fixture, "broker"));
        all.put("connect-without-tls", ConnectionScenarios::withoutTls);
        all.put("connect-port-mapping", ConnectionScenarios::portMapping);
        all.put("consume-lost-response", ConnectionScenarios::lostResponse);
    }

    private static void worksAt(Fixture fixture, String port) throws Exception {
        fixture.dial("address", port);
        SendScenarios.normal(fixture);
    }

    private static void withoutTls(Fixture fixture) throws Exception {
        fixture.dial("address", "plain-text");
        fixture.configuration.enableSsl(false);
        SendScenarios.normal(fixture);
    }

    /** The route names the dialled port: a send is stored, and its receipt sticks in the forwarder. */
    private static void portMapping(Fixture fixture) throws Exception {
        fixture.dial("address", "forwarder");
        SendScenarios.normal(fixture);
        Producer producer = fixture.producer();
        fixture.ask("forwarder", "hold");
        var receipt = producer.sendAsync(fixture.message("held").build());
        fixture.read(2);
        check(!receipt.isDone(), "the send went around the forwarder");
        fixture.ask("forwarder", "cut");
    }

    /** The broker locks a queue for a receive whose response never arrives. The queue goes on in order. */
    private static void lostResponse(Fixture fixture) throws Exception {
        fixture.createTopic(1, "FIFO");
        fixture.createGroup("fifo=true");
        Producer producer = fixture.producer();
        for (String body : numbered("step", 5)) {
            producer.send(fixture.message(body).setMessageGroup("order-1").build());
        }
        fixture.dial("address", "forwarder");
        SimpleConsumer consumer = fixture.simpleConsumer();
        fixture.ask("forwarder", "hold");
        var lost = consumer.receiveAsync(2, Duration.ofSeconds(10));
        // If the broker has not responded by then, the cut cancels the receive. The claim holds for that, too.
        TimeUnit.SECONDS.sleep(1);
        fixture.ask("forwarder", "cut");
        until("the receive fails", lost::isCompletedExceptionally);
        MessageView first = retry(() -> receiveOne(consumer, Fixture.LONG_INVISIBLE_TIME));
        equal(body(first), "step0");
        consumer.ack(first);
        equal(bodies(receive(consumer, 4)), numbered("step", 5).subList(1, 5));
    }

    private static void restartUnderLoad(Fixture fixture, String how) throws Exception {
        fixture.dial("broker");
        fixture.createGroup("consume-timeout=1");
        Deliveries deliveries = fixture.consume();
        Producer producer = fixture.producer();
        List<String> acknowledged = new CopyOnWriteArrayList<>();
        var sequence = new AtomicInteger();
        var load = Executors.newSingleThreadScheduledExecutor();
        load.scheduleWithFixedDelay(() -> {
            String body = "message" + sequence.getAndIncrement();
            producer.sendAsync(fixture.message(body).build()).thenRun(() -> acknowledged.add(body));
        }, 0, 50, TimeUnit.MILLISECONDS);
        try {
            deliveries.await(20);
            fixture.ask("restart", how);
            int before = acknowledged.size();
            until("sends succeed again", () -> acknowledged.size() >= before + 20);
        } finally {
            load.shutdown();
        }
        deliveries.awaitAll(acknowledged);
        List<String> bodies = deliveries.bodies();
        System.err.println(fixture.name + ": " + (bodies.size() - Set.copyOf(bodies).size()) + " duplicates");
    }
}
