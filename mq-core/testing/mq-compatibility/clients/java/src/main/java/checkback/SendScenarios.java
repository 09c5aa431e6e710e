package checkback;

import static checkback.Fixture.bodies;
import static checkback.Fixture.body;
import static checkback.Fixture.eventually;
import static checkback.Fixture.eventuallySame;
import static checkback.Fixture.holds;
import static checkback.Fixture.isOk;
import static checkback.Fixture.message;
import static checkback.Fixture.persistently;
import static checkback.Fixture.same;
import static checkback.Fixture.sorted;

import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.TreeSet;
import java.util.concurrent.ConcurrentLinkedQueue;
import org.apache.rocketmq.client.consumer.DefaultLitePullConsumer;
import org.apache.rocketmq.client.exception.MQBrokerException;
import org.apache.rocketmq.client.producer.SendCallback;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageConst;
import org.apache.rocketmq.common.message.MessageExt;

/** Each way of sending. Consumers must receive exactly what was sent. */
final class SendScenarios {
    private SendScenarios() {
    }

    static void register(Map<String, Scenario> all) {
        all.put("send-sync", SendScenarios::sync);
        all.put("send-async", SendScenarios::async);
        all.put("send-oneway", SendScenarios::oneway);
        all.put("send-batch", SendScenarios::batch);
        all.put("send-delayed", SendScenarios::delayed);
        all.put("send-large", SendScenarios::large);
        all.put("pull", SendScenarios::pull);
    }

    private static void sync(Fixture fixture) throws Exception {
        var producer = fixture.producer();
        var sent = new TreeSet<String>();
        Map<Integer, Long> next = new HashMap<>();
        SendResult last = null;
        for (int i = 0; i < 40; i++) {
            Message message = message(fixture.topic(), "tag", "sync-" + i + "-消息");
            message.putUserProperty("number", Integer.toString(i));
            last = producer.send(message);
            isOk(last);
            int queue = last.getMessageQueue().getQueueId();
            same("dense offset in queue " + queue, next.getOrDefault(queue, 0L), last.getQueueOffset());
            next.put(queue, last.getQueueOffset() + 1);
            sent.add(body(message));
        }
        holds(next.size() > 1, "messages spread over queues: " + next);
        MessageExt viewed = producer.viewMessage(fixture.topic(), last.getOffsetMsgId());
        same("body viewed by id", "sync-39-消息", body(viewed));

        var seen = fixture.reads(fixture.topic(), "*");
        eventuallySame("messages", List.copyOf(sent), () -> bodies(seen));
        for (MessageExt message : seen) {
            String body = body(message);
            same("keys", "key-" + body, message.getKeys());
            same("tags", "tag", message.getTags());
            same("user property", body.split("-")[1], message.getUserProperty("number"));
            same("topic", fixture.topic(), message.getTopic());
            holds(message.getBornTimestamp() > 0 && message.getStoreTimestamp() > 0, "timestamps of " + message);
        }
        same("unique ids", sent.size(), new HashSet<>(seen.stream().map(MessageExt::getMsgId).toList()).size());
    }

    private static void async(Fixture fixture) throws Exception {
        var producer = fixture.producer();
        isOk(producer.send(message(fixture.topic(), "tag", "async-first")));
        var done = new ConcurrentLinkedQueue<SendResult>();
        var failed = new ConcurrentLinkedQueue<Throwable>();
        var sent = new TreeSet<>(List.of("async-first"));
        for (int i = 0; i < 200; i++) {
            sent.add("async-" + i);
            producer.send(message(fixture.topic(), "tag", "async-" + i), new SendCallback() {
                @Override
                public void onSuccess(SendResult result) {
                    done.add(result);
                }

                @Override
                public void onException(Throwable failure) {
                    failed.add(failure);
                }
            });
        }
        eventually("200 callbacks", () -> done.size() + failed.size() == 200);
        same("failures", List.of(), List.copyOf(failed));
        done.forEach(Fixture::isOk);
        var seen = fixture.reads(fixture.topic(), "*");
        eventuallySame("messages", List.copyOf(sent), () -> bodies(seen));
    }

    private static void oneway(Fixture fixture) throws Exception {
        var producer = fixture.producer();
        isOk(producer.send(message(fixture.topic(), "tag", "oneway-first")));
        var sent = new TreeSet<>(List.of("oneway-first"));
        for (int i = 0; i < 100; i++) {
            sent.add("oneway-" + i);
            producer.sendOneway(message(fixture.topic(), "tag", "oneway-" + i));
        }
        var seen = fixture.reads(fixture.topic(), "*");
        eventuallySame("messages", List.copyOf(sent), () -> bodies(seen));
    }

