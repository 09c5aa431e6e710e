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
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeSet;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.TimeUnit;
import java.util.function.Supplier;
import java.util.stream.Collectors;
import org.apache.rocketmq.client.consumer.AckCallback;
import org.apache.rocketmq.client.consumer.AckResult;
import org.apache.rocketmq.client.consumer.AckStatus;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.PopCallback;
import org.apache.rocketmq.client.consumer.PopResult;
import org.apache.rocketmq.client.consumer.PopStatus;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.impl.MQClientAPIImpl;
import org.apache.rocketmq.client.impl.factory.MQClientInstance;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.message.MessageConst;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.common.message.MessageQueue;
import org.apache.rocketmq.common.message.MessageRequestMode;
import org.apache.rocketmq.remoting.protocol.header.AckMessageRequestHeader;
import org.apache.rocketmq.remoting.protocol.header.ChangeInvisibleTimeRequestHeader;
import org.apache.rocketmq.remoting.protocol.header.ExtraInfoUtil;
import org.apache.rocketmq.remoting.protocol.header.PopMessageRequestHeader;
import org.apache.rocketmq.remoting.protocol.subscription.SubscriptionGroupConfig;

/** Consumers that pop instead of pulling, with queues that the broker assigns. */
final class PopScenarios {
    private static final int TIMEOUT_MILLIS = 30_000;
    private static final int POLL_MILLIS = 10_000;
    private static final int POLLS = 12;
    /** Longer than all polls for a message. So a message only comes again if a scenario has shortened this time. */
    private static final int INVISIBLE_MILLIS = 600_000;

    private PopScenarios() {
    }

    static void register(Map<String, Scenario> all) {
        all.put("assigned-pull", PopScenarios::assignedPull);
        all.put("pop-consume", PopScenarios::consume);
        all.put("pop-retry", PopScenarios::retry);
        all.put("pop-dead-letter", PopScenarios::deadLetter);
        all.put("pop-orderly", PopScenarios::orderly);
        all.put("pop-change-invisible-time", PopScenarios::changeInvisibleTime);
    }

    /** The address of the topic's broker, as a producer found it. */
    private static final class Broker {
        final DefaultMQProducer producer;
        final MQClientAPIImpl api;
        final MQClientAPIImpl adminApi;
        final String name;
        final String address;
        final String topic;

        Broker(Fixture fixture) throws Exception {
            topic = fixture.topic();
            producer = fixture.producer();
            var sent = producer.send(message(topic, "tag", "0"));
            isOk(sent);
            name = sent.getMessageQueue().getBrokerName();
            MQClientInstance client = producer.getDefaultMQProducerImpl().getMqClientFactory();
            address = client.findBrokerAddressInPublish(name);
            api = client.getMQClientAPIImpl();
            var admin = Fixture.ADMIN == null ? producer : fixture.producer(Fixture.ADMIN);
            adminApi = admin.getDefaultMQProducerImpl().getMqClientFactory().getMQClientAPIImpl();
        }

        void group(String group, MessageRequestMode mode, int retryMaxTimes) throws Exception {
            var config = new SubscriptionGroupConfig();
            config.setGroupName(group);
            config.setRetryMaxTimes(retryMaxTimes);
            adminApi.createSubscriptionGroup(address, config, TIMEOUT_MILLIS);
            adminApi.setMessageRequestMode(address, topic, group, mode, 0, TIMEOUT_MILLIS);
        }
    }

    private static DefaultMQPushConsumer member(Fixture fixture, String group) throws Exception {
        var consumer = fixture.consumer(group, fixture.topic(), "*");
        consumer.setClientRebalance(false);
        return consumer;
    }

    /** A new member may take queues before the old one has committed. So the old one's messages may arrive twice. */
    private static void assignedPull(Fixture fixture) throws Exception {
        var members = shared(fixture, MessageRequestMode.PULL);
        var topic = fixture.topic();
        var producer = fixture.producer();
        var all = new TreeSet<>(producer.fetchPublishMessageQueues(topic));
        eventually("a share of the queues for each member, and no queue with two", () -> {
            var held = members.consumers.stream().map(consumer -> held(consumer, topic)).toList();
            var each = new TreeSet<MessageQueue>();
            held.forEach(each::addAll);
            return each.equals(all) && held.stream().noneMatch(Set::isEmpty) && held.stream().mapToInt(Set::size).sum() == all.size();
        });
        var settled = new ArrayList<String>();
        for (int i = 100; i < 140; i++) {
            isOk(producer.send(message(topic, "tag", "" + i)));
            settled.add("" + i);
        }
        Supplier<List<String>> since = () -> bodies(members.seen).stream().filter(settled::contains).toList();
        eventuallySame("messages once the members are settled", settled, since);
        stays("messages once the members are settled", settled, since, 1500);
    }

