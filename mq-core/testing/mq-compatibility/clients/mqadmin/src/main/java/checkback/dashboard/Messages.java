package checkback.dashboard;

import static checkback.dashboard.Page.same;
import static checkback.dashboard.Page.shows;

import java.util.ArrayList;
import java.util.List;
import java.util.TreeSet;
import org.apache.rocketmq.client.consumer.PullStatus;
import org.apache.rocketmq.client.producer.LocalTransactionState;
import org.apache.rocketmq.client.trace.TraceContext;
import org.apache.rocketmq.client.trace.TraceDataEncoder;
import org.apache.rocketmq.client.trace.TraceType;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.common.topic.TopicValidator;
import org.apache.rocketmq.remoting.protocol.body.CMResult;
import org.apache.rocketmq.tools.admin.api.TrackType;

/** The pages that search messages, dead letters and traces. */
final class Messages {
    private static final int AT_MOST = 64;
    private static final int A_PULL = 32;
    private static final String DEAD_LETTERS = "%DLQ%" + Fixture.READERS;

    private Messages() {
    }

    static Page page(Fixture fixture) {
        String id = fixture.first.getMsgId();
        String body = "order-" + (Fixture.MESSAGES - 1);
        return new Page("Message")
            .row("fetchSubscribeMessageQueues, searchOffset, pull: by time", () -> {
                var bodies = new TreeSet<>(pulled(fixture, Fixture.TOPIC, 0, System.currentTimeMillis()).stream().map(Fixture::body).toList());
                same(new TreeSet<>(List.of("order-0", "order-1", "order-2", "order-3", "order-4")), bodies);
                same(List.of(), pulled(fixture, Fixture.TOPIC, 0, 1000));
                return bodies;
            })
            .row("queryMessage: by key", () -> {
                var found = fixture.admin.queryMessage(Fixture.TOPIC, "key-" + body, AT_MOST, 0, System.currentTimeMillis());
                return same(List.of(body), found.getMessageList().stream().map(Fixture::body).toList());
            })
            .row("getTopicClusterList, queryMessage: by unique key", () -> same(body, Fixture.body(byUniqueKey(fixture, Fixture.TOPIC, id))))
            .row("viewMessage: by unique key", () -> same(body, Fixture.body(fixture.admin.viewMessage(Fixture.TOPIC, id))))
            .row("viewMessage: by offset id", () -> {
                var message = fixture.admin.viewMessage(Fixture.TOPIC, fixture.first.getOffsetMsgId());
                shows(message, message.getQueueOffset() == fixture.first.getQueueOffset() && message.getStoreTimestamp() > 0);
                same("tag key-" + body, message.getTags() + " " + message.getKeys());
                return same(body, Fixture.body(message));
            })
            .row("messageTrackDetail", () -> {
                var tracks = fixture.admin.messageTrackDetail(byUniqueKey(fixture, Fixture.TOPIC, id));
                same(1, tracks.size());
                same(Fixture.READERS, tracks.get(0).getConsumerGroup());
                return same(TrackType.CONSUMED, tracks.get(0).getTrackType());
            })
            .row("examineConsumerConnectionInfo, consumeMessageDirectly", () -> {
                var connections = fixture.admin.examineConsumerConnectionInfo(Fixture.READERS).getConnectionSet();
                String client = connections.iterator().next().getClientId();
                return consumedBy(fixture, client, Fixture.TOPIC, id);
            });
    }

    static Page deadLetters(Fixture fixture) {
        return new Page("DLQ")
            .row("examineTopicRouteInfo, no dead letters", () -> Topics.isUnknown(fixture, "%DLQ%nobody"))
            .row("examineTopicRouteInfo", () -> same(1, fixture.admin.examineTopicRouteInfo(DEAD_LETTERS).getQueueDatas().size()) + " broker")
            .row("fetchSubscribeMessageQueues, searchOffset, pull: by time", () -> same("order-0", Fixture.body(deadLetter(fixture))))
            .row("viewMessage: by unique key", () -> {
                String id = deadLetter(fixture).getMsgId();
                return same("order-0", Fixture.body(byUniqueKey(fixture, DEAD_LETTERS, id)));
            })
            .row("consumeMessageDirectly: it is sent to its consumer again", () -> {
                var letter = deadLetter(fixture);
                String topic = same(Fixture.TOPIC, letter.getProperty("RETRY_TOPIC"));
                String origin = letter.getProperty("ORIGIN_MESSAGE_ID");
                return consumedBy(fixture, fixture.consumerId(), topic, shows(origin, origin != null));
            });
    }

