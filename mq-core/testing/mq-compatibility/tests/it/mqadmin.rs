//! Runs Apache's unchanged `mqadmin` (Maven Central's `rocketmq-tools`) against the real `mq` process: each command
//! that our release promises, with its arguments and expected output.

mod grpc;
mod users;

use std::fmt::Write as _;
use std::future::ready;
use std::io::{BufRead, BufReader, Read, Write};
use std::path::PathBuf;
use std::process::{Child, ChildStdin, ChildStdout, Stdio};
use std::time::{Duration, Instant};

use mq_admin::{Admin, TopicSettings};
use mq_client::{
    ClientOptions, ConsumeAction, ConsumeFrom, Filter, Message, Producer, PushConsumer, ReceivedMessage, TRACE_TOPIC,
};
use mq_lab::java;
use mq_protocol::properties::name;
use mq_test_support::{eventually, eventually_blocking, matching};
use mq_testkit::process::{MqProcess, workspace};
use tempfile::TempDir;

/// The limit for one command. Only a failing test waits this long.
const TIMEOUT_SECONDS: u32 = 120;

/// A command line and the texts that its output must contain. `$NAME` stands for a value of [`MqadminFixture`].
struct MqadminTestCase {
    line: &'static str,
    shows: &'static [&'static str],
}

