package checkback;

import static checkback.Fixture.body;
import static checkback.Fixture.eventually;
import static checkback.Fixture.isOk;
import static checkback.Fixture.message;
import static checkback.Fixture.persistently;
import static checkback.Fixture.same;

import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import org.apache.rocketmq.client.consumer.DefaultLitePullConsumer;
import org.apache.rocketmq.client.consumer.store.ReadOffsetType;
import org.apache.rocketmq.common.message.MessageQueue;

/** Lite pull consumers that seek back and commit a lower offset (rocketmq#3853). */
final class SeekScenarios {
    private SeekScenarios() {
    }

    static void register(Map<String, Scenario> all) {
        all.put("pull-seek-back-assigned", fixture -> seekBack(fixture, false));
        all.put("pull-seek-back-subscribed", fixture -> seekBack(fixture, true));
    }

    private static void seekBack(Fixture fixture, boolean subscribes) throws Exception {
        var producer = fixture.producer();
        var first = producer.send(message(fixture.topic(), "tag", "0"));
        isOk(first);
        MessageQueue queue = first.getMessageQueue();
        for (int i = 1; i < 10; i++) {
            isOk(producer.send(message(fixture.topic(), "tag", "" + i), queue));
        }
        var consumer = start(fixture, queue, subscribes);
        poll(consumer, 10);
        commit(consumer, queue, 10);
        persistently(() -> {
            consumer.seek(queue, 2);
            return null;
        });
        same("after the seek", List.of("2", "3", "4"), poll(consumer, 3));
        commit(consumer, queue, 5);
        consumer.shutdown();
        same("after the restart", List.of("5", "6", "7", "8", "9"), poll(start(fixture, queue, subscribes), 5));
    }

    private static DefaultLitePullConsumer start(Fixture fixture, MessageQueue queue, boolean subscribes) throws Exception {
        var consumer = new DefaultLitePullConsumer(fixture.group("seek"), Fixture.USER);
        consumer.setAutoCommit(false);
        consumer.setPullBatchSize(1);
        if (subscribes) {
            consumer.subscribe(fixture.topic(), "*");
        }
        fixture.started(consumer);
        if (!subscribes) {
            consumer.assign(List.of(queue));
        }
        return consumer;
    }

    private static List<String> poll(DefaultLitePullConsumer consumer, int count) throws Exception {
        var bodies = new ArrayList<String>();
        eventually(count + " messages", () -> {
            consumer.poll(200).forEach(message -> bodies.add(body(message)));
            return bodies.size() >= count;
        });
        return bodies;
    }

    /** The commit is one-way, so this repeats it until the broker has the offset. */
    private static void commit(DefaultLitePullConsumer consumer, MessageQueue queue, long offset) throws Exception {
        eventually("the committed offset " + offset, () -> {
            consumer.commitSync();
            consumer.getOffsetStore().persist(queue);
            return consumer.getOffsetStore().readOffset(queue, ReadOffsetType.READ_FROM_STORE) == offset;
        });
    }
}