    static Page traces(Fixture fixture) {
        return new Page("Trace")
            .row("queryMessage: of a message that was consumed", () -> {
                shows("its consumer", steps(fixture, fixture.first.getMsgId(), TraceType.SubBefore).get(0).getGroupName().equals(Fixture.READERS));
                shows("its success", steps(fixture, fixture.first.getMsgId(), TraceType.SubAfter).stream().allMatch(TraceContext::isSuccess));
                var made = steps(fixture, fixture.first.getMsgId(), TraceType.Pub).get(0);
                same(Fixture.TOPIC, made.getTraceBeans().get(0).getTopic());
                same(fixture.first.getOffsetMsgId(), made.getTraceBeans().get(0).getOffsetMsgId());
                return same(Fixture.MAKERS, made.getGroupName()) + " -> " + Fixture.READERS;
            })
            .row("queryMessage: of a message that was given up", () -> {
                var after = steps(fixture, fixture.bad.getMsgId(), TraceType.SubAfter);
                return shows(after, after.stream().anyMatch(step -> !step.isSuccess())).size() + " attempts";
            })
            .row("queryMessage: of a transaction", () -> {
                var end = steps(fixture, fixture.half.getMsgId(), TraceType.EndTransaction).get(0);
                return same(LocalTransactionState.COMMIT_MESSAGE, end.getTraceBeans().get(0).getTransactionState());
            });
    }

    /** Reads a topic's messages of a time span as the pages do: every queue, between the offsets of both times. */
    private static List<MessageExt> pulled(Fixture fixture, String topic, long begin, long end) throws Exception {
        var found = new ArrayList<MessageExt>();
        for (var queue : fixture.puller.fetchSubscribeMessageQueues(topic)) {
            long last = fixture.puller.searchOffset(queue, end);
            for (long offset = fixture.puller.searchOffset(queue, begin); offset <= last; ) {
                var pulled = fixture.puller.pull(queue, "*", offset, A_PULL);
                if (pulled.getPullStatus() != PullStatus.FOUND) {
                    break;
                }
                pulled.getMsgFoundList().stream().filter(message -> message.getStoreTimestamp() <= end).forEach(found::add);
                offset = pulled.getNextBeginOffset();
            }
        }
        return found;
    }

    private static MessageExt deadLetter(Fixture fixture) throws Exception {
        var letters = pulled(fixture, DEAD_LETTERS, 0, System.currentTimeMillis());
        same(1, letters.size());
        return letters.get(0);
    }

    /** In each cluster of the topic, at any time. */
    private static MessageExt byUniqueKey(Fixture fixture, String topic, String id) throws Exception {
        var queries = fixture.admin.getDefaultMQAdminExtImpl().getMqClientInstance().getMQAdminImpl();
        String cluster = fixture.admin.getTopicClusterList(topic).iterator().next();
        return queries.queryMessage(same(Fixture.CLUSTER, cluster), topic, id, A_PULL, 0, Long.MAX_VALUE, true).getMessageList().get(0);
    }

    private static CMResult consumedBy(Fixture fixture, String client, String topic, String id) throws Exception {
        return same(CMResult.CR_SUCCESS, fixture.admin.consumeMessageDirectly(Fixture.READERS, client, topic, id).getConsumeResult());
    }

    /** What is told of a message, of one kind; not empty. */
    private static List<TraceContext> steps(Fixture fixture, String id, TraceType type) throws Exception {
        var found = fixture.admin.queryMessage(TopicValidator.RMQ_SYS_TRACE_TOPIC, id, AT_MOST, 0, System.currentTimeMillis());
        var all = found.getMessageList().stream().flatMap(trace -> TraceDataEncoder.decoderFromTraceDataString(Fixture.body(trace)).stream())
            .filter(step -> step.getTraceBeans().get(0).getMsgId().equals(id)).toList();
        var steps = all.stream().filter(step -> step.getTraceType() == type).toList();
        shows(type + " of " + all, !steps.isEmpty());
        return steps;
    }
}