    private static Set<MessageQueue> held(DefaultMQPushConsumer consumer, String topic) {
        return consumer.getDefaultMQPushConsumerImpl().getRebalanceImpl().getProcessQueueTable().entrySet().stream()
            .filter(held -> held.getKey().getTopic().equals(topic) && !held.getValue().isDropped())
            .map(Map.Entry::getKey).collect(Collectors.toSet());
    }

    private static void consume(Fixture fixture) throws Exception {
        shared(fixture, MessageRequestMode.POP);
    }

    /** Consumers of one group, and the messages that they received. */
    private static final class Members {
        final List<DefaultMQPushConsumer> consumers = new ArrayList<>();
        final Collection<MessageExt> seen = new ConcurrentLinkedQueue<>();
    }

    private static Members shared(Fixture fixture, MessageRequestMode mode) throws Exception {
        var broker = new Broker(fixture);
        var group = fixture.group("members");
        broker.group(group, mode, 16);
        var members = new Members();
        var seen = members.seen;
        var expected = new TreeSet<>(List.of("0"));
        for (int member = 0; member < 2; member++) {
            var consumer = member(fixture, group);
            consumer.registerMessageListener(listener(seen::add));
            consumer.start();
            members.consumers.add(consumer);
        }
        for (int i = 1; i < 40; i++) {
            isOk(broker.producer.send(message(fixture.topic(), "tag", "" + i)));
            expected.add("" + i);
        }
        eventually("every message", () -> new TreeSet<>(bodies(seen)).equals(expected));
        boolean popped = seen.stream().allMatch(message -> message.getProperty(MessageConst.PROPERTY_POP_CK) != null);
        same("popped", mode == MessageRequestMode.POP, popped);
        holds(seen.stream().allMatch(message -> message.getTopic().equals(fixture.topic())), "the topic of each");
        return members;
    }

    private static void retry(Fixture fixture) throws Exception {
        var broker = new Broker(fixture);
        var group = fixture.group("retry");
        broker.group(group, MessageRequestMode.POP, 16);
        var attempts = new ConcurrentLinkedQueue<String>();
        var consumer = member(fixture, group);
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            messages.forEach(message -> attempts.add(message.getTopic() + " " + body(message) + " " + message.getReconsumeTimes()));
            return messages.get(0).getReconsumeTimes() == 0 ? ConsumeConcurrentlyStatus.RECONSUME_LATER : ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();
        // The client's own table makes the first retry wait 10 s.
        var both = List.of(fixture.topic() + " 0 0", fixture.topic() + " 0 1");
        eventuallySame("attempts", both, () -> List.copyOf(attempts));
        stays("attempts", both, () -> List.copyOf(attempts), 1500);
    }

