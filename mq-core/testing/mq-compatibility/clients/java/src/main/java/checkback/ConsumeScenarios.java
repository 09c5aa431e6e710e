package checkback;

import static checkback.Fixture.bodies;
import static checkback.Fixture.body;
import static checkback.Fixture.eventually;
import static checkback.Fixture.eventuallySame;
import static checkback.Fixture.holds;
import static checkback.Fixture.isOk;
import static checkback.Fixture.listener;
import static checkback.Fixture.message;
import static checkback.Fixture.same;
import static checkback.Fixture.stays;

import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeSet;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.Collectors;
import java.util.stream.IntStream;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.ConsumeOrderlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.consumer.listener.MessageListenerOrderly;
import org.apache.rocketmq.client.consumer.rebalance.AllocateMessageQueueAveragely;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.selector.SelectMessageQueueByHash;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageConst;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.common.message.MessageQueue;
import org.apache.rocketmq.remoting.RPCHook;
import org.apache.rocketmq.remoting.protocol.RemotingCommand;

/** Push consumers: filters, order, sharing, broadcast, retry and the dead-letter topic. */
final class ConsumeScenarios {
    private ConsumeScenarios() {
    }

    static void register(Map<String, Scenario> all) {
        all.put("consume-tags", ConsumeScenarios::tags);
        all.put("consume-orderly", ConsumeScenarios::orderly);
        all.put("consume-broadcast", ConsumeScenarios::broadcast);
        all.put("consume-shared", ConsumeScenarios::shared);
        all.put("consume-added-tag", ConsumeScenarios::addedTag);
        all.put("consume-resume", ConsumeScenarios::resume);
        all.put("consume-retry-dead-letter", ConsumeScenarios::retryThenDeadLetter);
        all.put("consume-orderly-dead-letter", ConsumeScenarios::orderlyDeadLetter);
        all.put("consume-long-poll", ConsumeScenarios::longPoll);
        all.put("consume-before-topic", ConsumeScenarios::beforeTopic);
        all.put("consume-empty-queue", ConsumeScenarios::emptyQueue);
    }

    private static TreeSet<String> send(Fixture fixture, String prefix, int count) throws Exception {
        var producer = fixture.producer();
        var sent = new TreeSet<String>();
        for (int i = 0; i < count; i++) {
            isOk(producer.send(message(fixture.topic(), "tag", prefix + i)));
            sent.add(prefix + i);
        }
        producer.shutdown();
        return sent;
    }

    /** A consumer that starts before its topic exists. It finds a broker only by its group. */
    private static void beforeTopic(Fixture fixture) throws Exception {
        var seen = fixture.reads(fixture.topic(), "*");
        // Longer than the client's first heartbeat takes, so that its first route requests do not help it.
        Thread.sleep(3_000);
        long sending = System.nanoTime();
        send(fixture, "m", 1);
        eventuallySame("messages", List.of("m0"), () -> bodies(seen));
        System.out.printf("consume-before-topic: the first message came after %d ms%n", (System.nanoTime() - sending) / 1_000_000);
    }

    /** A message arrives in each queue right after the offset query of a new group that starts at the end. */
    private static void emptyQueue(Fixture fixture) throws Exception {
        var producer = fixture.producer();
        isOk(producer.send(message(fixture.topic(), "tag", "creates-the-topic")));
        var queues = new ConcurrentHashMap<String, MessageQueue>();
        Fixture.persistently(() -> producer.fetchPublishMessageQueues(fixture.topic()))
                .forEach(queue -> queues.put(Integer.toString(queue.getQueueId()), queue));
        var hook = new RPCHook() {
            @Override
            public void doBeforeRequest(String address, RemotingCommand request) {
                if (Fixture.USER != null) {
                    Fixture.USER.doBeforeRequest(address, request);
                }
            }

            @Override
            public void doAfterResponse(String address, RemotingCommand request, RemotingCommand response) {
                if (request.getCode() != OffsetQueryReader.QUERY_CONSUMER_OFFSET) {
                    return;
                }
                request.makeCustomHeaderToNet();
                if (fixture.topic().equals(request.getExtFields().get("topic"))) {
                    String id = request.getExtFields().get("queueId");
                    try {
                        isOk(producer.send(message(fixture.topic(), "tag", id), queues.get(id)));
                    } catch (Exception failed) {
                        throw new IllegalStateException(failed);
                    }
                }
            }
        };
        var seen = new ConcurrentLinkedQueue<MessageExt>();
        var consumer = new DefaultMQPushConsumer(fixture.group("new"), hook, new AllocateMessageQueueAveragely());
        fixture.prepare(consumer);
        // The hook blocks a thread of this client, so the producer must not share it.
        consumer.setInstanceName(fixture.group("new"));
        consumer.subscribe(fixture.topic(), "*");
        consumer.registerMessageListener(listener(seen::add));
        fixture.atEnd(consumer::shutdown);
        consumer.start();
        eventually("a message from each queue", () -> bodies(seen).containsAll(queues.keySet()));
    }

