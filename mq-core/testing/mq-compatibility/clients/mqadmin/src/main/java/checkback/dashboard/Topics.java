package checkback.dashboard;

import static checkback.dashboard.Page.same;
import static checkback.dashboard.Page.shows;

import java.util.List;
import java.util.Map;
import java.util.Set;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.common.message.MessageQueue;
import org.apache.rocketmq.remoting.protocol.ResponseCode;
import org.apache.rocketmq.remoting.protocol.subscription.SubscriptionGroupConfig;

/** The page that creates, shows, fills and deletes topics, and resets offsets of groups. */
final class Topics {
    private static final String MADE = "Made";

    private Topics() {
    }

    static Page page(Fixture fixture) {
        return new Page("Topic")
            .row("getSystemTopicList", () -> {
                var api = fixture.producer.getDefaultMQProducerImpl().getMqClientFactory().getMQClientAPIImpl();
                var topics = api.getSystemTopicList(20_000).getTopicList();
                return shows(topics, topics.containsAll(List.of("TBW102", "SCHEDULE_TOPIC_XXXX", "RMQ_SYS_TRANS_HALF_TOPIC", Fixture.BROKER)));
            })
            .row("createAndUpdateTopicConfig", () -> {
                fixture.admin.createAndUpdateTopicConfig(fixture.broker, Fixture.topic(MADE, "NORMAL"));
                return MADE;
            })
            .row("fetchAllTopicList", () -> {
                var topics = fixture.admin.fetchAllTopicList().getTopicList();
                return shows(topics, topics.containsAll(List.of(Fixture.TOPIC, MADE, Fixture.HALF_MESSAGES))).size() + " topics";
            })
            .row("getAllTopicConfig", () -> {
                var topics = fixture.admin.getAllTopicConfig(fixture.broker, 10_000).getTopicConfigTable();
                same("NORMAL", topics.get(Fixture.TOPIC).getAttributes().get("message.type"));
                return same("TRANSACTION", topics.get(Fixture.HALF_MESSAGES).getAttributes().get("message.type"));
            })
            .row("examineTopicRouteInfo", () -> {
                var route = fixture.admin.examineTopicRouteInfo(MADE);
                same(4, route.getQueueDatas().get(0).getReadQueueNums());
                return same(Map.of(0L, fixture.broker), route.getBrokerDatas().get(0).getBrokerAddrs());
            })
            .row("examineTopicConfig", () -> {
                var config = fixture.admin.examineTopicConfig(fixture.broker, Fixture.HALF_MESSAGES);
                same("TRANSACTION", config.getAttributes().get("message.type"));
                return same(4, config.getWriteQueueNums()) + " queues";
            })
            .row("send", () -> fixture.sendOnce(MADE, "from a page", false).getSendStatus())
            .row("sendMessageInTransaction", () -> fixture.sendOnce(Fixture.HALF_MESSAGES, "half from a page", true).getSendStatus())
            .row("examineTopicStats", () -> {
                shows(Fixture.HALF_MESSAGES, messages(fixture, Fixture.HALF_MESSAGES) >= 2);
                shows(MADE, messages(fixture, MADE) >= 1);
                return same((long) Fixture.MESSAGES, messages(fixture, Fixture.TOPIC)) + " messages";
            })
            .row("queryTopicConsumeByWho", () -> {
                var groups = fixture.admin.queryTopicConsumeByWho(Fixture.TOPIC).getGroupList();
                return same(Set.of(Fixture.READERS), Set.copyOf(groups));
            });
    }

    private static long messages(Fixture fixture, String topic) throws Exception {
        var queues = fixture.admin.examineTopicStats(topic).getOffsetTable().values();
        return queues.stream().mapToLong(queue -> queue.getMaxOffset() - queue.getMinOffset()).sum();
    }

    /** Runs after the other pages, because messages behind a reset offset are consumed again. */
    static Page resets(Fixture fixture) {
        return new Page("Topic")
            .row("resetOffsetByTimestamp, back to the start", () -> offsets(fixture, Fixture.READERS, 0, 0))
            .row("resetOffsetByTimestamp, what has piled up is skipped", () -> offsets(fixture, Fixture.READERS, -1, Fixture.MESSAGES))
            .row("resetOffsetByTimestampOld, nobody is online", () -> {
                var group = new SubscriptionGroupConfig();
                group.setGroupName("offline");
                fixture.admin.createAndUpdateSubscriptionGroupConfig(fixture.broker, group);
                try {
                    return "at once " + offsets(fixture, group.getGroupName(), 0, 0);
                } catch (MQClientException offline) {
                    same(ResponseCode.CONSUMER_NOT_ONLINE, offline.getResponseCode());
                    return fixture.admin.resetOffsetByTimestampOld(group.getGroupName(), Fixture.TOPIC, 0, true).size() + " queues";
                }
            })
            .row("deleteTopicInBroker", () -> {
                fixture.admin.deleteTopicInBroker(Set.of(fixture.broker), MADE);
                var topics = fixture.admin.getAllTopicConfig(fixture.broker, 10_000).getTopicConfigTable();
                return shows(topics, !topics.containsKey(MADE)).size() + " topics left";
            })
            .row("deleteTopicInNameServer", () -> {
                fixture.admin.deleteTopicInNameServer(Set.of(fixture.nameServer), MADE);
                return isUnknown(fixture, MADE);
            });
    }

    private static Map<MessageQueue, Long> offsets(Fixture fixture, String group, long time, long sum) throws Exception {
        var offsets = fixture.admin.resetOffsetByTimestamp(Fixture.TOPIC, group, time, true);
        return shows(offsets, offsets.size() == 4 && offsets.values().stream().mapToLong(Long::longValue).sum() == sum);
    }

    /** The response with which pages recognize a missing topic. */
    static String isUnknown(Fixture fixture, String topic) throws Exception {
        try {
            throw new AssertionError("a route of " + topic + ": " + fixture.admin.examineTopicRouteInfo(topic));
        } catch (MQClientException unknown) {
            same(ResponseCode.TOPIC_NOT_EXIST, unknown.getResponseCode());
            return "no such topic";
        }
    }
}