    private static void deadLetter(Fixture fixture) throws Exception {
        var broker = new Broker(fixture);
        var group = fixture.group("dead");
        broker.group(group, MessageRequestMode.POP, 0);
        var attempts = new ConcurrentLinkedQueue<Integer>();
        var consumer = member(fixture, group);
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            messages.forEach(message -> attempts.add(message.getReconsumeTimes()));
            return ConsumeConcurrentlyStatus.RECONSUME_LATER;
        });
        consumer.start();
        var letters = new MessageQueue("%DLQ%" + group, broker.name, 0);
        eventuallySame("dead letters", 1L, () -> {
            try {
                return broker.producer.maxOffset(letters);
            } catch (Exception notYet) {
                return 0L;
            }
        });
        var dead = fixture.reads("%DLQ%" + group, "*");
        eventuallySame("dead letters", List.of("0"), () -> bodies(dead));
        same("where it comes from", fixture.topic(), dead.iterator().next().getProperty(MessageConst.PROPERTY_DLQ_ORIGIN_TOPIC));
        same("attempts", List.of(0), List.copyOf(attempts));
    }

    /** The push consumer does not pop in order yet; its API does. */
    private static void orderly(Fixture fixture) throws Exception {
        var broker = new Broker(fixture);
        var group = fixture.group("orderly");
        broker.group(group, MessageRequestMode.POP, 16);
        var first = next(broker, group, true);
        same("the first", "0", body(first));
        var queue = first.getQueueId();
        isOk(broker.producer.send(message(fixture.topic(), "tag", "1"), (queues, message, argument) -> queues.stream().filter(q -> q.getQueueId() == queue).findFirst().orElseThrow(), null));
        same("the queue waits", PopStatus.POLLING_NOT_FOUND, pop(broker, group, true, 500).getPopStatus());
        ack(broker, group, first);
        var second = next(broker, group, true);
        same("the next", "1", body(second));
        // Without an acknowledgement the message is delivered again, in order, with the number of retries.
        showSoon(broker, group, second);
        var again = next(broker, group, true);
        same("the next again", "1 1", body(again) + " " + again.getReconsumeTimes());
        ack(broker, group, again);
    }

    private static void changeInvisibleTime(Fixture fixture) throws Exception {
        var broker = new Broker(fixture);
        var group = fixture.group("change");
        broker.group(group, MessageRequestMode.POP, 16);
        var popped = next(broker, group, false);
        var handle = showSoon(broker, group, popped);
        holds(!handle.equals(popped.getProperty(MessageConst.PROPERTY_POP_CK)), "a new handle");
        var again = next(broker, group, false);
        same("the message again", "0 1", body(again) + " " + again.getReconsumeTimes());
        ack(broker, group, again);
        same("nothing is left", PopStatus.POLLING_NOT_FOUND, pop(broker, group, false, 1_500).getPopStatus());
    }

    /** Shortens the invisible time of a popped message to a second. Returns its new handle. */
    private static String showSoon(Broker broker, String group, MessageExt popped) throws Exception {
        var handle = ExtraInfoUtil.split(popped.getProperty(MessageConst.PROPERTY_POP_CK));
        var header = new ChangeInvisibleTimeRequestHeader();
        header.setConsumerGroup(group);
        header.setTopic(ExtraInfoUtil.getRealTopic(handle, broker.topic, group));
        header.setQueueId(popped.getQueueId());
        header.setOffset(popped.getQueueOffset());
        header.setExtraInfo(popped.getProperty(MessageConst.PROPERTY_POP_CK));
        header.setInvisibleTime(1_000L);
        var changed = new CompletableFuture<AckResult>();
        broker.api.changeInvisibleTimeAsync(broker.name, broker.address, header, TIMEOUT_MILLIS, callback(changed));
        var result = changed.get(TIMEOUT_MILLIS, TimeUnit.MILLISECONDS);
        same("changed", AckStatus.OK, result.getStatus());
        return result.getExtraInfo();
    }

    /** Pops until a message comes. */
    private static MessageExt next(Broker broker, String group, boolean order) throws Exception {
        for (int polls = 0; polls < POLLS; polls++) {
            var popped = pop(broker, group, order, POLL_MILLIS);
            if (popped.getPopStatus() == PopStatus.FOUND) {
                return popped.getMsgFoundList().get(0);
            }
        }
        throw new AssertionError("no message within " + POLLS + " pops of " + POLL_MILLIS + " ms");
    }

    private static PopResult pop(Broker broker, String group, boolean order, long wait) throws Exception {
        var header = new PopMessageRequestHeader();
        header.setConsumerGroup(group);
        header.setTopic(broker.topic);
        header.setQueueId(-1);
        header.setMaxMsgNums(1);
        header.setInvisibleTime(INVISIBLE_MILLIS);
        header.setPollTime(wait);
        header.setBornTime(System.currentTimeMillis());
        header.setInitMode(0);
        header.setOrder(order);
        var popped = new CompletableFuture<PopResult>();
        broker.api.popMessageAsync(broker.name, broker.address, header, TIMEOUT_MILLIS, new PopCallback() {
            @Override
            public void onSuccess(PopResult result) {
                popped.complete(result);
            }

            @Override
            public void onException(Throwable error) {
                popped.completeExceptionally(error);
            }
        });
        return popped.get(TIMEOUT_MILLIS, TimeUnit.MILLISECONDS);
    }

    private static void ack(Broker broker, String group, MessageExt message) throws Exception {
        var handle = ExtraInfoUtil.split(message.getProperty(MessageConst.PROPERTY_POP_CK));
        var header = new AckMessageRequestHeader();
        header.setConsumerGroup(group);
        header.setTopic(ExtraInfoUtil.getRealTopic(handle, broker.topic, group));
        header.setQueueId(message.getQueueId());
        header.setOffset(message.getQueueOffset());
        header.setExtraInfo(message.getProperty(MessageConst.PROPERTY_POP_CK));
        var acked = new CompletableFuture<AckResult>();
        broker.api.ackMessageAsync(broker.address, TIMEOUT_MILLIS, callback(acked), header);
        same("acknowledged", AckStatus.OK, acked.get(TIMEOUT_MILLIS, TimeUnit.MILLISECONDS).getStatus());
    }

    private static AckCallback callback(CompletableFuture<AckResult> future) {
        return new AckCallback() {
            @Override
            public void onSuccess(AckResult result) {
                future.complete(result);
            }

            @Override
            public void onException(Throwable error) {
                future.completeExceptionally(error);
            }
        };
    }
}