    private static void tags(Fixture fixture) throws Exception {
        var producer = fixture.producer();
        var wanted = new TreeSet<String>();
        for (int i = 0; i < 30; i++) {
            String tag = List.of("red", "green", "blue").get(i % 3);
            isOk(producer.send(message(fixture.topic(), tag, tag + "-" + i)));
            if (!"blue".equals(tag)) {
                wanted.add(tag + "-" + i);
            }
        }
        // "Aa" and "BB" have the same hash, so the broker's index cannot distinguish them. The consumer must.
        isOk(producer.send(message(fixture.topic(), "Aa", "twin-Aa")));
        isOk(producer.send(message(fixture.topic(), "BB", "twin-BB")));
        isOk(producer.send(new Message(fixture.topic(), "untagged".getBytes())));
        var seen = fixture.reads(fixture.topic(), "red || green");
        var twin = fixture.reads(fixture.topic(), "Aa");
        eventuallySame("messages", List.copyOf(wanted), () -> bodies(seen));
        eventuallySame("one of two tags with one hash", List.of("twin-Aa"), () -> bodies(twin));
        stays("messages", List.copyOf(wanted), () -> bodies(seen), 500);
    }

    private static void orderly(Fixture fixture) throws Exception {
        var producer = fixture.producer();
        int keys = 6;
        int each = 20;
        for (int i = 0; i < keys * each; i++) {
            Message message = message(fixture.topic(), "tag", (i % keys) + ":" + (i / keys));
            isOk(producer.send(message, new SelectMessageQueueByHash(), i % keys));
        }
        Map<String, List<Integer>> order = new ConcurrentHashMap<>();
        Map<Integer, AtomicInteger> inside = new ConcurrentHashMap<>();
        var overlaps = new AtomicInteger();
        var suspended = new AtomicInteger();
        var group = fixture.group("orderly");
        for (int member = 0; member < 2; member++) {
            var consumer = fixture.consumer(group, fixture.topic(), "*");
            consumer.setSuspendCurrentQueueTimeMillis(100);
            consumer.registerMessageListener((MessageListenerOrderly) (messages, context) -> {
                AtomicInteger busy = inside.computeIfAbsent(context.getMessageQueue().getQueueId(), q -> new AtomicInteger());
                if (busy.incrementAndGet() > 1) {
                    overlaps.incrementAndGet();
                }
                try {
                    for (MessageExt message : messages) {
                        String[] parts = body(message).split(":");
                        if ("7".equals(parts[1]) && message.getReconsumeTimes() == 0) {
                            suspended.incrementAndGet();
                            return ConsumeOrderlyStatus.SUSPEND_CURRENT_QUEUE_A_MOMENT;
                        }
                        order.computeIfAbsent(parts[0], k -> new CopyOnWriteArrayList<>()).add(Integer.parseInt(parts[1]));
                    }
                    return ConsumeOrderlyStatus.SUCCESS;
                } finally {
                    busy.decrementAndGet();
                }
            });
            consumer.start();
        }
        // A message may come again when its queue moves from one member to the other.
        eventually("all messages", () -> order.values().stream().mapToLong(one -> one.stream().distinct().count()).sum() >= keys * each);
        List<Integer> counted = IntStream.range(0, each).boxed().toList();
        for (int key = 0; key < keys; key++) {
            same("order of key " + key, counted, order.get(Integer.toString(key)).stream().distinct().toList());
        }
        same("two at once in a queue", 0, overlaps.get());
        holds(suspended.get() >= keys, "suspended messages came again: " + suspended);
    }

    private static void broadcast(Fixture fixture) throws Exception {
        var sent = send(fixture, "broadcast-", 20);
        var group = fixture.group("broadcast");
        var readers = new ArrayList<ConcurrentLinkedQueue<MessageExt>>();
        for (int member = 0; member < 2; member++) {
            var seen = new ConcurrentLinkedQueue<MessageExt>();
            var consumer = fixture.consumer(group, fixture.topic(), "*");
            consumer.setMessageModel(named(consumer.getMessageModel(), "BROADCASTING"));
            consumer.registerMessageListener(listener(seen::add));
            consumer.start();
            readers.add(seen);
        }
        for (var seen : readers) {
            eventuallySame("messages at each member", List.copyOf(sent), () -> bodies(seen));
        }
    }

