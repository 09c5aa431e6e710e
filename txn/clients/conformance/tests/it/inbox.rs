//! The inbox of each library: copies of a message change the database once, and a forgotten one not at all. An outage of
//! the database makes no dead letters.

use std::time::Duration;

use mq_admin::explain::{Explanation, Stage, StepSource};
use mq_client::{Message, Producer, UnixMillis, Verdict};
use mq_test_support::{TIMEOUT, equal, eventually, matching};
use mq_testkit::any_pool::Engine;
use mq_testkit::database::{DatabaseKind, DatabaseServer};
use mq_testkit::database_proxy::ConnectionCutPoint;
use mq_testkit::multi_broker::{MultiBrokerCluster, MultiBrokerOptions};
use mq_testkit::service::Variant;

use super::database::ServiceDatabase;
use super::deployment::{CONSUMER_GROUP, Deployment, TOPIC};
use super::{in_each_language, in_each_variant, on_postgres};

/// An outage of this length outlasts the invisible time of the drivers' messages.
const OUTAGE: Duration = Duration::from_secs(12);
/// The SQL contract's id of [`CONSUMER_GROUP`] and [`TOPIC`].
const SUBSCRIPTION_ID: i64 = 7_580_027_393_337_630_446;

in_each_variant!(repeated_delivery_changes_the_database_once:
    python_django_on_mysql(PYTHON_DJANGO, MySql),
    python_django_on_mariadb(PYTHON_DJANGO, MariaDb),
    python_pg8000(Variant { name: "sqlalchemy-pg8000", ..PYTHON_SQLALCHEMY }, Postgres),
    go_on_sqlite(GO_SQL, Sqlite),
    python_on_sqlite(PYTHON_SQLALCHEMY, Sqlite),
    python_django_on_sqlite(PYTHON_DJANGO, Sqlite),
    typescript_on_sqlite(TYPESCRIPT_SQLITE, Sqlite),
    typescript_kysely_on_sqlite(TYPESCRIPT_KYSELY, Sqlite),
    typescript_drizzle_on_sqlite(TYPESCRIPT_DRIZZLE, Sqlite),
    typescript_prisma_on_sqlite(TYPESCRIPT_PRISMA, Sqlite),
);
in_each_language!(message_before_the_horizon_is_rejected_unless_an_operator_allows_it:
    go_on_sqlite(GO_SQL, Sqlite),
    python_on_sqlite(PYTHON_SQLALCHEMY, Sqlite),
    typescript_on_sqlite(TYPESCRIPT_SQLITE, Sqlite),
);
in_each_language!(needed_dead_letter_takes_effect_before_the_horizon:
    go_on_sqlite(GO_SQL, Sqlite),
    python_on_sqlite(PYTHON_SQLALCHEMY, Sqlite),
    typescript_on_sqlite(TYPESCRIPT_SQLITE, Sqlite),
);
on_postgres!(delay_does_not_count_as_age:
    go_on_sqlite(GO_SQL, Sqlite),
    python_on_sqlite(PYTHON_SQLALCHEMY, Sqlite),
    typescript_on_sqlite(TYPESCRIPT_SQLITE, Sqlite),
);
on_postgres!(confirmation_does_not_scan_a_small_inbox);
in_each_language!(message_has_the_row_of_the_contract:
    go_on_sqlite(GO_SQL, Sqlite),
    python_on_sqlite(PYTHON_SQLALCHEMY, Sqlite),
    typescript_on_sqlite(TYPESCRIPT_SQLITE, Sqlite),
);
in_each_language!(explain_shows_the_row_in_a_cluster_with_users);
in_each_language!(only_a_bad_message_becomes_a_dead_letter_in_an_outage:
    go_gorm(GO_GORM_PREPARED, Postgres),
    python_async(PYTHON_SQLALCHEMY_ASYNC, Postgres),
    python_django(PYTHON_DJANGO, Postgres),
    typescript_postgresjs(TYPESCRIPT_POSTGRESJS, Postgres),
    typescript_kysely(TYPESCRIPT_KYSELY, Postgres),
    typescript_drizzle(TYPESCRIPT_DRIZZLE, Postgres),
    typescript_prisma(TYPESCRIPT_PRISMA, Postgres),
);
crate::test_rows!(new_group_starts_at_the_oldest_message:
    spring(SPRING_JDBC, Postgres),
    go(GO_SQL, Postgres),
    python(PYTHON_PSYCOPG, Postgres),
    typescript(TYPESCRIPT_PG, Postgres),
);

