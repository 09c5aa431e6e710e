//! Tests of the statistics for tools: counts, rates, windows, positions.

use std::collections::BTreeMap;
use std::time::Duration;

use mq_protocol::body::{
    self, BrokerConsumeStats, BrokerStatsData, ConsumeStats, ConsumeTimeSpans, KvTable, QueueKey, TimeSeriesSample,
    TimeSeriesSubject, TopicStats,
};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::{self, TopicName, UpdateConsumerOffset, ViewBrokerStats};
use mq_protocol::ids::QueueId;
use mq_test_support::eventually;

use crate::harness::{BrokerEnv, Client, PullBuilder, START, SendBuilder, TestBroker};

async fn runtime(tool: &mut Client) -> BTreeMap<String, String> {
    let response = tool.call(Command::request(request::GET_BROKER_RUNTIME_INFO)).await;
    body::from_json::<KvTable>("runtime info", &response.body).unwrap().table
}

async fn named(tool: &mut Client, name: &str, key: &str) -> Result<BrokerStatsData, String> {
    let header = ViewBrokerStats { stats_name: name.into(), stats_key: key.into() };
    let response = tool.call(Command::request_with(request::VIEW_BROKER_STATS_DATA, &header)).await;
    match response.code {
        response::SUCCESS => Ok(body::from_json("statistics", &response.body).unwrap()),
        _ => Err(response.remark.unwrap().to_string()),
    }
}

async fn commit(client: &mut Client, group: &str, topic: &str, offset: i64) {
    let header = UpdateConsumerOffset {
        consumer_group: group.into(),
        topic: topic.into(),
        queue_id: QueueId(0),
        commit_offset: offset,
        bname: None,
    };
    let response = client.call(Command::request_with(request::UPDATE_CONSUMER_OFFSET, &header)).await;
    assert_eq!(response.code, response::SUCCESS, "{:?}", response.remark);
}

async fn time_series(tool: &mut Client, subject: &TimeSeriesSubject) -> Vec<TimeSeriesSample> {
    let response = tool.call(Command::request(request::GET_TIME_SERIES).with_body(body::to_json(subject))).await;
    assert_eq!(response.code, response::SUCCESS, "{:?}", response.remark);
    body::from_json("time series", &response.body).unwrap()
}

/// The store's own thread counts a send, a moment after the response.
async fn wait_for_three_sends(client: &mut Client) {
    eventually("the sends are counted", async || runtime(client).await["msgPutTotalTodayNow"] == "3").await;
}

/// Starts a broker that has counted three messages in `orders`. The client is a consumer of the group `g`.
async fn with_three_orders(env: &BrokerEnv) -> (TestBroker, Client) {
    let broker = env.start().await;
    let mut client = broker.connect().await;
    client.heartbeat("c", &["p"], &[("g", "orders", "*")]).await;
    for _ in 0..3 {
        client.send(SendBuilder::to("orders")).await;
    }
    wait_for_three_sends(&mut client).await;
    (broker, client)
}

#[tokio::test]
async fn time_series_has_the_rates_and_the_lag_of_broker_topic_and_group() {
    let env = BrokerEnv::new();
    let (_broker, mut client) = with_three_orders(&env).await;
    assert_eq!(client.pull(PullBuilder::new("orders", 0, 1).by("g")).await.len(), 2);
    commit(&mut client, "g", "orders", 2).await;
    env.clock.advance(Duration::from_secs(30));
    eventually("a sample is taken", async || !time_series(&mut client, &TimeSeriesSubject::broker()).await.is_empty())
        .await;

    for subject in [TimeSeriesSubject::broker(), TimeSeriesSubject::topic("orders"), TimeSeriesSubject::group("g")] {
        let samples = time_series(&mut client, &subject).await;
        let messages = |rate: f64| (rate * 30.0).round() as u64;
        let counts: Vec<[u64; 3]> =
            samples.iter().map(|it| [messages(it.in_per_second), messages(it.out_per_second), it.lag]).collect();
        assert_eq!(counts, [[3, 2, 1]], "{subject:?}");
    }
}