    /** Finds the enumeration by name, because 4.9 and 5 have it in different packages. */
    private static <E extends Enum<E>> E named(E like, String name) {
        return Enum.valueOf(like.getDeclaringClass(), name);
    }

    /** Two members share the queues. The second one joins while the first one is consuming. */
    private static void shared(Fixture fixture) throws Exception {
        var producer = fixture.producer();
        isOk(producer.send(message(fixture.topic(), "tag", "shared-first")));
        var group = fixture.group("shared");
        var seen = List.of(new ConcurrentLinkedQueue<MessageExt>(), new ConcurrentLinkedQueue<MessageExt>());
        var members = new ArrayList<DefaultMQPushConsumer>();
        for (int member = 0; member < 2; member++) {
            var consumer = fixture.consumer(group, fixture.topic(), "*");
            consumer.registerMessageListener(listener(seen.get(member)::add));
            consumer.start();
            members.add(consumer);
            if (member == 0) {
                eventually("the first member reads", () -> !seen.get(0).isEmpty());
            }
        }
        // Usually at once, by a notification. On a busy machine the client may need a rebalance round of 20 s.
        var sent = new TreeSet<>(List.of("shared-first"));
        long joined = System.nanoTime();
        for (int i = 0; seen.get(1).isEmpty(); i++) {
            holds(System.nanoTime() - joined < 45_000_000_000L, "the second member gets queues within 45 s");
            isOk(producer.send(message(fixture.topic(), "tag", "shared-" + i)));
            sent.add("shared-" + i);
            Thread.sleep(50);
        }
        // The second member may take a queue before the first one knows that it lost it.
        eventually("no queue is read by both", () -> Collections.disjoint(
                queues(members.get(0), fixture.topic()), queues(members.get(1), fixture.topic())));
        for (int i = 0; i < 40; i++) {
            isOk(producer.send(message(fixture.topic(), "tag", "settled-" + i)));
            sent.add("settled-" + i);
        }
        eventuallySame("messages", List.copyOf(sent), () -> {
            var union = new TreeSet<>(bodies(seen.get(0)));
            union.addAll(bodies(seen.get(1)));
            return List.copyOf(union);
        });
        long settled = seen.stream().flatMap(ConcurrentLinkedQueue::stream).filter(m -> body(m).startsWith("settled")).count();
        same("each settled message at one member", 40L, settled);
        holds(bodies(seen.get(0)).stream().anyMatch(b -> b.startsWith("settled")), "the first member still works");
    }

    /** A rolling deployment adds a tag. The old member must not skip that tag's messages in its queues. */
    private static void addedTag(Fixture fixture) throws Exception {
        var producer = fixture.producer();
        var topic = fixture.topic();
        isOk(producer.send(message(topic, "paid", "first")));
        var seen = new ConcurrentLinkedQueue<MessageExt>();
        var old = fixture.consumer(fixture.group("rolling"), topic, "paid");
        old.registerMessageListener(listener(seen::add));
        old.start();
        eventually("the old member reads", () -> !seen.isEmpty());
        var updated = fixture.consumer(fixture.group("rolling"), topic, "paid || refunded");
        updated.registerMessageListener(listener(seen::add));
        updated.start();
        eventually("the members share the queues", () -> !queues(updated, topic).isEmpty()
                && Collections.disjoint(queues(old, topic), queues(updated, topic)));

        var sent = new TreeSet<>(List.of("first"));
        for (var tag : List.of("paid", "refunded", "paid")) {
            for (int i = 0; i < 16; i++) {
                var text = tag + "-" + sent.size();
                isOk(producer.send(message(topic, tag, text)));
                sent.add(text);
            }
        }
        eventually("the new member reads its tag", () -> seen.stream().anyMatch(m -> m.getTags().equals("refunded")));
        old.shutdown();
        eventuallySame("messages", sent, () -> new TreeSet<>(bodies(seen)));
    }

    /** The queues that a member reads now. */
    private static Set<MessageQueue> queues(DefaultMQPushConsumer member, String topic) {
        var table = member.getDefaultMQPushConsumerImpl().getRebalanceImpl().getProcessQueueTable();
        return table.keySet().stream().filter(queue -> queue.getTopic().equals(topic)).collect(Collectors.toSet());
    }

