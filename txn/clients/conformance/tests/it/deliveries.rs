//! What follows a handler that fails, breaks its transaction, hangs or kills its process, and a shard that is down.

use mq_client::Message;
use mq_test_support::{equal, eventually};
use mq_testkit::any_pool::{AnyPool, Engine};
use mq_testkit::database::{DatabaseKind, DatabaseServer};
use mq_testkit::service::Variant;

use super::database::{ServiceDatabase, schema};
use super::deployment::{Deployment, POINTS_TOPIC, TOPIC};
use super::{in_each_language, on_postgres, test_rows};

const FAILING_QUERY: &str = "SELECT * FROM no_such_table";
/// On MySQL, a handler that has caught a deadlock does the same.
const WRITE_AFTER_ROLLBACK: &str = "ROLLBACK; INSERT INTO effects VALUES ('late')";
/// The error with which each driver's handler fails a message that has the test `fail`.
const HANDLER_ERRORS: [&str; 4] = [
    "java.lang.IllegalStateException: the handler failed",
    "the business logic failed",
    "PlannedError: in the handler",
    "the test has not allowed",
];

in_each_language!(only_the_bad_message_of_a_batch_fails:
    python_async(PYTHON_SQLALCHEMY_ASYNC, Postgres),
    python_django_on_mysql(PYTHON_DJANGO, MySql),
    rust_on_postgres(RUST, Postgres),
    rust_on_mysql(RUST, MySql),
    go_on_sqlite(GO_SQL, Sqlite),
    python_on_sqlite(PYTHON_SQLALCHEMY, Sqlite),
    typescript_on_sqlite(TYPESCRIPT_SQLITE, Sqlite),
);
on_postgres!(ordered_batch_waits_at_its_bad_message);
test_rows!(message_is_not_acknowledged_if_its_handler_breaks_the_transaction:
    spring_on_postgres(SPRING_JPA, Postgres, &[super::FAILING_QUERY, "ROLLBACK", "COMMIT"]),
    spring_on_mysql(SPRING_JDBC, MySql, &["ROLLBACK", super::WRITE_AFTER_ROLLBACK]),
    go_on_postgres(GO_SQL, Postgres, &[super::FAILING_QUERY, "ROLLBACK", "COMMIT"]),
    go_on_mysql(GO_SQL, MySql, &["ROLLBACK", super::WRITE_AFTER_ROLLBACK]),
    python_on_postgres(PYTHON_PSYCOPG, Postgres, &[super::FAILING_QUERY, "ROLLBACK", "COMMIT"]),
    python_on_mysql(PYTHON_SQLALCHEMY, MySql, &["ROLLBACK", super::WRITE_AFTER_ROLLBACK]),
    rust_on_postgres(RUST, Postgres, &[super::FAILING_QUERY]),
    rust_on_mysql(RUST, MySql, &["ROLLBACK"]),
    // After a ROLLBACK, SQLite commits each statement of a `*sql.Tx` by itself, and `database/sql` cannot prevent that.
    go_on_sqlite(GO_SQL, Sqlite, &["ROLLBACK"]),
    python_on_sqlite(PYTHON_SQLALCHEMY, Sqlite, &["ROLLBACK", super::WRITE_AFTER_ROLLBACK]),
    typescript_on_postgres(TYPESCRIPT_PG, Postgres, &[super::FAILING_QUERY, "ROLLBACK", "COMMIT"]),
    typescript_on_mysql(TYPESCRIPT_MYSQL2, MySql, &["ROLLBACK", super::WRITE_AFTER_ROLLBACK]),
    typescript_postgresjs(TYPESCRIPT_POSTGRESJS, Postgres, &[super::FAILING_QUERY, "ROLLBACK", "COMMIT"]),
    typescript_kysely(TYPESCRIPT_KYSELY, Postgres, &[super::FAILING_QUERY, "ROLLBACK", "COMMIT"]),
    typescript_drizzle(TYPESCRIPT_DRIZZLE, Postgres, &[super::FAILING_QUERY, "ROLLBACK", "COMMIT"]),
    typescript_prisma(TYPESCRIPT_PRISMA, Postgres, &[super::FAILING_QUERY, "ROLLBACK", "COMMIT"]),
    typescript_kysely_on_mysql(TYPESCRIPT_KYSELY, MySql, &["ROLLBACK", super::WRITE_AFTER_ROLLBACK]),
    typescript_drizzle_on_mysql(TYPESCRIPT_DRIZZLE, MySql, &["ROLLBACK", super::WRITE_AFTER_ROLLBACK]),
    typescript_prisma_on_mariadb(TYPESCRIPT_PRISMA, MariaDb, &["ROLLBACK", super::WRITE_AFTER_ROLLBACK]),
    // As in Go, a statement after the ROLLBACK would commit by itself.
    typescript_on_sqlite(TYPESCRIPT_SQLITE, Sqlite, &["ROLLBACK"]),
);
// These variants keep their connections. The driver for psycopg opens one for each transaction.
test_rows!(schema_that_a_handler_leaves_on_its_session_repeats_no_effect:
    spring_on_postgres(SPRING_JPA, Postgres),
    spring_on_mysql(SPRING_JDBC, MySql),
    go_on_postgres(GO_PGX, Postgres),
    go_on_mysql(GO_SQL, MySql),
    python_on_postgres(PYTHON_DJANGO, Postgres),
    python_on_mysql(PYTHON_SQLALCHEMY, MySql),
    typescript_on_postgres(TYPESCRIPT_PG, Postgres),
    typescript_on_mysql(TYPESCRIPT_MYSQL2, MySql),
);
test_rows!(message_is_not_acknowledged_with_a_part_of_its_effect:
    spring_on_mysql(SPRING_JDBC, MySql),
    go_on_mysql(GO_SQL, MySql),
    python_on_mysql(PYTHON_DJANGO, MySql),
    typescript_on_mysql(TYPESCRIPT_MYSQL2, MySql),
);
in_each_language!(handler_that_hangs_holds_neither_its_locks_nor_its_worker:
    python_async(PYTHON_SQLALCHEMY_ASYNC, Postgres),
    typescript_postgresjs(TYPESCRIPT_POSTGRESJS, Postgres),
    typescript_kysely(TYPESCRIPT_KYSELY, Postgres),
    typescript_drizzle(TYPESCRIPT_DRIZZLE, Postgres),
    typescript_prisma(TYPESCRIPT_PRISMA, Postgres),
    typescript_kysely_on_mysql(TYPESCRIPT_KYSELY, MySql),
    typescript_drizzle_on_mysql(TYPESCRIPT_DRIZZLE, MySql),
    typescript_prisma_on_mariadb(TYPESCRIPT_PRISMA, MariaDb),
);
test_rows!(pooled_connection_keeps_no_timeout_of_the_inbox:
    spring_jdbc_on_mysql(SPRING_JDBC, MySql),
    spring_jpa_on_mysql(SPRING_JPA, MySql),
    go_on_mysql(GO_SQL, MySql),
    python_sqlalchemy_on_mysql(PYTHON_SQLALCHEMY, MySql),
    python_django_on_mysql(PYTHON_DJANGO, MySql),
    typescript_on_mysql(TYPESCRIPT_MYSQL2, MySql),
);
on_postgres!(handler_commits_durably_and_keeps_a_shorter_timeout: rust(RUST, Postgres));
on_postgres!(messages_behind_a_slow_handler_go_to_another_consumer: rust(RUST, Postgres));
on_postgres!(slow_topic_does_not_starve_a_quick_one);
on_postgres!(message_that_kills_its_process_becomes_the_only_dead_letter);
test_rows!(shard_that_is_down_does_not_slow_the_other:
    spring(SPRING_JDBC_ROUTING, Postgres),
    go(GO_PGX, Postgres),
    python(PYTHON_SQLALCHEMY, Postgres),
    typescript(TYPESCRIPT_PG, Postgres),
);