    private static void batch(Fixture fixture) throws Exception {
        var producer = fixture.producer();
        isOk(producer.send(message(fixture.topic(), "tag", "batch-first")));
        var batch = new ArrayList<Message>();
        var sent = new TreeSet<>(List.of("batch-first"));
        for (int i = 0; i < 50; i++) {
            batch.add(message(fixture.topic(), i % 2 == 0 ? "even" : "odd", "batch-" + i));
            sent.add("batch-" + i);
        }
        SendResult result = producer.send(batch);
        isOk(result);
        same("an offset id for each", 50, result.getOffsetMsgId().split(",").length);
        same("a unique id for each", 50, sorted(List.of(result.getMsgId().split(","))).size());

        var seen = fixture.reads(fixture.topic(), "*");
        eventuallySame("messages", List.copyOf(sent), () -> bodies(seen));
        var even = fixture.reads(fixture.topic(), "even");
        eventually("tags work in a batch", () -> even.size() == 25);
    }

    private static void delayed(Fixture fixture) throws Exception {
        var producer = fixture.producer();
        isOk(producer.send(message(fixture.topic(), "tag", "now")));
        var seen = fixture.reads(fixture.topic(), "*");
        eventually("the first", () -> seen.size() == 1);
        Map<String, Long> due = new HashMap<>();
        for (int level = 1; level <= 2; level++) {
            Message message = message(fixture.topic(), "tag", "level-" + level);
            message.setDelayTimeLevel(level);
            message.putUserProperty("mine", "kept");
            long at = System.currentTimeMillis();
            isOk(producer.send(message));
            due.put(body(message), at + level * 1000L);
        }
        eventuallySame("messages", List.of("level-1", "level-2", "now"), () -> bodies(seen));
        for (MessageExt message : seen) {
            Long at = due.get(body(message));
            if (at != null) {
                long late = message.getStoreTimestamp() - at;
                holds(late >= -5, body(message) + " became visible " + late + " ms after it was due");
                same("user property", "kept", message.getUserProperty("mine"));
                same("topic", fixture.topic(), message.getTopic());
            }
        }
    }

    /** Bodies over 4 KiB are sent compressed. Larger ones than the limit are refused, and the connection stays open. */
    private static void large(Fixture fixture) throws Exception {
        var producer = fixture.producer();
        String text = "0123456789abcdef".repeat(64 * 1024);
        isOk(producer.send(new Message(fixture.topic(), "tag", "text", text.getBytes(StandardCharsets.US_ASCII))));
        byte[] noise = new byte[3 << 20];
        new Random(7).nextBytes(noise);
        isOk(producer.send(new Message(fixture.topic(), "tag", "noise", noise)));
        var seen = fixture.reads(fixture.topic(), "*");
        eventually("both", () -> seen.size() == 2);
        for (MessageExt message : seen) {
            boolean equal = message.getBody().length == noise.length
                ? Arrays.equals(noise, message.getBody()) : text.equals(body(message));
            holds(equal, "the body of " + message.getBody().length + " bytes is what was sent");
        }
        producer.setMaxMessageSize(16 << 20);
        producer.setRetryTimesWhenSendFailed(0);
        byte[] over = new byte[(4 << 20) + 4096];
        new Random(8).nextBytes(over);
        try {
            SendResult result = producer.send(new Message(fixture.topic(), "tag", "over", over));
            throw new AssertionError("more than 4 MiB were accepted: " + result);
        } catch (MQBrokerException refused) {
            same("response code", 13, refused.getResponseCode());
        }
        isOk(producer.send(message(fixture.topic(), "tag", "after")));
        eventually("the next", () -> seen.size() == 3);
    }

    private static void pull(Fixture fixture) throws Exception {
        var producer = fixture.producer();
        var sent = new TreeSet<String>();
        for (int i = 0; i < 30; i++) {
            isOk(producer.send(message(fixture.topic(), "tag", "pull-" + i)));
            sent.add("pull-" + i);
        }
        var consumer = new DefaultLitePullConsumer(fixture.group("pull"), Fixture.USER);
        consumer.setAutoCommit(false);
        fixture.started(consumer);
        var queues = persistently(() -> consumer.fetchMessageQueues(fixture.topic()));
        consumer.assign(queues);
        for (var queue : queues) {
            persistently(() -> {
                consumer.seekToBegin(queue);
                return null;
            });
        }
        var seen = new ArrayList<MessageExt>();
        eventually("messages", () -> {
            seen.addAll(consumer.poll(200));
            return seen.size() >= sent.size();
        });
        same("messages", List.copyOf(sent), bodies(seen));
        for (var queue : queues) {
            same("end by time in " + queue, (long) seen.stream().filter(m -> m.getQueueId() == queue.getQueueId()).count(),
                persistently(() -> consumer.offsetForTimestamp(queue, System.currentTimeMillis() + 60_000L)));
            same("begin by time in " + queue, 0L, persistently(() -> consumer.offsetForTimestamp(queue, 1L)));
        }
        same("message headers carry an id", 30L, seen.stream()
            .filter(m -> m.getProperty(MessageConst.PROPERTY_UNIQ_CLIENT_MESSAGE_ID_KEYIDX) != null).count());
    }
}