async fn repeated_delivery_changes_the_database_once(variant: Variant, engine: impl Into<Engine>) {
    let deployment = Deployment::start(ServiceDatabase::create(engine).await, "").await;
    let _relay = deployment.start_relay();
    let mut service = deployment.driver(variant).await;
    assert_eq!(service.run("commit", "order-1").await, "done");
    let original = deployment.wait_for_message(TOPIC, "order-1").await;
    let copy = Message::new(TOPIC, "order-1").key("order-1").property("UNIQ_KEY", original.message_id.to_string());

    // The first copy may be delivered together with the original. The second one comes after the commit.
    deployment.send(copy.clone()).await;
    assert_eq!(service.run("consume", CONSUMER_GROUP).await, "done");
    service.responses("order-1", 3).await;
    deployment.send(copy).await;
    let mut responses = service.responses("order-1", 4).await;
    responses.sort();
    assert_eq!(responses, ["done", "duplicate", "duplicate", "handled"]);

    deployment.send(Message::new(TOPIC, "order-2").key("order-2")).await;
    assert_eq!(service.responses("order-2", 1).await, ["handled"]);
    let effects = deployment.database.effects().await;
    assert_eq!(effects, ["order-1", "order-2"]);
}

async fn message_before_the_horizon_is_rejected_unless_an_operator_allows_it(
    variant: Variant,
    engine: impl Into<Engine>,
) {
    let deployment = Deployment::start(ServiceDatabase::create(engine).await, "").await;
    let _relay = deployment.start_relay();
    let database = &deployment.database;
    database.execute(&format!("INSERT INTO checkback_inbox_horizon VALUES ({SUBSCRIPTION_ID}, 2000, 0)")).await;
    let mut service = deployment.driver(variant).await;
    assert_eq!(service.run("consume", CONSUMER_GROUP).await, "done");

    deployment.send(Message::new(TOPIC, "forgotten").born_at(UnixMillis(1999))).await;
    deployment.send(Message::new(TOPIC, "behind").born_at(UnixMillis(2000))).await;
    assert_eq!(service.responses("behind", 1).await, ["handled"]);
    let remedy = format!("set allow_until_ms in checkback_inbox_horizon for subscription_id {SUBSCRIPTION_ID}");
    let names_remedy = async || matching(service.output(), |output| output.contains(&remedy));
    eventually("the service logs the rejection", names_remedy).await;
    assert_eq!(database.effects().await, ["behind"]);

    database.execute("UPDATE checkback_inbox_horizon SET allow_until_ms = 9000000000000000").await;
    deployment.send(Message::new(TOPIC, "allowed").born_at(UnixMillis(1999))).await;
    assert_eq!(service.responses("allowed", 1).await, ["handled"]);
}

async fn needed_dead_letter_takes_effect_before_the_horizon(variant: Variant, engine: impl Into<Engine>) {
    let deployment = Deployment::start(ServiceDatabase::create(engine).await, "").await;
    let database = &deployment.database;
    database.create_tables().await;
    deployment.forbid_retries().await;
    // A horizon makes the message fail once. The inbox then starts afresh, and has no row of the message.
    database.execute(&format!("INSERT INTO checkback_inbox_horizon VALUES ({SUBSCRIPTION_ID}, 2000, 0)")).await;
    let mut service = deployment.driver(variant).await;
    assert_eq!(service.run("consume", CONSUMER_GROUP).await, "done");
    deployment.send(Message::new(TOPIC, "needed").key("needed").born_at(UnixMillis(1000))).await;
    deployment.wait_for_dead_letters(&["needed"]).await;
    database.execute("DELETE FROM checkback_inbox_horizon").await;

    let row = |key: &str, ms: i64| format!("({SUBSCRIPTION_ID}, {ms}, {ms}, '{key}', NULL)");
    let rows = [row("old", 2_000_000), row("later", 1_000_000_000)].join(", ");
    database.execute(&format!("INSERT INTO checkback_inbox VALUES {rows}")).await;
    let _relay = deployment.start_relay();
    let horizons = "SELECT CONCAT(horizon_ms, '') FROM checkback_inbox_horizon";
    eventually("the relay raises the horizon", async || equal(database.texts(horizons).await, ["2000001"])).await;

    assert_eq!(deployment.admin.resend(CONSUMER_GROUP, "needed").await.unwrap(), 1);
    eventually("the dead letter takes effect", async || equal(database.effects().await, ["needed"])).await;
}

