package checkback.dashboard;

import static checkback.dashboard.Page.same;
import static checkback.dashboard.Page.shows;

import java.util.Set;
import java.util.stream.Collectors;
import org.apache.rocketmq.remoting.protocol.admin.ConsumeStats;
import org.apache.rocketmq.remoting.protocol.body.Connection;
import org.apache.rocketmq.remoting.protocol.body.ConsumerConnection;
import org.apache.rocketmq.remoting.protocol.subscription.SubscriptionGroupConfig;

/** The pages about groups and their members. */
final class Consumers {
    private static final String MADE = "made-group";

    private Consumers() {
    }

    static Page page(Fixture fixture) {
        return new Page("Consumer")
            .row("getAllSubscriptionGroup", () -> {
                var groups = fixture.admin.getAllSubscriptionGroup(fixture.broker, 30_000).getSubscriptionGroupTable();
                return shows(groups, groups.containsKey(Fixture.READERS)).size() + " groups";
            })
            .row("examineConsumeStats(group)", () -> caughtUp(fixture.admin.examineConsumeStats(Fixture.READERS)))
            .row("examineConsumeStats(group, topic)", () -> caughtUp(fixture.admin.examineConsumeStats(Fixture.READERS, Fixture.TOPIC)))
            .row("examineConsumeStats(broker, group, all topics)",
                () -> caughtUp(fixture.admin.examineConsumeStats(fixture.broker, Fixture.READERS, null, 30_000)))
            .row("examineConsumerConnectionInfo(group)", () -> connected(fixture, fixture.admin.examineConsumerConnectionInfo(Fixture.READERS)))
            .row("examineConsumerConnectionInfo(group, broker)",
                () -> connected(fixture, fixture.admin.examineConsumerConnectionInfo(Fixture.READERS, fixture.broker)))
            .row("getConsumerRunningInfo", () -> {
                var info = fixture.admin.getConsumerRunningInfo(Fixture.READERS, fixture.consumerId(), false);
                var queues = info.getMqTable().keySet().stream().filter(queue -> queue.getTopic().equals(Fixture.TOPIC)).count();
                shows(info, info.getSubscriptionSet().stream().anyMatch(topic -> topic.getTopic().equals(Fixture.TOPIC)));
                shows(info, info.getStatusTable().containsKey(Fixture.TOPIC) && info.getJstack() == null);
                return same(4L, queues) + " queues";
            })
            .row("getConsumerRunningInfo with its threads", () -> {
                var threads = fixture.admin.getConsumerRunningInfo(Fixture.READERS, fixture.consumerId(), true).getJstack();
                return shows(threads, threads.contains("ConsumeMessageThread")).lines().count() + " lines";
            })
            .row("createAndUpdateSubscriptionGroupConfig", () -> {
                var config = new SubscriptionGroupConfig();
                config.setGroupName(MADE);
                config.setRetryMaxTimes(3);
                config.setConsumeMessageOrderly(true);
                fixture.admin.createAndUpdateSubscriptionGroupConfig(fixture.broker, config);
                return MADE;
            })
            .row("examineSubscriptionGroupConfig", () -> {
                var config = fixture.admin.examineSubscriptionGroupConfig(fixture.broker, MADE);
                same(true, config.isConsumeMessageOrderly());
                return same(3, config.getRetryMaxTimes()) + " retries";
            })
            .row("deleteSubscriptionGroup", () -> {
                fixture.admin.deleteSubscriptionGroup(fixture.broker, MADE, true);
                var groups = fixture.admin.getAllSubscriptionGroup(fixture.broker, 30_000).getSubscriptionGroupTable();
                return shows(groups, !groups.containsKey(MADE)).size() + " groups left";
            })
            .row("deleteTopicInBroker, deleteTopicInNameServer of its retries and dead letters", () -> {
                for (String topic : Set.of("%RETRY%" + MADE, "%DLQ%" + MADE)) {
                    fixture.admin.deleteTopicInBroker(Set.of(fixture.broker), topic);
                    fixture.admin.deleteTopicInNameServer(Set.of(fixture.nameServer), topic);
                    Topics.isUnknown(fixture, topic);
                }
                return "gone";
            });
    }

    /** For each queue: the broker's offset, the group's offset, and its time. */
    private static String caughtUp(ConsumeStats stats) {
        var queues = stats.getOffsetTable();
        var ofTopic = queues.keySet().stream().filter(queue -> queue.getTopic().equals(Fixture.TOPIC)).collect(Collectors.toSet());
        same(4, ofTopic.size());
        long consumed = ofTopic.stream().mapToLong(queue -> queues.get(queue).getConsumerOffset()).sum();
        shows(queues, ofTopic.stream().anyMatch(queue -> queues.get(queue).getLastTimestamp() > 0));
        same((long) Fixture.MESSAGES, consumed);
        return consumed + " consumed, " + same(0L, stats.computeTotalDiff()) + " left, " + stats.getConsumeTps() + " per second";
    }

    private static String connected(Fixture fixture, ConsumerConnection connection) {
        var clients = connection.getConnectionSet().stream().map(Connection::getClientId).collect(Collectors.toSet());
        same(Set.of(fixture.consumerId()), clients);
        shows(connection, connection.getSubscriptionTable().containsKey(Fixture.TOPIC));
        return connection.getConsumeType() + ", " + connection.getMessageModel() + ", " + connection.getConsumeFromWhere();
    }

    static Page producers(Fixture fixture) {
        return new Page("Producer").row("examineProducerConnectionInfo", () -> {
            var connections = fixture.admin.examineProducerConnectionInfo(Fixture.MAKERS, Fixture.TOPIC).getConnectionSet();
            var clients = connections.stream().map(Connection::getClientId).collect(Collectors.toSet());
            return same(Set.of(fixture.producerId()), clients);
        });
    }
}