async fn start(engine: impl Into<Engine>) -> Deployment {
    let deployment = Deployment::start(ServiceDatabase::create(engine).await, "").await;
    deployment.database.create_tables().await;
    deployment.forbid_retries().await;
    deployment
}

/// Sends numbers to one queue, so that a batch has neighbours. Only `special` has this `test` property.
async fn send_in_a_row(deployment: &Deployment, count: usize, special: usize, test: &'static str) {
    for number in 0..count {
        let test = if number == special { test } else { "size" };
        let message = Message::new(TOPIC, number.to_string()).property("test", test);
        deployment.send(message.property("UNIQ_KEY", format!("message-{number}"))).await;
    }
}

async fn only_the_bad_message_of_a_batch_fails(variant: Variant, engine: impl Into<Engine>) {
    let deployment = start(engine).await;
    // The second call sends a duplicate of the first two messages.
    send_in_a_row(&deployment, 2, 5, "fail").await;
    send_in_a_row(&deployment, 20, 5, "fail").await;
    let mut service = deployment.consumer(variant, "consume batch=8 concurrency=1").await;

    deployment.wait_for_dead_letters(&["5"]).await;
    deployment.database.wait_for_effects(0..5).await;
    deployment.database.wait_for_effects(6..20).await;
    assert_eq!(deployment.database.effects().await.len(), 19);
    let responses: Vec<_> = (0..20).flat_map(|number| service.responses_so_far(&number.to_string()).to_vec()).collect();
    let sizes = responses.iter().filter_map(|response| response.strip_prefix("size ")?.parse::<usize>().ok());
    assert!(matches!(sizes.max(), Some(2..=8)), "{responses:?}");

    eventually("`mq explain` names the handler's error", async || {
        let missing = deployment.admin.explain("message-5", Some(TOPIC)).await.unwrap().missing;
        let is_named = missing.iter().any(|step| HANDLER_ERRORS.iter().any(|error| step.why.contains(*error)));
        if is_named { Ok(()) } else { Err(format!("{missing:?}")) }
    })
    .await;
}

