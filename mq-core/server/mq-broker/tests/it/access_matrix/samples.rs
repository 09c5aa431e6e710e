//! A sample of every request, and what its caller needs. These tables follow `docs/reference/permissions.md`, and take
//! nothing from the servers' own tables.

use mq_protocol::codes::request::*;

use self::Needs::{Node, Rights, SuperUser, Unsupported};

/// A resource, and the actions of which a request needs one.
pub(super) type Right = (&'static str, &'static [&'static str]);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Needs {
    Rights(&'static [Right]),
    SuperUser,
    Node,
    /// The server says so to every caller that has authenticated.
    Unsupported,
}

/// The code, what it needs, the header's fields, and the body. A field's value that begins with `$` is a variable.
/// A body may contain `$message`.
pub(super) type Sample = (i32, Needs, &'static str, &'static str);

const ANY_USER: Needs = Rights(&[]);
const PUBLISH: Needs = Rights(&[("Topic:orders", &["Pub"])]);
const ROUTE: Needs = Rights(&[("Topic:orders", &["Pub", "Sub", "Get"])]);
const FIND: Needs = Rights(&[("Topic:orders", &["Sub", "Get"])]);
const JOIN: Needs = Rights(&[("Group:packers", &["Sub"])]);
const CONSUME: Needs = Rights(&[("Group:packers", &["Sub"]), ("Topic:orders", &["Sub"])]);
const READ_OFFSET: Needs = Rights(&[("Group:packers", &["Sub", "Get"]), ("Topic:orders", &["Sub", "Get"])]);
const COMMIT_OFFSET: Needs = Rights(&[("Group:packers", &["Sub", "Update"]), ("Topic:orders", &["Sub", "Update"])]);
const RESET_OFFSETS: Needs = Rights(&[("Group:packers", &["Update"]), ("Topic:orders", &["Update"])]);
const READ_DEAD: Needs = Rights(&[("Topic:%DLQ%packers", &["Sub", "Get"])]);
const RESEND_DEAD: Needs = Rights(&[("Group:packers", &["Sub"]), ("Topic:%DLQ%packers", &["Sub", "Get"])]);
const DISMISS_DEAD: Needs =
    Rights(&[("Group:packers", &["Sub", "Update"]), ("Topic:%DLQ%packers", &["Sub", "Update"])]);
const GET_TOPIC: Needs = Rights(&[("Topic:orders", &["Get"])]);
const GET_GROUP: Needs = Rights(&[("Group:packers", &["Get"])]);
const GET_BOTH: Needs = Rights(&[("Group:packers", &["Get"]), ("Topic:orders", &["Get"])]);
const GET_LITE: Needs = Rights(&[("Group:lite", &["Get"]), ("Topic:chats", &["Get"])]);
const PUT_TOPIC: Needs = Rights(&[("Topic:orders", &["Create", "Update"])]);
const PUT_GROUP: Needs = Rights(&[("Group:packers", &["Create", "Update"])]);
const UPDATE_SPARE: Needs = Rights(&[("Group:spare", &["Update"])]);
const CLONE: Needs = Rights(&[("Group:spare", &["Update"]), ("Group:packers", &["Get"])]);
const GET_CLUSTER: Needs = Rights(&[("Cluster:DefaultCluster", &["Get"])]);
const UPDATE_CLUSTER: Needs = Rights(&[("Cluster:DefaultCluster", &["Update"])]);

const SEND: &str = "producerGroup=producers&topic=orders&queueId=0&sysFlag=0&bornTimestamp=0&flag=0";
const SEND_V2: &str = "a=producers&b=orders&e=0&f=0&g=0&h=0";
const END: &str = "producerGroup=producers&tranStateTableOffset=0&commitLogOffset=$half&commitOrRollback=8";
const QUEUE: &str = "topic=orders&queueId=0";
const GROUP_QUEUE: &str = "consumerGroup=packers&topic=orders&queueId=0";
const PULL: &str = "consumerGroup=packers&topic=orders&queueId=0&queueOffset=0&maxMsgNums=1&sysFlag=4&subscription=*";
const POP: &str = "consumerGroup=packers&topic=orders&queueId=0&maxMsgNums=1&invisibleTime=60000";
const RECEIPT: &str =
    "consumerGroup=packers&topic=orders&queueId=0&offset=0&invisibleTime=1&extraInfo=0 1 1 0 0 broker-a 0 0";
const RECEIPTS: &str = r#"{"acks":[{"c":"packers","t":"orders","r":"0","pt":1,"it":1,"b":"AQ=="}]}"#;
const RECEIVE: &str = "consumerGroup=packers&topic=orders&expType=TAG&exp=*&maxMsgNums=1&invisibleTime=60000\
                       &pollTime=0&fromFirst=true&order=false";
const SETTLEMENTS: &str =
    r#"{"group":"packers","topic":"orders","steps":[{"outcome":"done","receipts":["0 1 1 998 0 b 0 0"]}]}"#;
const CONSUMER: &str = r#"{"clientID":"caller",
    "consumerDataSet":[{"groupName":"packers","subscriptionDataSet":[{"topic":"orders","subString":"*"}]}]}"#;
const LOCK: &str =
    r#"{"clientId":"caller","consumerGroup":"packers","mqSet":[{"topic":"orders","brokerName":"broker-a"}]}"#;
const TOPICS: &str = r#"{"topicConfigList":[{"topicName":"orders","readQueueNums":8,"writeQueueNums":8,"perm":6}]}"#;
const ACTION: &str = r#"{"half":0,"confirm":"key","verdict":"commit","by":"test"}"#;
const ACL: &str = r#"{"policies":[{"entries":[{"resource":"Topic:orders","actions":["Pub"],"decision":"Allow"}]}]}"#;
const ROW_CHANGE: &str = r#"{"action":"retry","clientId":"relay","database":"a","seq":1,
    "group":"packers","topic":"orders","messageId":"a","by":"test"}"#;