const fn row(line: &'static str, shows: &'static [&'static str]) -> MqadminTestCase {
    MqadminTestCase { line, shows }
}

/// A command that never ends. The test leaves it running once it has printed the first text.
const ENDLESS: &str = "clusterRT";

/// The order matters: later rows use what earlier ones create.
const ROWS: &[MqadminTestCase] = &[
    // Topics.
    row("updateTopic -b $BROKER -t Made -r 4 -w 4 -p 6", &["create topic to $BROKER success.", "topicName=Made"]),
    row(
        "updateTopic -c $CLUSTER -t Ordered -r 2 -w 2 -o true",
        &["create topic to $BROKER success.", "set cluster orderConf", "broker-a:2"],
    ),
    row("updateTopicList -b $BROKER -f $FILES/topics.json", &["submit batch of topic config to $BROKER success"]),
    row("updateTopicPerm -t Made -p 4 -b $BROKER", &["update topic perm from 6 to 4 in $BROKER success."]),
    row("updateTopicPerm -t Made -p 6 -c $CLUSTER", &["update topic perm from 4 to 6 in $BROKER success."]),
    row("topicList", &["Made", "Listed1", "Listed2", "Orders"]),
    row("topicList -c", &["#Consumer Group", "$CLUSTER", "Orders", "shop"]),
    row("topicRoute -t Orders", &["\"brokerName\":\"broker-a\"", "\"readQueueNums\":4", "$BROKER"]),
    row("topicRoute -t Orders -l", &["#BrokerAddrs", "$CLUSTER", "$BROKER", "Total:"]),
    row("topicStatus -t Orders", &["#Max Offset", "broker-a", "Topic Put TPS:"]),
    row("haStatus -b $BROKER", &["#MasterAddr\t$BROKER", "#SlaveNum\t0"]),
    row("topicClusterList -t Orders", &["$CLUSTER"]),
    row(
        "updateOrderConf -t Ordered -m put -v broker-a:2",
        &["update orderConf success. topic=[Ordered], orderConf=[broker-a:2]"],
    ),
    row("updateOrderConf -t Ordered -m get", &["get orderConf success. topic=[Ordered], orderConf=[broker-a:2]"]),
    row("updateOrderConf -t Ordered -m delete", &["delete orderConf success. topic=[Ordered]"]),
    row("allocateMQ -t Orders -i 10.0.0.1,10.0.0.2", &["10.0.0.1", "10.0.0.2", "\"queueId\":3"]),
    // Groups.
    row(
        "updateSubGroup -b $BROKER -g made -r 3 -q 2",
        &["create subscription group to $BROKER success.", "groupName=made", "retryMaxTimes=3"],
    ),
    row(
        "updateSubGroup -c $CLUSTER -g policed -p {\"type\":\"CUSTOMIZED\",\"customizedRetryPolicy\":{\"next\":[1000,5000]}}",
        &["create subscription group to $BROKER success.", "type=CUSTOMIZED"],
    ),
    row(
        "updateSubGroup -b $BROKER -g beginners --attributes +consume.from=first",
        &["create subscription group to $BROKER success."],
    ),
    row("updateSubGroupList -b $BROKER -f $FILES/groups.json", &["submit batch of group config to $BROKER success"]),
    row("getConsumerConfig -g made", &["$CLUSTER:broker-a", "retryMaxTimes                           =  3"]),
    row("getConsumerConfig -g listed1", &["$CLUSTER:broker-a", "groupName                               =  listed1"]),
    row(
        "setConsumeMode -b $BROKER -t Orders -g made -m POP -q 2",
        &["set consume mode to $BROKER success.", "consume mode[POP]"],
    ),
    row(
        "setConsumeMode -c $CLUSTER -t Orders -g made -m PULL",
        &["set consume mode to $BROKER success.", "consume mode[PULL]"],
    ),
    row("consumerProgress", &["#Group", "shop", "CLUSTERING"]),
    row("consumerProgress -g shop", &["Orders", "#Consumer Offset", "Consume Diff Total: 0"]),
    row("consumerProgress -g shop -t Orders -s true", &["#Client IP", "$CLIENT_IP", "Consume Diff Total: 0"]),
    row("consumerStatus -g shop", &["$CLIENT"]),
    row(
        "consumerStatus -g shop -i $CLIENT",
        &["#Consumer Properties#", "PROP_CONSUME_TYPE", "#Consumer Subscription#", "Orders", "#Consumer Offset#"],
    ),
    row(
        "consumerConnection -g shop",
        &[
            "#ClientId",
            "$CLIENT",
            "Orders",
            "ConsumeType: CONSUME_PASSIVELY",
            "MessageModel: CLUSTERING",
            "ConsumeFromWhere: CONSUME_FROM_FIRST_OFFSET",
        ],
    ),
    row("producerConnection -g makers -t Orders", &["$PRODUCER"]),
    row("producer -b $BROKER", &["producer group (makers) instance"]),
    // gRPC clients.
    row("consumerConnection -g couriers", &["grpc-consumer", "GO", "V5_1_4", "Parcels", "CONSUME_PASSIVELY"]),
    row("producerConnection -g Parcels -t Parcels", &["grpc-producer", "GO", "V5_1_4"]),
    row("consumerProgress -g couriers -s true", &["Parcels", "Consume Diff Total: 0"]),
    row("consumerStatus -g couriers", &["grpc-consumer", "V5_1_4"]),
    row("consumerStatus -g couriers -i grpc-consumer", &["protocol", ": grpc", "GOLANG", "Topic: Parcels"]),
    // Messages.
    row("sendMessage -t Orders -p sent-by-a-tool -c tool -k tool-key", &["#MsgId", "broker-a", "SEND_OK"]),
    row("sendMessage -t Orders -p placed -b broker-a -i 2", &["broker-a", "2", "SEND_OK"]),
    row("consumeMessage -t Orders -b broker-a -i $QUEUE -o $OFFSET -c 1", &["Consume ok", "$KEY"]),
    row("consumeMessage -t Orders -g reading -c 3", &["Consume ok", "BODY: "]),
    row("printMsg -t Orders -d true", &["minOffset=0", "BODY: order-0", "BODY: sent-by-a-tool"]),
    row("printMsg -t Orders -s tool -d true", &["BODY: sent-by-a-tool"]),
    row("printMsgByQueue -t Orders -a broker-a -i $QUEUE -p true -d true -f true", &["BODY: order-0", "Tag: paid"]),
    row(
        "queryMsgById -t Orders -i $OFFSET_ID",
        &[
            "OffsetID:            $OFFSET_ID",
            "Topic:               Orders",
            "Tags:                [paid]",
            "Keys:                [$KEY]",
            "Queue Offset:        $OFFSET",
            "CONSUMED",
        ],
    ),
    row("queryMsgByKey -t Orders -k $KEY", &["#Message ID", "$MESSAGE_ID"]),
    row("queryMsgByKey -t Orders -k tool-key", &["#Message ID", "#Offset"]),
    row(
        "queryMsgByUniqueKey -t Orders -i $MESSAGE_ID",
        &["Topic:               Orders", "Message Body Path:", "CONSUMED"],
    ),
    row("queryMsgByUniqueKey -t Orders -i $MESSAGE_ID -a", &["Topic:               Orders"]),
    row("queryMsgByOffset -t Orders -b broker-a -i $QUEUE -o $OFFSET", &["OffsetID:            $OFFSET_ID"]),
    row("queryMsgTraceById -i $TRACED", &["#ProducerGroup", "Pub ", "success"]),
    // Messages that our own client sent.
    row(
        "queryMsgTraceById -i $MESSAGE_ID",
        &["#ProducerGroup", "Pub        makers", "#ConsumerGroup", "Sub        shop", "$CLIENT_IP", "success"],
    ),
    row("checkMsgSendRT -t Orders -a 5 -s 64", &["broker-a", "true", "Avg RT:"]),
    row("sendMsgStatus -b broker-a -c 3", &["rt=", "SEND_OK"]),
    // Offsets.
    row("updateSubGroup -b $BROKER -g heirs", &["create subscription group to $BROKER success."]),
    row(
        "cloneGroupOffset -s shop -d heirs -t Orders",
        &["clone group offset success. srcGroup[shop], destGroup=[heirs], topic[Orders]"],
    ),
    row("consumerProgress -g heirs -t Orders", &["broker-a", "Consume Diff Total:"]),
    row("resetOffsetByTime -g heirs -t Orders -s 0", &["Orders", "broker-a"]),
    row(
        "resetOffsetByTime -g shop -t Orders -s now",
        &["start reset consumer offset by specified, group[shop]", "broker-a"],
    ),
    row(
        "resetOffsetByTime -g heirs -t Orders -s -1 -b $BROKER -q 0 -o 1",
        &[
            "start reset consumer offset by specified, group[heirs], topic[Orders], queueId[0]",
            "reset consumer offset to 1",
        ],
    ),
    row("skipAccumulatedMessage -g heirs -t Orders", &["broker-a"]),
    // Brokers.
    row(
        "brokerStatus -b $BROKER",
        &["brokerVersionDesc", "putTps", "msgPutTotalTodayNow", "commitLogDirCapacity", "bootTimestamp"],
    ),
    row("brokerStatus -c $CLUSTER", &["$BROKER", "runtime"]),
    row("brokerConsumeStats -b $BROKER", &["#Consumer Offset", "shop", "Diff Total:"]),
    row("getBrokerConfig -b $BROKER", &["brokerName", "broker-a", "flushDiskType", "SYNC_FLUSH", "fileReservedTime"]),
    row("getBrokerConfig -c $CLUSTER", &["Master: $BROKER", "brokerClusterName"]),
    row("updateBrokerConfig -b $BROKER -k fileReservedTime -v 71", &["update broker config success, $BROKER"]),
    row("getBrokerConfig -b $BROKER", &["fileReservedTime                                  =  71"]),
    row("updateBrokerConfig -c $CLUSTER -k fileReservedTime -v 72", &["update broker config success, $BROKER"]),
    row("cleanExpiredCQ -b $BROKER", &["success"]),
    row("cleanExpiredCQ -c $CLUSTER", &["success"]),
    row("deleteExpiredCommitLog -b $BROKER", &["success"]),
    row("deleteExpiredCommitLog -c $CLUSTER", &["success"]),
    row("cleanUnusedTopic -b $BROKER", &["success"]),
    row("cleanUnusedTopic -c $CLUSTER", &["success"]),
    row("resetMasterFlushOffset -b $BROKER -o 0", &["reset master flush offset to 0 success"]),
    row(
        "queryCq -t Orders -q $QUEUE -i 0 -c 2 -g shop -b $BROKER",
        &["Subscription data:", "Queue data:", "max: ", "idx: 0"],
    ),
    row("queryCq -t Orders -q $QUEUE -i 0 -c 2", &["Queue data:", "idx: 0"]),
    row("statsAll", &["#InTPS", "Orders", "shop"]),
    row("statsAll -a -t Orders", &["Orders", "shop"]),
    // Lite topics. `Chat` has two messages for alice and one for bob, and no client has connected.
    row(
        "updateTopic -b $BROKER -t Chat -r 2 -w 2 -a +message.type=LITE,+lite.topic.expiration=60",
        &["create topic to $BROKER success."],
    ),
    row(
        "updateSubGroup -b $BROKER -g chatters -o true --attributes +lite.bind.topic=Chat,+lite.sub.wildcard=true",
        &["create subscription group to $BROKER success."],
    ),
    row("getParentTopicInfo -p Chat", &["#Lite Count", " 60       2 ", "chatters"]),
    row("getBrokerLiteInfo -b $BROKER -d", &[r#"Topic Meta: {"Chat":60}"#, r#"Group Meta: {"Chat":["chatters"]}"#]),
    row("getLiteTopicInfo -p Chat -l alice -s", &["#MaxOffset", " 0              2 ", "[]"]),
    row("getLiteClientInfo -p Chat -g chatters -c unknown", &["#LiteTopicCount", "N/A"]),
    row("getLiteGroupInfo -p Chat -g chatters", &["Total Lag Count: 3", "alice", "bob"]),
    row("getLiteGroupInfo -p Chat -g chatters -l alice", &["#ConsumeOffset", " 2                0                2 "]),
    row("triggerLiteDispatch -p Chat -g chatters", &["dispatched"]),
    // Cluster and name server.
    row("clusterList", &["$CLUSTER", "broker-a", "$BROKER", "V5_3_3-checkback-"]),
    row("clusterList -m", &["#InTotalYest", "$CLUSTER", "broker-a"]),
    row("clusterRT -c $CLUSTER -a 3 -i 1", &["broker-a ", "$CLUSTER "]),
    row("getNamesrvConfig", &["$NAMESRV", "kvConfigPath"]),
    row("updateNamesrvConfig -k orderMessageEnable -v true", &["update name server config success!"]),
    row("updateOrderConf -t Orders -m put -v broker-a:3", &["update orderConf success. topic=[Orders]"]),
    row("topicRoute -t Orders", &["\"orderTopicConf\":\"broker-a:3\""]),
    row("updateOrderConf -t Orders -m delete", &["delete orderConf success. topic=[Orders]"]),
    row("updateKvConfig -s space -k colour -v blue", &["create or update kv config to namespace success."]),
    row("deleteKvConfig -s space -k colour", &["delete kv config from namespace success."]),
    row("wipeWritePerm -b broker-a", &["wipe write perm of broker[broker-a] in name server[$NAMESRV] OK"]),
    row("addWritePerm -b broker-a", &["add write perm of broker[broker-a] in name server[$NAMESRV] OK"]),
    row("startMonitoring", &[]),
    // Removes everything that was created.
    row(
        "deleteSubGroup -b $BROKER -g made -r true",
        &["delete subscription group [made] from broker [$BROKER] success."],
    ),
    row(
        "deleteSubGroup -c $CLUSTER -g policed",
        &["delete subscription group [policed] from broker [$BROKER] in cluster [$CLUSTER] success."],
    ),
    row(
        "deleteTopic -c $CLUSTER -t Made",
        &["delete topic [Made] from cluster [$CLUSTER] success.", "delete topic [Made] from NameServer success."],
    ),
];

/// Runs the commands in their own JVM.
pub(crate) struct MqadminJvm {
    jvm: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl MqadminJvm {
    pub(crate) fn start(home: &TempDir, name_server: &str) -> Self {
        Self::start_with(home, name_server, Vec::new())
    }

    fn start_with(home: &TempDir, name_server: &str, environment: Vec<(&str, String)>) -> Self {
        let jar: PathBuf = workspace().join("target/mqadmin/mqadmin.jar");
        assert!(
            jar.is_file(),
            "{} is not there: `make -C mq-core/testing/mq-compatibility/clients` builds it",
            jar.display()
        );
        let mut jvm = java::client(home.path())
            .arg(format!("-Drocketmq.namesrv.addr={name_server}"))
            .arg("-jar")
            .arg(jar)
            .envs(environment)
            // Some commands write files into their working directory.
            .current_dir(home)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("java does not start: `make -C mq-core/testing/mq-compatibility/clients` installs it");
        let input = jvm.stdin.take().unwrap();
        let output = BufReader::new(jvm.stdout.take().unwrap());
        Self { jvm, input, output }
    }

    /// Sends a message with a trace, and returns its id. The command gives a send 3 s, which a JVM that has just started may spend
    /// on loading its classes. It may also end before it has sent the trace. So it is repeated.
    fn send_traced(&mut self) -> String {
        let mut ids = Vec::new();
        eventually_blocking("a sent message has a trace", || {
            let output = self.run("sendMessage -t Orders -p traced -m true", "");
            let sent = output.lines().find(|line| line.contains("SEND_OK"));
            ids.extend(sent.and_then(|line| line.split_whitespace().last()).map(str::to_owned));
            let traced = ids.iter().find(|id| self.run(&format!("queryMsgTraceById -i {id}"), "").contains("Pub "));
            traced.cloned().ok_or(output)
        })
    }

    /// Returns what a command prints. mqadmin gives a server 5 s and has no option for more. A busy machine may need longer, so a
    /// command that times out is repeated.
    pub(crate) fn run(&mut self, line: &str, until: &str) -> String {
        eventually_blocking(line, || {
            matching(self.run_once(line, until), |output| !output.contains("RemotingTimeoutException"))
        })
    }

    fn run_once(&mut self, line: &str, until: &str) -> String {
        writeln!(self.input, "{TIMEOUT_SECONDS}\t{until}\t{}", line.replace(' ', "\t")).unwrap();
        let mut length = String::new();
        self.output.read_line(&mut length).unwrap();
        let mut text = vec![0; length.trim().parse().expect("the JVM prints the length of its output")];
        self.output.read_exact(&mut text).unwrap();
        String::from_utf8(text).unwrap()
    }
}

impl Drop for MqadminJvm {
    fn drop(&mut self) {
        let _ = self.jvm.kill();
        let _ = self.jvm.wait();
    }
}

/// A broker with two topics and their messages, a producer and a consumer, and their names.
struct MqadminFixture {
    variables: Vec<(&'static str, String)>,
    _producer: Producer,
    _consumer: PushConsumer,
}

impl MqadminFixture {
    async fn start(mq: &MqProcess, files: &TempDir) -> Self {
        let name_server = mq.name_server.to_string();
        let producer = Producer::builder(&name_server).group("makers").topics(["Orders"]);
        let producer = producer.options(|options| options.trace = Some(TRACE_TOPIC.into())).build().await.unwrap();
        Admin::with_client(producer.client().clone())
            .create_topic("Orders", TopicSettings::with_queues(4))
            .await
            .unwrap();
        let consumer = PushConsumer::builder(&name_server)
            .group("shop")
            .subscribe("Orders", Filter::all())
            .consume_from(ConsumeFrom::First)
            .options(|options| {
                options.commit_interval = Duration::from_millis(100);
                options.trace = Some(TRACE_TOPIC.into());
            })
            .concurrent(|_: Vec<ReceivedMessage>| ready(ConsumeAction::Ack));
        let consumer = consumer.start().await.unwrap();
        let mut sent = Vec::new();
        for number in 0..4 {
            let message = Message::new("Orders", format!("order-{number}")).tags("paid").key(format!("key-{number}"));
            sent.push(producer.send(message).await.unwrap());
        }
        eventually("the messages are consumed", async || consumer.client().lag("shop", "Orders").await == Ok(0)).await;
        let admin = Admin::new(ClientOptions::new(&name_server)).unwrap();
        admin.create_topic("Chat", TopicSettings::with_queues(2)).await.unwrap();
        for lite_topic in ["alice", "bob", "alice"] {
            producer.send(Message::new("Chat", "hello").property(name::LITE_TOPIC, lite_topic)).await.unwrap();
        }
        eventually("the traces are stored", async || {
            admin.traces(TRACE_TOPIC, &sent[0].message_id).await.is_ok_and(|found| found.len() >= 3)
        })
        .await;
        admin.create_topic(grpc::TOPIC, TopicSettings::with_queues(1)).await.unwrap();
        grpc::start_clients(&mq.broker.to_string()).await;
        let list = |name: &str, text: &str| std::fs::write(files.path().join(name), text).unwrap();
        list(
            "topics.json",
            r#"[{"topicName":"Listed1","readQueueNums":1,"writeQueueNums":1},{"topicName":"Listed2"}]"#,
        );
        list("groups.json", r#"[{"groupName":"listed1"},{"groupName":"listed2","retryMaxTimes":2}]"#);
        let first = &sent[0];
        let client = consumer.client().id().to_owned();
        let variables = vec![
            ("$BROKER", mq.broker.to_string()),
            ("$CLUSTER", "DefaultCluster".into()),
            ("$NAMESRV", name_server),
            ("$FILES", files.path().display().to_string()),
            ("$CLIENT_IP", client.split('@').next().unwrap().into()),
            ("$CLIENT", client),
            ("$PRODUCER", producer.client().id().into()),
            ("$OFFSET_ID", first.offset_message_id.to_string()),
            ("$MESSAGE_ID", first.message_id.to_string()),
            ("$QUEUE", first.queue.queue_id.to_string()),
            ("$OFFSET", first.queue_offset.to_string()),
            ("$KEY", "key-0".into()),
        ];
        Self { variables, _producer: producer, _consumer: consumer }
    }

    fn with_values(&self, text: &str) -> String {
        self.variables.iter().fold(text.to_owned(), |text, (name, value)| text.replace(name, value))
    }
}

/// Describes what is wrong with a row's output. `None` if it is correct.
fn fault(fixture: &MqadminFixture, row: &MqadminTestCase, output: &str) -> Option<String> {
    let missing = row.shows.iter().map(|text| fixture.with_values(text)).find(|text| !output.contains(text.as_str()));
    match missing {
        Some(text) => Some(format!("does not show {text:?}")),
        None if output.contains("Exception") => Some("throws".into()),
        None => None,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs mqadmin"]
async fn every_mqadmin_command_prints_its_expected_output() {
    let directory = TempDir::new().unwrap();
    let files = TempDir::new().unwrap();
    let configuration = format!("{}brokerName=broker-a\ntraceTopicEnable=true\n", mq_lab::SHORT_TIMES);
    let mut mq = MqProcess::new(directory.path(), &configuration).unwrap();
    mq.start().unwrap();
    let mut fixture = MqadminFixture::start(&mq, &files).await;
    let mut tools = MqadminJvm::start(&directory, &mq.name_server.to_string());
    fixture.variables.push(("$TRACED", tools.send_traced()));
    let mut failed = 0;
    let mut table = String::new();
    for row in ROWS {
        let command = row.line.split(' ').next().expect("a command");
        let line = fixture.with_values(row.line);
        let until = if command == ENDLESS { fixture.with_values(row.shows[0]) } else { String::new() };
        let began = Instant::now();
        let output = tools.run(&line, &until);
        let took = began.elapsed().as_millis();
        match fault(&fixture, row, &output) {
            None => writeln!(table, "PASS mqadmin {line} ({took} ms)").expect("memory takes text"),
            Some(fault) => {
                failed += 1;
                println!("FAIL mqadmin {line}: {fault}; it printed:\n{output}");
            }
        }
    }
    println!("{table}mqadmin: {} commands, {failed} failed", ROWS.len());
    assert_eq!(failed, 0, "see FAIL above; the broker logged:\n{}", mq.log());
}
