package checkback;

import static checkback.Checks.check;
import static checkback.Checks.equal;
import static checkback.Fixture.bodies;
import static checkback.Fixture.numbered;
import static checkback.Fixture.receive;

import java.time.Duration;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import org.apache.rocketmq.client.annotation.RocketMQMessageListener;
import org.apache.rocketmq.client.annotation.RocketMQTransactionListener;
import org.apache.rocketmq.client.apis.producer.SendReceipt;
import org.apache.rocketmq.client.core.RocketMQClientTemplate;
import org.apache.rocketmq.client.core.RocketMQListener;
import org.springframework.context.ApplicationContext;

/** The scenarios of RocketMQ's Spring starter for gRPC. Each has a service of its own; see {@code clients/grpc/README.md}. */
public final class SpringScenarios {
    @RocketMQMessageListener(topic = "${checkback.scenario}", consumerGroup = "${checkback.scenario}",
        tag = "${checkback.tag:*}", requestTimeout = Fixture.REQUEST_SECONDS)
    static class AnnotatedListener extends Deliveries implements RocketMQListener {
    }

    @RocketMQTransactionListener
    static class AnnotatedChecker extends Checker {
    }

    private SpringScenarios() {
    }

    public static void main(String[] args) throws Exception {
        Map<String, Scenario> all = new LinkedHashMap<>();
        all.put("send-fifo", SpringScenarios::fifo);
        all.put("send-delay", SpringScenarios::delay);
        all.put("consume-push", SpringScenarios::push);
        all.put("consume-filter", SpringScenarios::filter);
        all.put("consume-simple", SpringScenarios::simple);
        all.put("consume-retry", SpringScenarios::retries);
        all.put("transaction-verdicts", SpringScenarios::verdicts);
        all.put("transaction-check", SpringScenarios::checked);
        all.put("transaction-service-restart", SpringScenarios::serviceRestart);
        for (String absent : List.of("send-recall", "send-priority", "lite-subscribe")) {
            Driver.reportAbsent(absent, "not in the starter's client, 5.0.7");
        }
        Driver.run(args, all, Map.of());
    }

    private static RocketMQClientTemplate template(ApplicationContext service) {
        return service.getBean(RocketMQClientTemplate.class);
    }

    /** The template logs a failed send and returns null. */
    private static void isSent(SendReceipt receipt) {
        check(receipt != null, "the send failed");
    }

    private static void fifo(Fixture fixture) throws Exception {
        fixture.createTopic(4, "FIFO");
        fixture.createGroup("fifo=true");
        var service = SpringService.start(fixture, List.of(AnnotatedListener.class));
        for (String body : numbered("step", 10)) {
            isSent(template(service).syncSendFifoMessage(fixture.name, body, "order-1"));
        }
        equal(service.getBean(AnnotatedListener.class).await(10), numbered("step", 10));
    }

    private static void delay(Fixture fixture) throws Exception {
        fixture.createTopic(1, "DELAY");
        var service = SpringService.start(fixture, List.of(AnnotatedListener.class));
        long earliest = System.currentTimeMillis() + 3000;
        isSent(template(service).syncSendDelayMessage(fixture.name, "later", Duration.ofSeconds(3)));
        service.getBean(AnnotatedListener.class).await(1);
        check(System.currentTimeMillis() >= earliest, "the message came early");
    }

    private static void push(Fixture fixture) throws Exception {
        var service = SpringService.start(fixture, List.of(AnnotatedListener.class));
        for (String body : numbered("message", 40)) {
            isSent(template(service).syncSendNormalMessage(fixture.name, body));
        }
        service.getBean(AnnotatedListener.class).awaitAll(numbered("message", 40));
        fixture.ask("consumers", fixture.name);
    }

    private static void filter(Fixture fixture) throws Exception {
        fixture.createTopic(1, "NORMAL");
        var service = SpringService.start(fixture, List.of(AnnotatedListener.class), "checkback.tag=red");
        for (String tag : List.of("green", "red")) {
            isSent(template(service).syncSendNormalMessage(fixture.name + ":" + tag, tag));
        }
        equal(service.getBean(AnnotatedListener.class).await(1), List.of("red"));
    }

    private static void simple(Fixture fixture) throws Exception {
        String prefix = "rocketmq.simple-consumer.";
        var template = template(SpringService.start(fixture, List.of(), prefix + "endpoints=" + fixture.endpoint(),
            prefix + "consumer-group=" + fixture.name, prefix + "topic=" + fixture.name, prefix + "tag=*",
            prefix + "request-timeout=" + Fixture.REQUEST_SECONDS));
        isSent(template.syncSendNormalMessage(fixture.name, "job"));
        equal(bodies(receive(template.getSimpleConsumer(), 1)), List.of("job"));
    }

    private static void retries(Fixture fixture) {
        fixture.createGroup("retries=2", "backoff=1000");
        var service = SpringService.start(fixture, List.of(AnnotatedListener.class));
        isSent(template(service).syncSendNormalMessage(fixture.name, Deliveries.POISON));
        equal(fixture.readDeadLetter(), Deliveries.POISON);
        equal(service.getBean(AnnotatedListener.class).attempts(), List.of(1, 2, 3));
    }

    private static void verdicts(Fixture fixture) throws Exception {
        var template = template(SpringService.start(fixture, List.of(AnnotatedChecker.class)));
        template.sendMessageInTransaction(fixture.name, "cancelled").getTransaction().rollback();
        template.sendMessageInTransaction(fixture.name, "paid").getTransaction().commit();
        fixture.hasCommittedOnly("paid");
    }

    private static void checked(Fixture fixture) throws Exception {
        var service = SpringService.start(fixture, List.of(AnnotatedChecker.class));
        template(service).sendMessageInTransaction(fixture.name, "paid");
        Checker checker = service.getBean(AnnotatedChecker.class);
        checker.awaitCheck();
        checker.commitFromNowOn();
        fixture.hasCommittedOnly("paid");
    }

    /** The template connects at its first send. A service that calls {@code getProducer} at its start is checked before that. */
    private static void serviceRestart(Fixture fixture) throws Exception {
        fixture.dial("broker", "transactionCheckMax=1000");
        var first = SpringService.start(fixture, List.of(AnnotatedChecker.class));
        template(first).sendMessageInTransaction(fixture.name, "paid");
        SpringService.stop(first);
        var second = SpringService.start(fixture, List.of(AnnotatedChecker.class));
        second.getBean(AnnotatedChecker.class).commitFromNowOn();
        template(second).getProducer();
        fixture.hasCommittedOnly("paid");
    }
}