    /** A group continues where it stopped. */
    private static void resume(Fixture fixture) throws Exception {
        var first = send(fixture, "one-", 20);
        var group = fixture.group("resume");
        var seen = new ConcurrentLinkedQueue<MessageExt>();
        var consumer = fixture.consumer(group, fixture.topic(), "*");
        // Without this, it saves its position before it counts the last consumed message.
        consumer.setAwaitTerminationMillisWhenShutdown(Fixture.CALL_MILLIS);
        consumer.registerMessageListener(listener(seen::add));
        consumer.start();
        eventuallySame("first half", List.copyOf(first), () -> bodies(seen));
        consumer.shutdown();
        var second = send(fixture, "two-", 20);
        var again = new ConcurrentLinkedQueue<MessageExt>();
        var successor = fixture.consumer(group, fixture.topic(), "*");
        successor.registerMessageListener(listener(again::add));
        successor.start();
        eventuallySame("second half", List.copyOf(second), () -> bodies(again));
        stays("second half", List.copyOf(second), () -> bodies(again), 500);
    }

    private static void retryThenDeadLetter(Fixture fixture) throws Exception {
        send(fixture, "poison-", 1);
        var group = fixture.group("retry");
        var attempts = new ConcurrentLinkedQueue<Integer>();
        var ids = new ConcurrentLinkedQueue<String>();
        var consumer = fixture.consumer(group, fixture.topic(), "*");
        consumer.setMaxReconsumeTimes(2);
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            context.setDelayLevelWhenNextConsume(1);
            for (MessageExt message : messages) {
                attempts.add(message.getReconsumeTimes());
                ids.add(message.getMsgId() + " " + message.getTopic() + " " + body(message));
            }
            return ConsumeConcurrentlyStatus.RECONSUME_LATER;
        });
        consumer.start();
        eventuallySame("attempts", List.of(0, 1, 2), () -> List.copyOf(attempts));
        same("one message, one topic", 1, new TreeSet<>(ids).size());
        eventually("the dead-letter topic is there", () -> hasRoute(fixture, "%DLQ%" + group));
        var dead = fixture.reads("%DLQ%" + group, "*");
        eventuallySame("dead letters", List.of("poison-0"), () -> bodies(dead));
        same("where it comes from", fixture.topic(), dead.iterator().next().getProperty(MessageConst.PROPERTY_RETRY_TOPIC));
        stays("attempts", List.of(0, 1, 2), () -> List.copyOf(attempts), 1500);
    }

    private static void orderlyDeadLetter(Fixture fixture) throws Exception {
        send(fixture, "stuck-", 1);
        var group = fixture.group("orderly");
        var attempts = new AtomicInteger();
        var consumer = fixture.consumer(group, fixture.topic(), "*");
        consumer.setMaxReconsumeTimes(1);
        consumer.setSuspendCurrentQueueTimeMillis(100);
        consumer.registerMessageListener((MessageListenerOrderly) (messages, context) -> {
            attempts.incrementAndGet();
            return ConsumeOrderlyStatus.SUSPEND_CURRENT_QUEUE_A_MOMENT;
        });
        consumer.start();
        eventually("the dead-letter topic is there", () -> hasRoute(fixture, "%DLQ%" + group));
        var dead = fixture.reads("%DLQ%" + group, "*");
        eventuallySame("dead letters", List.of("stuck-0"), () -> bodies(dead));
        same("attempts", 2, attempts.get());
    }

    private static boolean hasRoute(Fixture fixture, String topic) {
        try {
            var probe = fixture.producer();
            try {
                return !probe.fetchPublishMessageQueues(topic).isEmpty();
            } finally {
                probe.shutdown();
            }
        } catch (MQClientException absent) {
            return false;
        } catch (Exception failure) {
            throw new AssertionError(failure);
        }
    }

    /** A waiting consumer gets a message as soon as it is stored, not only when its poll ends. */
    private static void longPoll(Fixture fixture) throws Exception {
        var producer = fixture.producer();
        isOk(producer.send(message(fixture.topic(), "tag", "warm-up")));
        var seen = fixture.reads(fixture.topic(), "*");
        eventually("warm-up", () -> seen.size() == 1);
        var waits = new ArrayList<Long>();
        for (int i = 0; i < 10; i++) {
            int expected = seen.size() + 1;
            Thread.sleep(100);
            long sent = System.nanoTime();
            isOk(producer.send(message(fixture.topic(), "tag", "poll-" + i)));
            eventually("message " + i, () -> seen.size() == expected);
            waits.add((System.nanoTime() - sent) / 1_000_000);
        }
        long median = waits.stream().sorted().toList().get(5);
        // A poll ends by itself after 15 s, and a busy machine adds some time.
        holds(median < 5_000, "a held pull is answered when a message comes; milliseconds: " + waits);
    }
}