#[tokio::test]
async fn sent_and_read_messages_are_counted_by_topic_group_and_day() {
    let env = BrokerEnv::new();
    let (broker, mut client) = with_three_orders(&env).await;
    assert_eq!(client.pull(PullBuilder::new("orders", 0, 0).by("g")).await.len(), 3);
    client.call(PullBuilder::new("orders", 0, 3).by("g").command()).await;
    env.clock.advance(Duration::from_secs(20));

    for (name, key, sum, avgpt) in [
        ("TOPIC_PUT_NUMS", "orders", 3, 1.0),
        ("BROKER_PUT_NUMS", "DefaultCluster", 3, 1.0),
        ("GROUP_GET_NUMS", "orders@g", 3, 3.0),
        ("BROKER_GET_NUMS", "DefaultCluster", 3, 3.0),
    ] {
        let data = named(&mut client, name, key).await.unwrap_or_else(|error| panic!("{name}: {error}"));
        assert_eq!((data.stats_minute.sum, data.stats_minute.avgpt), (sum, avgpt), "{name}");
        assert!((data.stats_minute.tps - sum as f64 / 20.0).abs() < 1e-9, "{name}");
    }
    let unknown = named(&mut client, "GROUP_GET_NUMS", "orders@h").await.unwrap_err();
    assert_eq!(unknown, "The stats <GROUP_GET_NUMS> <orders@h> not exist");

    let table = runtime(&mut client).await;
    for (key, value) in [
        ("msgPutTotalTodayNow", "3"),
        ("msgGetTotalTodayNow", "3"),
        ("msgPutTotalTodayMorning", "0"),
        ("runtime", "[ 0 days, 0 hours, 0 minutes, 20 seconds ]"),
        ("putMessageTimesTotal", "3"),
        ("brokerActive", "true"),
        ("remainHowManyDataToFlush", "0 B"),
        ("dispatchBehindBytes", "0"),
        ("commitLogMinOffset", "0"),
    ] {
        assert_eq!(table[key], value, "{key}");
    }
    assert_eq!(table["bootTimestamp"], START.0.to_string());
    assert_eq!(table["earliestMessageTimeStamp"], START.0.to_string());
    env.clock.advance(Duration::from_secs(24 * 3600));
    let tomorrow = runtime(&mut client).await;
    assert_eq!((&*tomorrow["msgPutTotalTodayMorning"], &*tomorrow["msgPutTotalYesterdayMorning"]), ("3", "0"));
    broker.stop().await.unwrap();
}

/// Says whether tools can parse `value`, which has one of the formats in `runtime_keys.txt`.
fn has_format(format: &str, value: &str) -> bool {
    let is_decimal = |word: &str| word.parse::<f64>().is_ok_and(|number| number.is_finite() && number >= 0.0);
    let is_size = |number: &str, unit: Option<&str>| {
        is_decimal(number) && unit.is_some_and(|unit| ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"].contains(&unit))
    };
    match (format, &value.split(' ').collect::<Vec<_>>()[..]) {
        ("integer", [number]) => number.parse::<i64>().is_ok(),
        ("decimal", [number]) => is_decimal(number),
        ("rates", rates @ [_, _, _]) => rates.iter().all(|rate| is_decimal(rate)),
        ("size", [number, unit]) => is_size(number, Some(unit)),
        ("capacity", ["Total", ":", total, total_unit, "Free", ":", free, free_unit]) => {
            is_size(total, total_unit.strip_suffix(',')) && is_size(free, free_unit.strip_suffix('.'))
        }
        ("distribution", ["null"]) | ("text", _) => true,
        _ => false,
    }
}

/// The readers are `mqadmin` 4.9 and 5, the dashboard, rocketmq-exporter and its ports to Go. The exporter drops the whole
/// table if it cannot parse one value.
#[tokio::test]
async fn the_runtime_table_has_every_key_that_tools_read_in_the_format_that_they_parse() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let mut tool = broker.connect().await;
    let empty = runtime(&mut tool).await;
    tool.send(SendBuilder::to("orders")).await;
    for table in [empty, runtime(&mut tool).await] {
        for (format, keys) in include_str!("runtime_keys.txt").lines().map(|line| line.split_once(": ").unwrap()) {
            for key in keys.split(' ') {
                let value = table.get(key);
                assert!(value.is_some_and(|value| has_format(format, value)), "{key} is {value:?}, not {format}");
            }
        }
    }
    broker.stop().await.unwrap();
}

