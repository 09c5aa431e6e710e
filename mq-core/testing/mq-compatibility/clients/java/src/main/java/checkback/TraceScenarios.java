package checkback;

import static checkback.Fixture.body;
import static checkback.Fixture.holds;
import static checkback.Fixture.isOk;
import static checkback.Fixture.listener;
import static checkback.Fixture.message;

import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.function.Predicate;
import java.util.stream.Stream;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.rebalance.AllocateMessageQueueAveragely;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;

/** Message traces, which producers and consumers send to a separate topic. */
final class TraceScenarios {
    private static final String TRACES = "RMQ_SYS_TRACE_TOPIC";

    private TraceScenarios() {
    }

    static void register(Map<String, Scenario> all) {
        all.put("trace", TraceScenarios::trace);
    }

    private static void trace(Fixture fixture) throws Exception {
        var producer = new DefaultMQProducer(fixture.group("traced"), Fixture.USER, true, null);
        fixture.started(producer);
        var sent = producer.send(message(fixture.topic(), "tag", "followed"));
        isOk(sent);
        var consumer = new DefaultMQPushConsumer(fixture.group("following"), Fixture.USER, new AllocateMessageQueueAveragely(), true, null);
        fixture.prepare(consumer);
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.subscribe(fixture.topic(), "*");
        consumer.registerMessageListener(listener(ignored -> { }));
        consumer.start();
        fixture.atEnd(consumer::shutdown);

        var traces = fixture.reads(TRACES, "*");
        Predicate<String> isTraced = id -> Stream.of("Pub", "SubBefore", "SubAfter")
            .allMatch(step -> traces.stream().anyMatch(trace -> body(trace).contains(id) && body(trace).contains(step)));
        // The client drops a trace whose send takes more than a few seconds. So another message follows every ten seconds.
        var ids = new ArrayList<>(List.of(sent.getMsgId()));
        for (int polls = 1; ids.stream().noneMatch(isTraced); polls++) {
            holds(polls < 1_800, "Pub, SubBefore and SubAfter of one of " + ids.size() + " messages");
            Thread.sleep(100);
            if (polls % 100 == 0) {
                var another = producer.send(message(fixture.topic(), "tag", "followed"));
                isOk(another);
                ids.add(another.getMsgId());
            }
        }
    }
}