const RANGE: &str = r#"{"from":0,"to":1}"#;
const SPARE_BROKER: &str = "clusterName=DefaultCluster&brokerName=spare&brokerAddr=192.0.2.1:1&brokerId=0";

/// Requests that delete or restrict name `spare` and `obsolete`, so that the other requests go on working.
#[rustfmt::skip]
pub(super) const BROKER: &[Sample] = &[
    (SEND_MESSAGE, PUBLISH, SEND, "hello"),
    (SEND_MESSAGE_V2, PUBLISH, SEND_V2, "hello"),
    (SEND_MESSAGE_V2, JOIN, "a=producers&b=%RETRY%packers&e=0&f=0&g=0&h=0", "hello"),
    (SEND_MESSAGE_V2, Rights(&[("Topic:created", &["Pub"])]), "a=producers&b=created&c=TBW102&d=4&e=0&f=0&g=0&h=0", "hello"),
    (SEND_BATCH_MESSAGE, PUBLISH, SEND_V2, "\0\0\0\x17\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x01x\0\0"),
    (SEND_REPLY_MESSAGE, PUBLISH, SEND, "hello"),
    (SEND_REPLY_MESSAGE_V2, PUBLISH, SEND_V2, "hello"),
    (SEND_REPLY_MESSAGE_V2, ANY_USER, "a=producers&b=DefaultCluster_REPLY_TOPIC&e=0&f=0&g=0&h=0", "hello"),
    (RECALL_MESSAGE, PUBLISH, "topic=orders&recallHandle=none", ""),
    (END_TRANSACTION, PUBLISH, END, ""),

    (PULL_MESSAGE, CONSUME, PULL, ""),
    (LITE_PULL_MESSAGE, CONSUME, PULL, ""),
    (POP_MESSAGE, CONSUME, POP, ""),
    (PEEK_MESSAGE, CONSUME, POP, ""),
    (NOTIFICATION, CONSUME, GROUP_QUEUE, ""),
    (POLLING_INFO, CONSUME, GROUP_QUEUE, ""),
    (ACK_MESSAGE, CONSUME, RECEIPT, ""),
    (BATCH_ACK_MESSAGE, CONSUME, "", RECEIPTS),
    (CHANGE_MESSAGE_INVISIBLETIME, CONSUME, RECEIPT, ""),
    (RECEIVE_MESSAGES, CONSUME, RECEIVE, ""),
    (AWAIT_MESSAGE, CONSUME, RECEIVE, ""),
    (SETTLE_MESSAGES, CONSUME, "", SETTLEMENTS),
    (CONSUMER_SEND_MSG_BACK, CONSUME, "group=packers&offset=$message&delayLevel=-1", ""),
    (CONSUME_MESSAGE_DIRECTLY, CONSUME, "consumerGroup=packers&clientId=member&msgId=$id", ""),
    (QUERY_ASSIGNMENT, CONSUME, "", r#"{"clientId":"member","consumerGroup":"packers","topic":"orders"}"#),
    (HEART_BEAT, CONSUME, "", CONSUMER),
    (HEART_BEAT, ANY_USER, "", r#"{"clientID":"producer","producerDataSet":[{"groupName":"others"}]}"#),
    (UNREGISTER_CLIENT, JOIN, "clientID=member&consumerGroup=packers", ""),
    (UNREGISTER_CLIENT, ANY_USER, "clientID=producer&producerGroup=others", ""),
    (GET_CONSUMER_LIST_BY_GROUP, JOIN, "consumerGroup=packers", ""),
    (CHECK_CLIENT_CONFIG, ANY_USER, "", r#"{"group":"packers","subscriptionData":{"topic":"orders","subString":"*"}}"#),
    (LOCK_BATCH_MQ, CONSUME, "", LOCK),
    (UNLOCK_BATCH_MQ, CONSUME, "", LOCK),
    (QUERY_CONSUMER_OFFSET, READ_OFFSET, GROUP_QUEUE, ""),
    (UPDATE_CONSUMER_OFFSET, COMMIT_OFFSET, "consumerGroup=packers&topic=orders&queueId=0&commitOffset=1", ""),

    (GET_MAX_OFFSET, FIND, QUEUE, ""),
    (GET_MIN_OFFSET, FIND, QUEUE, ""),
    (GET_EARLIEST_MSG_STORETIME, FIND, QUEUE, ""),
    (SEARCH_OFFSET_BY_TIMESTAMP, FIND, "topic=orders&queueId=0&timestamp=0", ""),
    (QUERY_MESSAGE, FIND, "topic=orders&key=key&maxNum=1&beginTimestamp=0&endTimestamp=2000000000000", ""),
    (VIEW_MESSAGE_BY_ID, FIND, "offset=$message", ""),
    (VIEW_MESSAGE_BY_ID, FIND, "offset=$message&topic=spare", ""),
    (VIEW_MESSAGE_BY_ID, Node, "offset=$message&checkbackAsSlave=true", ""),

    (UPDATE_AND_CREATE_TOPIC, PUT_TOPIC, "topic=orders&readQueueNums=8&writeQueueNums=8&perm=6", ""),
    (UPDATE_AND_CREATE_TOPIC, Rights(&[("Topic:new", &["Create"])]), "topic=new&readQueueNums=1&writeQueueNums=1&perm=6", ""),
    (UPDATE_AND_CREATE_TOPIC_LIST, PUT_TOPIC, "", TOPICS),
    (DELETE_TOPIC_IN_BROKER, Rights(&[("Topic:obsolete", &["Delete"])]), "topic=obsolete", ""),
    (UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, PUT_GROUP, "", r#"{"groupName":"packers","retryMaxTimes":3}"#),
    (UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST, PUT_GROUP, "", r#"{"groupConfigList":[{"groupName":"packers","retryMaxTimes":3}]}"#),
    (DELETE_SUBSCRIPTIONGROUP, Rights(&[("Group:obsolete", &["Delete"])]), "groupName=obsolete", ""),
    (UPDATE_AND_GET_GROUP_FORBIDDEN, UPDATE_SPARE, "group=spare&topic=orders&readable=false", ""),
    (SET_MESSAGE_REQUEST_MODE, UPDATE_SPARE, "", r#"{"consumerGroup":"spare","topic":"orders","mode":"POP"}"#),
    (CLONE_GROUP_OFFSET, CLONE, "srcGroup=packers&destGroup=spare", ""),
    (INVOKE_BROKER_TO_RESET_OFFSET, RESET_OFFSETS, "group=packers&topic=orders&timestamp=-1&isForce=true", ""),
    (UNSUBSCRIBE_GROUP, RESET_OFFSETS, "group=packers&topic=orders", ""),
    (SKIP_MESSAGE, RESET_OFFSETS, "", r#"{"group":"packers","topic":"orders"}"#),
    (LIST_DEAD_LETTERS, READ_DEAD, "", r#"{"selection":{"group":"packers"}}"#),
    (SUMMARIZE_DEAD_LETTERS, READ_DEAD, "", r#"{"group":"packers"}"#),
    (RESEND_DEAD_LETTERS, RESEND_DEAD, "", r#"{"selection":{"group":"packers"}}"#),
    (DISMISS_DEAD_LETTERS, DISMISS_DEAD, "", r#"{"group":"packers"}"#),
    (REDELIVER_MESSAGE, CONSUME, "", r#"{"group":"packers","logOffset":$message}"#),
    (LIST_NEEDED_TIMES, ANY_USER, "", r#"{"subscriptionId":1}"#),
    (RESUME_CHECK_HALF_MESSAGE, Rights(&[("Topic:orders", &["Update"])]), "msgId=$id", ""),

    (GET_ALL_TOPIC_CONFIG, ANY_USER, "", ""),
    (GET_ALL_SUBSCRIPTIONGROUP_CONFIG, ANY_USER, "", ""),
    (GET_ALL_MESSAGE_REQUEST_MODE, ANY_USER, "", ""),
    (LIST_TOPICS, ANY_USER, "", r#"{"limit":10}"#),
    (LIST_GROUPS, ANY_USER, "", ""),
    (GET_TIME_SERIES, GET_CLUSTER, "", r#"{"kind":"broker"}"#),
    (GET_TIME_SERIES, GET_TOPIC, "", r#"{"kind":"topic","name":"orders"}"#),
    (GET_TIME_SERIES, GET_GROUP, "", r#"{"kind":"group","name":"packers"}"#),
    (GET_TOPIC_CONFIG, GET_TOPIC, "topic=orders", ""),
    (GET_TOPIC_STATS_INFO, GET_TOPIC, "topic=orders", ""),
    (QUERY_TOPIC_CONSUME_BY_WHO, GET_TOPIC, "topic=orders", ""),
    (QUERY_CONSUME_QUEUE, GET_TOPIC, "topic=orders&queueId=0&index=0&count=1", ""),
    (QUERY_CONSUME_QUEUE, GET_BOTH, "topic=orders&queueId=0&index=0&count=1&consumerGroup=packers", ""),
    (QUERY_CONSUME_TIME_SPAN, GET_BOTH, "group=packers&topic=orders", ""),
    (QUERY_CORRECTION_OFFSET, GET_BOTH, "compareGroup=packers&topic=orders", ""),
    (GET_CONSUME_STATS, GET_GROUP, "consumerGroup=packers", ""),
    (GET_SUBSCRIPTIONGROUP_CONFIG, GET_GROUP, "group=packers", ""),
    (GET_CONSUMER_CONNECTION_LIST, GET_GROUP, "consumerGroup=packers", ""),
    (GET_CONSUMER_RUNNING_INFO, GET_GROUP, "consumerGroup=packers&clientId=member", ""),
    (INVOKE_BROKER_TO_GET_CONSUMER_STATUS, GET_GROUP, "group=packers&topic=orders&clientAddr=member", ""),
    (QUERY_TOPICS_BY_CONSUMER, GET_GROUP, "group=packers", ""),
    (QUERY_SUBSCRIPTION_BY_CONSUMER, GET_GROUP, "group=packers&topic=orders", ""),
    (LIST_RELAYS, ANY_USER, "", ""),
    (QUERY_RELAY, GET_GROUP, "", r#"{"group":"packers","clientId":"member","query":"oldestRows"}"#),
    (FORGET_OUTBOX, UPDATE_CLUSTER, "", r#"{"group":"spare","database":"1"}"#),
    (CHANGE_OUTBOX_ROW, RESET_OFFSETS, "", ROW_CHANGE),
    (IS_POPPED, GET_GROUP, "", r#"{"group":"packers","topic":"orders"}"#),
    (GET_DELIVERY_STATES, GET_BOTH, "", r#"{"group":"packers","topic":"orders","messages":[{"offset":0}]}"#),
    (FIND_TOPICS_OF_KEY, ANY_USER, "", r#"{"key":"key","topics":["orders"]}"#),
    (LIST_STUCK_KEYS, GET_GROUP, "consumerGroup=packers", ""),
    (GET_PARENT_TOPIC_INFO, GET_TOPIC, "topic=orders", ""),
    (GET_LITE_TOPIC_INFO, GET_TOPIC, "parentTopic=orders&liteTopic=one", ""),
    (GET_LITE_CLIENT_INFO, GET_GROUP, "group=packers&parentTopic=orders&clientId=member", ""),
    (GET_LITE_GROUP_INFO, GET_LITE, "group=lite", ""),

    (GET_BROKER_CONFIG, GET_CLUSTER, "", ""),
    (GET_BROKER_RUNTIME_INFO, GET_CLUSTER, "", ""),
    (GET_BROKER_HA_STATUS, GET_CLUSTER, "", ""),
    (GET_BROKER_EPOCH_CACHE, GET_CLUSTER, "", ""),
    (GET_BROKER_LITE_INFO, GET_CLUSTER, "", ""),
    (GET_BROKER_CONSUME_STATS, GET_CLUSTER, "", ""),
    (GET_REPLICA_STATUS, GET_CLUSTER, "", ""),
    (GET_TIER_STATUS, GET_CLUSTER, "", ""),
    (GET_ALL_CONSUMER_OFFSET, GET_CLUSTER, "", ""),
    (GET_ALL_DELAY_OFFSET, GET_CLUSTER, "", ""),
    (GET_ALL_PRODUCER_INFO, GET_CLUSTER, "", ""),
    (GET_PRODUCER_CONNECTION_LIST, GET_GROUP, "producerGroup=packers", ""),
    (GET_PRODUCER_CONNECTION_LIST, GET_CLUSTER, "producerGroup=producers", ""),
    (GET_TIMER_CHECK_POINT, GET_CLUSTER, "", ""),
    (GET_TIMER_METRICS, GET_CLUSTER, "", ""),
    (GET_SYSTEM_TOPIC_LIST_FROM_BROKER, GET_CLUSTER, "", ""),
    (VIEW_BROKER_STATS_DATA, GET_CLUSTER, "statsName=TOPIC_PUT_NUMS&statsKey=orders", ""),
    (GET_CLUSTER_VIEW, ANY_USER, "", ""),
    (GET_CLUSTER_TABLE, GET_CLUSTER, "", ""),
    (PUT_NAME_RECORD, UPDATE_CLUSTER, "", r#"{"name":"broker-a","version":0,"state":"active"}"#),
    (TOPIC_PLACEMENT, GET_TOPIC, "", r#"{"topic":"orders"}"#),
    (TOPIC_PLACEMENT, PUT_TOPIC, "", r#"{"topic":"orders","pin":true}"#),
    (LIST_DUE, GET_CLUSTER, "", ""),
    (LIST_AUDIT, GET_CLUSTER, "", ""),
    (TXN_LIST, GET_CLUSTER, "", "{}"),
    (TXN_SHOW, GET_TOPIC, "", r#"{"half":0}"#),
    (TXN_SHOW, GET_CLUSTER, "", r#"{"half":0}"#),

    (UPDATE_BROKER_CONFIG, UPDATE_CLUSTER, "", "rejectTransactionMessage=true"),
    (CLEAN_UNUSED_TOPIC, UPDATE_CLUSTER, "", ""),
    (CLEAN_EXPIRED_CONSUMEQUEUE, UPDATE_CLUSTER, "", ""),
    (DELETE_EXPIRED_COMMITLOG, UPDATE_CLUSTER, "", ""),
    (TXN_CHECK, UPDATE_CLUSTER, "", ACTION),
    (TXN_RESOLVE, UPDATE_CLUSTER, "", ACTION),
    (TXN_RESUME, UPDATE_CLUSTER, "", r#"{"parked":0,"confirm":"key","by":"test"}"#),
    (TXN_RESUME_ALL, UPDATE_CLUSTER, "", r#"{"group":"producers","by":"test"}"#),
    (RESET_MASTER_FLUSH_OFFSET, UPDATE_CLUSTER, "", ""),
    (CHANGE_DRAIN, UPDATE_CLUSTER, "", r#""cancel""#),
    (GET_DRAIN_REPORT, GET_CLUSTER, "", ""),
    (EXCHANGE_RATE_CLAIMS, Node, "", r#"{"cluster":"spare","holder":1,"round":1,"groups":{}}"#),
    (PREPARE_SUCCESSOR, Node, "", ""),
    (IMPORT_TIMERS, Node, "", ""),
    (POP_ROLLBACK, UPDATE_CLUSTER, "", ""),
    (TRIGGER_LITE_DISPATCH, UPDATE_CLUSTER, "", ""),

    (FORK_TIER_BRANCH, SuperUser, "", ""),
    (AUTH_CREATE_USER, SuperUser, "username=new", r#"{"password":"another-long-password"}"#),
    (AUTH_UPDATE_USER, SuperUser, "username=spare", r#"{"userType":"Super"}"#),
    (AUTH_DELETE_USER, SuperUser, "username=obsolete", ""),
    (AUTH_GET_USER, SuperUser, "username=spare", ""),
    (AUTH_LIST_USER, SuperUser, "", ""),
    (AUTH_CREATE_ACL, SuperUser, "subject=User:spare", ACL),
    (AUTH_UPDATE_ACL, SuperUser, "subject=User:spare", ACL),
    (AUTH_DELETE_ACL, SuperUser, "subject=User:spare", ""),
    (AUTH_GET_ACL, SuperUser, "subject=User:spare", ""),
    (AUTH_LIST_ACL, SuperUser, "subjectFilter=spare", ""),
    (CHANGE_USER, SuperUser, "", r#"{"username":"spare","quotas":{"connections":1}}"#),
    (IMPORT_USERS, SuperUser, "", r#"{"users":{}}"#),
    (LIST_USER_DETAILS, SuperUser, "filter=spare", ""),
    (LIST_USER_DETAILS, ANY_USER, "filter=$user", ""),
    (EXPLAIN_ACCESS, SuperUser, "username=spare&resource=Topic:orders&actions=Pub", ""),
    (EXPLAIN_ACCESS, ANY_USER, "username=$user&resource=Topic:orders&actions=Pub", ""),

    (GET_USER_TABLE, Node, "", ""),
    (GET_QUEUE_RANGES, GET_CLUSTER, "", ""),
    (GET_LOG_CHECKSUM, SuperUser, "", RANGE),
    (GET_LOG_BYTES, Node, "", RANGE),
    // It only counts as the first frame of a node. Otherwise the requests after it would be those of a node.
    (FORWARDED_FOR, Unsupported, "", r#"{"client":"192.0.2.1:1","is_node":true,"epoch":1}"#),
];

/// The requests of the name server and of its controller.
#[rustfmt::skip]
pub(super) const NAME_SERVER: &[Sample] = &[
    (GET_ROUTEINFO_BY_TOPIC, ROUTE, "topic=orders", ""),
    (GET_ROUTEINFO_BY_TOPIC, ANY_USER, "topic=TBW102", ""),
    (GET_BROKER_CLUSTER_INFO, ANY_USER, "", ""),
    (GET_ALL_TOPIC_LIST_FROM_NAMESERVER, ANY_USER, "", ""),
    (GET_TOPICS_BY_CLUSTER, ANY_USER, "cluster=DefaultCluster", ""),
    (GET_SYSTEM_TOPIC_LIST_FROM_NS, ANY_USER, "", ""),

    (GET_KV_CONFIG, GET_CLUSTER, "namespace=n&key=k", ""),
    (GET_KVLIST_BY_NAMESPACE, GET_CLUSTER, "namespace=n", ""),
    (GET_UNIT_TOPIC_LIST, GET_CLUSTER, "", ""),
    (GET_HAS_UNIT_SUB_TOPIC_LIST, GET_CLUSTER, "", ""),
    (GET_HAS_UNIT_SUB_UNUNIT_TOPIC_LIST, GET_CLUSTER, "", ""),
    (GET_NAMESRV_CONFIG, GET_CLUSTER, "", ""),
    (GET_BROKER_MEMBER_GROUP, GET_CLUSTER, "clusterName=DefaultCluster&brokerName=broker-a", ""),
    (GET_GROUPS, GET_CLUSTER, "", ""),
    (GET_CONTROLLER_CONFIG, GET_CLUSTER, "", ""),
    (CONTROLLER_GET_REPLICA_INFO, GET_CLUSTER, "brokerName=broker-a", ""),
    (CONTROLLER_GET_METADATA_INFO, GET_CLUSTER, "", ""),
    (CONTROLLER_GET_SYNC_STATE_DATA, GET_CLUSTER, "", r#"["broker-a"]"#),

    (PUT_KV_CONFIG, UPDATE_CLUSTER, "namespace=n&key=new&value=v", ""),
    (DELETE_KV_CONFIG, UPDATE_CLUSTER, "namespace=n&key=k", ""),
    (REGISTER_TOPIC_IN_NAMESRV, UPDATE_CLUSTER, "topic=new", r#"{"queueDatas":[{"brokerName":"broker-a","perm":6}]}"#),
    (DELETE_TOPIC_IN_NAMESRV, UPDATE_CLUSTER, "topic=orders", ""),
    (WIPE_WRITE_PERM_OF_BROKER, UPDATE_CLUSTER, "brokerName=broker-a", ""),
    (ADD_WRITE_PERM_OF_BROKER, UPDATE_CLUSTER, "brokerName=broker-a", ""),
    (UPDATE_NAMESRV_CONFIG, UPDATE_CLUSTER, "", "orderMessageEnable=true"),
    (UPDATE_CONTROLLER_CONFIG, UPDATE_CLUSTER, "", "enableElectUncleanMaster=true"),
    (CONTROLLER_ELECT_MASTER, UPDATE_CLUSTER, "clusterName=DefaultCluster&brokerName=spare&brokerId=1", ""),
    (CLEAN_BROKER_DATA, UPDATE_CLUSTER, "brokerName=spare", ""),
    (GROUP_COMMAND, UPDATE_CLUSTER, "", r#"{"group":"broker-a","command":{"setMin":{"min":1}}}"#),
    (GROUP_COMMAND, UPDATE_CLUSTER, "", r#"{"group":"spare","command":{"transfer":{"to":1}}}"#),
    (GROUP_COMMAND, UPDATE_CLUSTER, "", r#"{"group":"spare","command":{"forget":{"id":1}}}"#),
    (GROUP_COMMAND, UPDATE_CLUSTER, "", r#"{"group":"spare","command":{"acceptLoss":{"version":0,"to":1}}}"#),
    (GROUP_COMMAND, UPDATE_CLUSTER, "", r#"{"group":"spare","command":{"bootstrap":{"replicas":0}}}"#),
    (GROUP_COMMAND, UPDATE_CLUSTER, "", r#"{"group":"spare","command":{"delete":{"version":0}}}"#),
    (CHANGE_CONTROLLER_MEMBERS, UPDATE_CLUSTER, "", r#"{"remove":"spare:1"}"#),

    (GROUP_COMMAND, Node, "", r#"{"group":"spare","command":{"elect":{"version":0,"to":1}}}"#),
    (GROUP_COMMAND, Node, "", r#"{"group":"spare","command":{"change":{"version":0,"master":1,"inSync":{}}}}"#),
    (GROUP_COMMAND, Node, "", r#"{"group":"spare","command":{"changeCatalog":{"write":{"version":9,"definitions":[]}}}}"#),
    (EXCHANGE_RATE_CLAIMS, Node, "", r#"{"cluster":"spare","holder":1,"round":1,"groups":{}}"#),
    (GET_CATALOG, Node, "", r#"{"cluster":"spare"}"#),
    (REGISTER_BROKER, Node, SPARE_BROKER, ""),
    (UNREGISTER_BROKER, Node, SPARE_BROKER, ""),
    (BROKER_HEARTBEAT, Node, SPARE_BROKER, ""),
    (QUERY_DATA_VERSION, Node, SPARE_BROKER, "{}"),
    (REGISTER_USER_TABLE, Node, "brokerName=broker-a&brokerId=0&version=0", r#"{"users":{}}"#),
    // Their code alone decides. A valid body would disturb the controller, which has to serve the other samples.
    (REPLICA_HEARTBEAT, Node, "", ""),
    (RAFT_APPEND, Node, "", ""),
    (RAFT_VOTE, Node, "", ""),
    (RAFT_SNAPSHOT, Node, "", ""),
    (RAFT_IDENTIFY, Node, "", ""),
];

/// No server supports these codes.
#[rustfmt::skip]
pub(super) const UNSUPPORTED: &[i32] = &[
    13, 22, 23, 27, 39, 40, 47, 209, 210, 211, 212, 213, 214, 220, 221, 301, 302, 326, 354, 355, 513, 902, 903, 905,
    906, 1001, 1003, 1008, 1012, 1013, 2001, 2002, 2003, 2004, 5001, 200070, 200071, 200072, 200073,
];