async fn delay_does_not_count_as_age(variant: Variant, engine: impl Into<Engine>) {
    let deployment = Deployment::start(ServiceDatabase::create(engine).await, "").await;
    let _relay = deployment.start_relay();
    let database = &deployment.database;
    database.execute(&format!("INSERT INTO checkback_inbox_horizon VALUES ({SUBSCRIPTION_ID}, 2000, 0)")).await;
    let mut service = deployment.driver(variant).await;
    assert_eq!(service.run("consume", CONSUMER_GROUP).await, "done");

    // The message is born before the horizon, and due after it.
    let message = Message::new(TOPIC, "timer").born_at(UnixMillis(1500)).delay_from_commit(Duration::from_secs(1));
    let producer =
        Producer::builder(&deployment.name_server).group("timers").send_timeout(TIMEOUT).build().await.unwrap();
    let half = producer.send_half(message).await.unwrap();
    producer.end(&half, Verdict::Commit).await.unwrap();
    producer.close().await;

    assert_eq!(service.responses("timer", 1).await, ["handled"]);
    assert_eq!(database.texts("SELECT CONCAT(born_ms, '') FROM checkback_inbox").await, ["2500"]);
}

/// A prepared statement would keep that plan while a burst of messages fills the table.
async fn confirmation_does_not_scan_a_small_inbox(variant: Variant, kind: DatabaseKind) {
    const MESSAGES: usize = 50;
    let deployment = Deployment::start(ServiceDatabase::create(kind).await, "").await;
    let _relay = deployment.start_relay();
    let database = &deployment.database;
    database.execute("ANALYZE checkback_inbox").await;
    let mut service = deployment.driver(variant).await;
    assert_eq!(service.run("consume", CONSUMER_GROUP).await, "done");
    for number in 0..MESSAGES {
        let key = format!("order-{number}");
        deployment.send(Message::new(TOPIC, key.clone()).key(key.clone())).await;
        assert_eq!(service.responses(&key, 1).await, ["handled"]);
    }

    // A session reports its statistics when it ends.
    service.kill();
    let inserted = "SELECT n_tup_ins::text FROM pg_stat_user_tables WHERE relid = 'checkback_inbox'::regclass";
    eventually("the inserts are reported", async || database.texts(inserted).await == [MESSAGES.to_string()]).await;
    let scans = "SELECT seq_scan::text FROM pg_stat_user_tables WHERE relid = 'checkback_inbox'::regclass";
    let scans: usize = database.texts(scans).await[0].parse().unwrap();
    // The check of the server may scan the table, but runs only every ten seconds.
    assert!(scans < MESSAGES / 2, "{scans} scans for {MESSAGES} messages");
}

async fn message_has_the_row_of_the_contract(variant: Variant, engine: impl Into<Engine>) {
    let deployment = Deployment::start(ServiceDatabase::create(engine).await, "").await;
    let _relay = deployment.start_relay();
    let mut service = deployment.driver(variant).await;
    assert_eq!(service.run("consume", CONSUMER_GROUP).await, "done");

    // Two attempts of one send. A tracing agent has added a property to the second.
    let properties = [("KEYS", "b a"), ("region", "eu"), ("UNIQ_KEY", "row")];
    let message =
        properties.iter().fold(Message::new(TOPIC, "order-1"), |all, (name, value)| all.property(*name, *value));
    deployment.send(message.clone().born_at(UnixMillis(1000))).await;
    service.responses("order-1", 1).await;
    deployment.send(message.property("x-acme-span", "2").born_at(UnixMillis(2000))).await;
    assert_eq!(service.responses("order-1", 2).await, ["handled", "duplicate"]);

    let query = match deployment.database.engine {
        Engine::Server(DatabaseKind::Postgres) => {
            "SELECT encode(row_key, 'hex') FROM checkback_inbox WHERE born_ms = 2000 AND message_id IS NULL"
        }
        _ => "SELECT LOWER(HEX(row_key)) FROM checkback_inbox WHERE born_ms = 2000 AND message_id IS NULL",
    };
    // The byte 0xFF, the identity `row#65b7c2b4`, and 16 bytes of the digest.
    let key = "ff726f77233635623763326234281a0583dd085051fc5d92114ba37df1";
    assert_eq!(deployment.database.texts(query).await, [key]);
}