async fn ordered_batch_waits_at_its_bad_message(variant: Variant, kind: DatabaseKind) {
    const EFFECTS: &str = "SELECT order_key FROM effects ORDER BY seq";
    let deployment = start(kind).await;
    deployment.database.execute("ALTER TABLE effects ADD seq BIGSERIAL").await;
    send_in_a_row(&deployment, 10, 3, "fail").await;
    let mut service = deployment.consumer(variant, "consume batch=8 ordered=true").await;
    // One delivery runs it at most four times, so the consumer has received it again.
    service.responses("3", 8).await;
    assert_eq!(deployment.database.texts(EFFECTS).await, ["0", "1", "2"]);

    service.send("allow", "3");
    let expected: Vec<_> = (0..10).map(|number| number.to_string()).collect();
    eventually("all are handled in order", async || equal(&deployment.database.texts(EFFECTS).await, &expected)).await;
}

/// After its effect, each handler runs one of the statements, swallows its error, and reports success.
async fn message_is_not_acknowledged_if_its_handler_breaks_the_transaction(
    variant: Variant,
    engine: impl Into<Engine>,
    statements: &[&'static str],
) {
    let deployment = start(engine).await;
    for (number, statement) in statements.iter().enumerate() {
        deployment.send(Message::new(TOPIC, number.to_string()).property("finally", *statement)).await;
    }
    let _service = deployment.consumer(variant, "consume").await;
    deployment.wait_for_dead_letters(&["0", "1", "2"][..statements.len()]).await;
    assert_eq!(deployment.database.effects().await, [""; 0]);
}

/// Two tenants have the inbox's tables, and share the table of effects.
async fn schema_that_a_handler_leaves_on_its_session_repeats_no_effect(variant: Variant, kind: DatabaseKind) {
    let deployment = start(kind).await;
    let database = &deployment.database;
    let name = &database.name;
    let home = if kind == DatabaseKind::Postgres { "public" } else { name };
    let switch = |tenant: usize| match kind {
        DatabaseKind::Postgres => format!("SET search_path = {name}_{tenant}"),
        _ => format!("USE {name}_{tenant}"),
    };
    for tenant in 0..2 {
        let view = format!("CREATE VIEW effects AS SELECT * FROM {home}.effects");
        let script = format!("CREATE SCHEMA {name}_{tenant}; {}; {view}; {}", switch(tenant), schema(kind, &[]));
        AnyPool::open(kind, &database.url).execute(&script).await;
    }
    for number in 0..20 {
        deployment.send(Message::new(TOPIC, number.to_string()).property("finally", switch(number % 2))).await;
    }
    let _service = deployment.consumer(variant, "consume").await;
    database.wait_for_effects(0..20).await;
    assert_eq!(database.texts("SELECT 'row' FROM checkback_inbox").await.len(), 20);
}

/// MySQL cannot forbid the commit. The handler then loses its connection.
async fn message_is_not_acknowledged_with_a_part_of_its_effect(variant: Variant, kind: DatabaseKind) {
    let deployment = start(kind).await;
    deployment.send(Message::new(TOPIC, "0").property("finally", "COMMIT; KILL CONNECTION_ID()")).await;
    let _service = deployment.consumer(variant, "consume").await;
    deployment.wait_for_dead_letters(&["0"]).await;
    assert_eq!(deployment.database.effects().await, ["0"]);
}

async fn handler_that_hangs_holds_neither_its_locks_nor_its_worker(variant: Variant, kind: DatabaseKind) {
    let deployment = start(kind).await;
    deployment.limit_retries(1).await;
    deployment.send(Message::new(TOPIC, "1").property("test", "stop")).await;
    let mut service = deployment.consumer(variant, "consume concurrency=1 timeout=5").await;
    // The retry needs the only worker, and the lock of the first attempt's inbox row.
    assert_eq!(service.responses("1", 2).await, ["stopped", "stopped"]);
    deployment.wait_for_dead_letters(&["1"]).await;
    assert_eq!(service.responses_so_far("1"), ["stopped", "stopped"], "a timeout has caused a second call");

    service.send("resume", "1");
    deployment.send(Message::new(TOPIC, "2")).await;
    assert_eq!(service.responses("2", 1).await, ["handled"]);
    assert_eq!(deployment.database.effects().await, ["2"]);
}

async fn pooled_connection_keeps_no_timeout_of_the_inbox(variant: Variant, kind: DatabaseKind) {
    const SHORTENED: &str = "SELECT 'session' FROM performance_schema.variables_by_thread JOIN performance_schema.threads
        USING (thread_id) WHERE processlist_db = DATABASE() AND variable_name = 'wait_timeout' AND variable_value = 3601";
    let server = DatabaseServer::start(kind, &[("performance-schema", "ON")]).unwrap();
    let deployment = Deployment::start(ServiceDatabase::create_at(kind, |name| server.url(name)).await, "").await;
    deployment.database.create_tables().await;
    deployment.forbid_retries().await;
    let mut service = deployment.consumer(variant, "consume timeout=3600").await;
    deployment.send(Message::new(TOPIC, "1").property("test", "stop")).await;
    service.responses("1", 1).await;
    assert_eq!(deployment.database.texts(SHORTENED).await.len(), 1);

    service.send("resume", "1");
    assert_eq!(service.responses("1", 2).await, ["stopped", "handled"]);
    assert_eq!(deployment.database.texts(SHORTENED).await, [""; 0], "after a commit");
    deployment.send(Message::new(TOPIC, "2").property("test", "fail")).await;
    deployment.wait_for_dead_letters(&["2"]).await;
    // Django closes its connection instead, and the server ends that session a moment later.
    eventually("a rollback restores it, too", async || equal(deployment.database.texts(SHORTENED).await, [""; 0]))
        .await;
}

async fn handler_commits_durably_and_keeps_a_shorter_timeout(variant: Variant, kind: DatabaseKind) {
    const SETTINGS: &str = "INSERT INTO effects SELECT name || '=' || setting FROM pg_settings WHERE name IN ('synchronous_commit', 'statement_timeout')";
    let deployment = start(kind).await;
    let database = &deployment.database;
    for setting in ["synchronous_commit = off", "statement_timeout = 50000"] {
        database.execute(&format!("ALTER DATABASE {} SET {setting}", database.name)).await;
    }
    deployment.send(Message::new(TOPIC, "0").property("finally", SETTINGS)).await;
    let _service = deployment.consumer(variant, "consume timeout=60").await;
    let expected = ["0", "statement_timeout=50000", "synchronous_commit=on"].map(str::to_owned).to_vec();
    eventually("the handler has run", async || equal(&database.effects().await, &expected)).await;
}

async fn messages_behind_a_slow_handler_go_to_another_consumer(variant: Variant, kind: DatabaseKind) {
    let deployment = start(kind).await;
    // By this message, the worker receives several at once.
    send_in_a_row(&deployment, 50, 40, "stop").await;
    let mut slow = deployment.consumer(variant, "consume concurrency=1").await;
    assert_eq!(slow.responses("40", 1).await, ["stopped"]);
    let _other = deployment.consumer(variant, "consume").await;
    deployment.database.wait_for_effects(41..50).await;
}

/// The quick topic has a batch handler, because the size of any other receive depends on the speed of the machine.
async fn slow_topic_does_not_starve_a_quick_one(variant: Variant, kind: DatabaseKind) {
    const QUICK_MESSAGES: usize = 200;
    const SLOW_MESSAGES: usize = 20;
    /// The quick messages fill seven batches. If the topics share a worker, one slow message precedes each batch.
    const MAX_SLOW_TURNS: usize = 14;
    let deployment = start(kind).await;
    let database = &deployment.database;
    database.execute("ALTER TABLE effects ADD seq BIGSERIAL").await;
    deployment.send_numbers(0..QUICK_MESSAGES, None).await;
    for number in 0..SLOW_MESSAGES {
        deployment.send(Message::new(POINTS_TOPIC, format!("slow-{number}")).property("test", "slow")).await;
    }
    let consume = format!("consume concurrency=1 batch=32 invisible=30 second-topic={POINTS_TOPIC}");
    let _service = deployment.consumer(variant, &consume).await;

    database.wait_for_effects(0..QUICK_MESSAGES).await;
    let effects = database.texts("SELECT order_key FROM effects ORDER BY seq").await;
    let until_last_quick = effects.iter().rposition(|effect| !effect.starts_with("slow")).unwrap() + 1;
    let slow_turns = until_last_quick - QUICK_MESSAGES;
    assert!(slow_turns <= MAX_SLOW_TURNS, "{slow_turns} slow messages came before the last quick one: {effects:?}");
    eventually("the slow topic is consumed, too", async || database.effects().await.len() > QUICK_MESSAGES).await;
}

async fn message_that_kills_its_process_becomes_the_only_dead_letter(variant: Variant, kind: DatabaseKind) {
    const DELIVERIES: i32 = 3;
    let deployment = start(kind).await;
    deployment.limit_retries(DELIVERIES - 1).await;
    send_in_a_row(&deployment, 8, 3, "stop").await;
    for _ in 0..DELIVERIES {
        let mut service = deployment.consumer(variant, "consume batch=8 concurrency=1").await;
        service.responses("3", 1).await;
        service.kill();
    }

    let _service = deployment.consumer(variant, "consume batch=8 concurrency=1").await;
    deployment.database.wait_for_effects(0..3).await;
    deployment.database.wait_for_effects(4..8).await;
    deployment.wait_for_dead_letters(&["3"]).await;
}

async fn shard_that_is_down_does_not_slow_the_other(variant: Variant, kind: DatabaseKind) {
    /// A worker that paused for a second after each message of the shard that is down would need longer than the test waits.
    const MESSAGES: usize = 600;
    let deployment = start(kind).await;
    let healthy = &deployment.database;
    let down = ServiceDatabase::create(kind).await;
    down.create_tables().await;
    healthy.execute(&format!("ALTER DATABASE {} ALLOW_CONNECTIONS false", down.name)).await;
    deployment.send_numbers(0..MESSAGES, None).await;
    let consume = format!("consume concurrency=1 shards={},{}", healthy.name, down.name);
    let _service = deployment.consumer(variant, &consume).await;
    eventually("the healthy shard has its effects", async || equal(healthy.effects().await.len(), MESSAGES / 2)).await;

    healthy.execute(&format!("ALTER DATABASE {} ALLOW_CONNECTIONS true", down.name)).await;
    eventually("no message has used its attempt", async || equal(down.effects().await.len(), MESSAGES / 2)).await;
}
