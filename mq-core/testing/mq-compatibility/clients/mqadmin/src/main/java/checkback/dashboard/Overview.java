package checkback.dashboard;

import static checkback.dashboard.Page.same;
import static checkback.dashboard.Page.shows;

import java.math.BigDecimal;
import java.util.Map;
import java.util.stream.Stream;
import org.apache.rocketmq.common.stats.Stats;
import org.apache.rocketmq.tools.command.stats.StatsAllSubCommand;

/** Pages about the cluster as a whole. */
final class Overview {
    private Overview() {
    }

    static Page cluster(Fixture fixture) {
        return new Page("Cluster")
            .row("examineBrokerClusterInfo", () -> {
                var info = fixture.admin.examineBrokerClusterInfo();
                shows(info, info.getClusterAddrTable().get(Fixture.CLUSTER).contains(Fixture.BROKER));
                return same(Map.of(0L, fixture.broker), info.getBrokerAddrTable().get(Fixture.BROKER).getBrokerAddrs());
            })
            .row("fetchBrokerRuntimeStats", () -> {
                var stats = fixture.admin.fetchBrokerRuntimeStats(fixture.broker).getTable();
                Stream.of("putTps", "getTransferredTps").forEach(key -> tps(stats, key));
                long today = count(stats, "msgPutTotalTodayNow") - count(stats, "msgPutTotalTodayMorning");
                long yesterday = count(stats, "msgPutTotalTodayMorning") - count(stats, "msgPutTotalYesterdayMorning");
                shows(stats, today >= Fixture.MESSAGES && yesterday == 0);
                long got = count(stats, "msgGetTotalTodayNow") - count(stats, "msgGetTotalTodayMorning");
                shows(stats, got >= Fixture.MESSAGES && count(stats, "msgGetTotalYesterdayMorning") == 0);
                return stats.get("brokerVersionDesc") + ", produced today " + today + ", consumed today " + got;
            })
            .row("getBrokerConfig", () -> {
                var config = fixture.admin.getBrokerConfig(fixture.broker);
                same(Fixture.CLUSTER, config.getProperty("brokerClusterName"));
                return same(Fixture.BROKER, config.getProperty("brokerName"));
            });
    }

    /** The figures that the dashboard collects once a minute for its charts. */
    static Page charts(Fixture fixture) {
        return new Page("Dashboard")
            .row("fetchAllTopicList", () -> {
                var topics = fixture.admin.fetchAllTopicList().getTopicList();
                return shows(topics, topics.contains(Fixture.TOPIC)).size() + " topics";
            })
            .row("fetchBrokerRuntimeStats getTotalTps", () -> {
                var stats = fixture.admin.fetchBrokerRuntimeStats(fixture.broker).getTable();
                return tps(stats, "getTotalTps");
            })
            .row("examineTopicRouteInfo, queryTopicConsumeByWho", () -> {
                same(fixture.broker, fixture.admin.examineTopicRouteInfo(Fixture.TOPIC).getBrokerDatas().get(0).getBrokerAddrs().get(0L));
                var groups = fixture.admin.queryTopicConsumeByWho(Fixture.TOPIC).getGroupList();
                return shows(groups, groups.contains(Fixture.READERS));
            })
            .row("viewBrokerStatsData TOPIC_PUT_NUMS", () -> counted(fixture, Stats.TOPIC_PUT_NUMS, Fixture.TOPIC))
            .row("viewBrokerStatsData GROUP_GET_NUMS",
                () -> counted(fixture, Stats.GROUP_GET_NUMS, Fixture.TOPIC + "@" + Fixture.READERS));
    }

    private static String counted(Fixture fixture, String statistic, String key) throws Exception {
        var data = fixture.admin.viewBrokerStatsData(fixture.broker, statistic, key);
        long sum = StatsAllSubCommand.compute24HourSum(data);
        shows(sum, sum > 0);
        return sum + " today, " + data.getStatsMinute().getTps() + " per second";
    }

    private static long count(Map<String, String> stats, String key) {
        return Long.parseLong(stats.get(key));
    }

    /** Averages over 10 s, a minute and ten minutes. */
    private static String tps(Map<String, String> stats, String key) {
        var averages = shows(stats.get(key), stats.get(key) != null).split(" ");
        Stream.of(averages).forEach(BigDecimal::new);
        same(3, averages.length);
        return stats.get(key);
    }
}