async fn explain_shows_the_row_in_a_cluster_with_users(variant: Variant, kind: DatabaseKind) {
    let cluster =
        MultiBrokerCluster::start(MultiBrokerOptions { secure: true, ..MultiBrokerOptions::default() }).unwrap();
    let deployment = Deployment::in_cluster(ServiceDatabase::create(kind).await, &cluster);
    let _relay = deployment.start_relay();
    let mut service = deployment.consumer(variant, "consume").await;
    assert_eq!(service.run("commit", "order-1").await, "done");
    let has_row = |explanation: &Explanation| {
        let mut steps = explanation.timeline.iter();
        steps.any(|step| (step.stage, step.source) == (Stage::Inbox, StepSource::Relay))
            && (explanation.waiting.len(), explanation.missing.len(), explanation.unsearched.len()) == (0, 0, 0)
    };
    let explain = async || matching(deployment.admin.explain("order-1", None).await.unwrap(), has_row);
    eventually("the relay reports the inbox row", explain).await;
}

async fn only_a_bad_message_becomes_a_dead_letter_in_an_outage(variant: Variant, kind: DatabaseKind) {
    let server = DatabaseServer::start(kind, &[]).unwrap();
    let deployment = Deployment::start(ServiceDatabase::create_at(kind, |name| server.url(name)).await, "").await;
    let database = &deployment.database;
    let _relay = deployment.start_relay();
    deployment.forbid_retries().await;
    let mut first = deployment.driver(variant).await;
    let mut second = deployment.driver(variant).await;
    let orders: Vec<String> = (0..10).map(|order| format!("order-{order}")).collect();

    // The second service pools a connection that will be stale. The first one loses a connection in a commit.
    assert_eq!(second.run("commit", &orders[0]).await, "done");
    deployment.wait_for_message(TOPIC, &orders[0]).await;
    database.proxy().arm(ConnectionCutPoint::AfterCommit);
    assert_eq!(first.run("consume", CONSUMER_GROUP).await, "done");
    first.responses(&orders[0], 1).await;
    assert!(!database.proxy().is_armed());

    server.stop().unwrap();
    // This body is too long for the table `effects`, so its handler always fails.
    let bad = "x".repeat(101);
    for body in std::iter::once(&bad).chain(&orders[1..]) {
        deployment.send(Message::new(TOPIC, body.clone())).await;
    }
    let waits = async || matching(first.output(), |output| output.contains("waits for the database"));
    eventually("the service logs the outage", waits).await;
    assert_eq!(first.run("close-consumer", "closed").await, "done");
    assert_eq!(second.run("consume", CONSUMER_GROUP).await, "done");
    tokio::time::sleep(OUTAGE).await;
    server.resume().unwrap();

    for order in &orders[1..] {
        second.responses(order, 1).await;
    }
    assert_eq!(database.effects().await, orders);
    deployment.wait_for_dead_letters(&[&bad]).await;
}

async fn new_group_starts_at_the_oldest_message(variant: Variant, kind: DatabaseKind) {
    // With the default, any new group would get a young queue from its start.
    let configuration = "initPopOffsetByCheckMsgInMem=false\n";
    let deployment = Deployment::start(ServiceDatabase::create(kind).await, configuration).await;
    let _relay = deployment.start_relay();
    // A group that starts at the end still gets the last message of the queue.
    let orders: Vec<String> = (0..5).map(|order| format!("order-{order}")).collect();
    for order in &orders {
        deployment.send(Message::new(TOPIC, order.clone())).await;
    }
    let mut service = deployment.driver(variant).await;
    assert_eq!(service.run("consume", CONSUMER_GROUP).await, "done");
    for order in &orders {
        assert_eq!(service.responses(order, 1).await, ["handled"]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a database server and the services in other languages"]
async fn relay_cleans_the_inbox_of_unlisted_groups() {
    let deployment = Deployment::start(ServiceDatabase::create(DatabaseKind::Postgres).await, "").await;
    let database = &deployment.database;
    database.create_tables().await;
    // A row expires only if its group has handled a much later message. The upper 32 bits of an id name the group.
    let rows = "INSERT INTO checkback_inbox SELECT subscription_id, ms, ms, concat(subscription_id, id)::bytea, NULL
        FROM (VALUES (4294967296), (8589934592)) g (subscription_id), (VALUES ('old', 1000), ('later', 1000000000)) m (id, ms)";
    database.execute(rows).await;
    let _relay = deployment.start_relay();
    // Check only the horizons, because the relay deletes the rows a minute after it raises them.
    let groups = "SELECT subscription_id::text FROM checkback_inbox_horizon WHERE horizon_ms = 1001 ORDER BY 1";
    eventually("both groups have a horizon", async || {
        equal(database.texts(groups).await, ["4294967296", "8589934592"])
    })
    .await;
}