#[tokio::test]
async fn offsets_of_topics_and_groups_are_reported_per_queue() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let mut client = broker.connect().await;
    for seconds in [0, 10, 20] {
        env.clock.set(START.plus(Duration::from_secs(seconds)));
        client.send(SendBuilder::to("orders")).await;
    }
    wait_for_three_sends(&mut client).await;
    env.clock.set(START.plus(Duration::from_secs(60)));
    client.heartbeat("c", &[], &[("g", "orders", "*")]).await;
    commit(&mut client, "g", "orders", 2).await;
    let first = QueueKey::new("broker-a", "orders", 0);
    let of_topic = TopicName { topic: "orders".into() };

    let response = client.call(Command::request_with(request::GET_TOPIC_STATS_INFO, &of_topic)).await;
    assert!(response.body.starts_with(br#"{"offsetTable":{{"brokerName":"broker-a","queueId":0,"topic":"orders"}:{"#));
    let topic: TopicStats = body::from_json("topic stats", &response.body).unwrap();
    let row = topic.offset_table[&first];
    assert_eq!((row.min_offset, row.max_offset, row.last_update_timestamp), (0, 3, START.0 + 20_000));
    assert_eq!((topic.offset_table.len(), topic.topic_put_tps), (4, 3.0 / 60.0));

    let ask = |topic: Option<&str>, list: Option<&str>| {
        let topic = topic.map(Into::into);
        let topic_list = list.map(Into::into);
        let header = header::ConsumeStats { consumer_group: "g".into(), topic, topic_list };
        Command::request_with(request::GET_CONSUME_STATS, &header)
    };
    for (topic, list, queues) in
        [(None, None, 4), (Some("orders"), None, 4), (Some("other"), None, 0), (None, Some("orders;none"), 4)]
    {
        let stats: ConsumeStats = body::from_json("consume stats", &client.call(ask(topic, list)).await.body).unwrap();
        assert_eq!(stats.offset_table.len(), queues, "{topic:?} {list:?}");
        if let Some(row) = stats.offset_table.get(&first) {
            assert_eq!((row.broker_offset, row.consumer_offset, row.last_timestamp), (3, 2, START.0 + 10_000));
            assert_eq!(stats.lag(), 1);
        }
    }

    let header = header::BrokerConsumeStats { is_order: Some(false) };
    let response = client.call(Command::request_with(request::GET_BROKER_CONSUME_STATS, &header)).await;
    let all: BrokerConsumeStats = body::from_json("broker consume stats", &response.body).unwrap();
    assert_eq!((all.total_diff, all.broker_addr), (1, broker.address.to_string()));
    assert!(all.consume_stats_list.iter().any(|group| group.get("g").is_some_and(|topics| topics.len() == 1)));

    let header = header::ConsumeTimeSpan { topic: "orders".into(), group: "g".into() };
    let response = client.call(Command::request_with(request::QUERY_CONSUME_TIME_SPAN, &header)).await;
    let spans: ConsumeTimeSpans = body::from_json("time spans", &response.body).unwrap();
    let span = &spans.consume_time_span_set[0];
    assert_eq!((span.min_time_stamp, span.max_time_stamp), (START.0, START.0 + 20_000));
    assert_eq!((span.consume_time_stamp, span.delay_time), (START.0 + 10_000, 40_000));
    let empty = &spans.consume_time_span_set[1];
    assert_eq!((empty.min_time_stamp, empty.max_time_stamp, empty.delay_time), (-1, -1, 0));

    for code in [request::GET_TOPIC_STATS_INFO, request::QUERY_CONSUME_TIME_SPAN] {
        let header = header::ConsumeTimeSpan { topic: "none".into(), group: "g".into() };
        assert_eq!(client.call(Command::request_with(code, &header)).await.code, response::TOPIC_NOT_EXIST);
    }
    broker.stop().await.unwrap();
}

#[tokio::test]
async fn messages_that_were_pulled_and_not_consumed_are_in_flight() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let mut client = broker.connect().await;
    client.heartbeat("c", &[], &[("g", "orders", "*")]).await;
    for _ in 0..5 {
        client.send(SendBuilder::to("orders")).await;
    }
    let in_flight = async |client: &mut Client| {
        let header =
            header::ConsumeStats { consumer_group: "g".into(), topic: Some("orders".into()), topic_list: None };
        let response = client.call(Command::request_with(request::GET_CONSUME_STATS, &header)).await;
        let one: ConsumeStats = body::from_json("consume stats", &response.body).unwrap();
        let header = header::BrokerConsumeStats { is_order: Some(false) };
        let response = client.call(Command::request_with(request::GET_BROKER_CONSUME_STATS, &header)).await;
        let all: BrokerConsumeStats = body::from_json("broker consume stats", &response.body).unwrap();
        assert_eq!(all.total_inflight_diff, one.in_flight(), "208 and 317 say the same");
        one.in_flight()
    };
    commit(&mut client, "g", "orders", 0).await;
    assert_eq!(in_flight(&mut client).await, 0, "nothing was pulled");
    assert_eq!(client.pull(PullBuilder::new("orders", 0, 0).by("g")).await.len(), 5);
    assert_eq!(in_flight(&mut client).await, 5);
    commit(&mut client, "g", "orders", 3).await;
    assert_eq!(in_flight(&mut client).await, 2);
    let mut again = PullBuilder::new("orders", 0, 3).by("g");
    again.0.max_msg_nums = 1;
    assert_eq!(client.pull(again).await.len(), 1);
    assert_eq!(in_flight(&mut client).await, 1, "a consumer that begins again has only that in flight");
    let leave =
        header::UnregisterClient { client_id: "c".into(), producer_group: None, consumer_group: Some("g".into()) };
    assert_eq!(client.call(Command::request_with(request::UNREGISTER_CLIENT, &leave)).await.code, response::SUCCESS);
    assert_eq!(in_flight(&mut client).await, 0, "a group without consumers has none in flight");
    commit(&mut client, "g", "orders", 5).await;
    assert_eq!(in_flight(&mut client).await, 0, "a commit ahead of the pulls");
    broker.stop().await.unwrap();
}
