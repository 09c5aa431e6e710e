//! One publisher, one inbox and one relay on two databases.

use mq_testkit::database::DatabaseKind;
use mq_testkit::service::Variant;

use super::database::ServiceDatabase;
use super::deployment::{CONSUMER_GROUP, Deployment, TOPIC};
use super::test_rows;

test_rows!(each_message_stays_in_its_shard:
    spring_on_postgres(SPRING_JPA_ROUTING, Postgres),
    spring_on_mysql(SPRING_JDBC_ROUTING, MySql),
    go_on_postgres(GO_PGX, Postgres),
    go_on_mysql(GO_SQL, MySql),
    python_on_postgres(PYTHON_PSYCOPG, Postgres),
    python_on_mysql(PYTHON_SQLALCHEMY, MySql),
    typescript_on_postgres(TYPESCRIPT_PG, Postgres),
    typescript_on_mysql(TYPESCRIPT_MYSQL2, MySql),
);

async fn each_message_stays_in_its_shard(variant: Variant, kind: DatabaseKind) {
    let deployment = Deployment::start(ServiceDatabase::create(kind).await, "").await;
    let second = ServiceDatabase::create(kind).await;
    let shards = [&deployment.database, &second];
    for shard in shards {
        shard.create_tables().await;
    }
    let mut relay = deployment.relay_of_shards(&shards);
    relay.start().unwrap();
    let mut service = deployment.driver(variant).await;
    for number in 0..4 {
        let publish = format!("publish database={}", shards[number % 2].name);
        assert_eq!(service.run(&publish, &number.to_string()).await, "done");
        service.run(&format!("{publish} end=rollback"), &format!("rolled-back-{number}")).await;
    }

    let consume = format!("consume shards={},{}", shards[0].name, shards[1].name);
    assert_eq!(service.run(&consume, CONSUMER_GROUP).await, "done");
    for number in 0..4 {
        assert_eq!(service.responses(&number.to_string(), 2).await, ["done", "handled"]);
    }
    assert_eq!(deployment.messages(TOPIC).await.unwrap().len(), 4);
    for (shard, keys) in shards.into_iter().zip([["0", "2"], ["1", "3"]]) {
        assert_eq!(shard.orders().await, keys);
        assert_eq!(shard.effects().await, keys);
        assert_eq!(shard.texts("SELECT 'row' FROM checkback_inbox").await.len(), keys.len());
    }
}
