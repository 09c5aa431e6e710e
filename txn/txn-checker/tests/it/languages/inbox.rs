//! The inbox of each library: copies of a message change the database once.

use mq_client::Message;
use mq_testkit::database::DatabaseKind;

use super::database::ServiceDatabase;
use super::deployment::{CONSUMER_GROUP, Deployment, TOPIC};
use super::in_each_variant;
use super::service::{ServiceProcess, Variant};

in_each_variant!(repeated_delivery_changes_the_database_once);

async fn repeated_delivery_changes_the_database_once(variant: Variant, kind: DatabaseKind) {
    let deployment = Deployment::start(ServiceDatabase::create(kind).await, "").await;
    let _checker = deployment.start_checker();
    let mut service = ServiceProcess::driver(&deployment, variant).await;
    assert_eq!(service.run("commit", "order-1").await, "done");
    let original = deployment.wait_for_message(TOPIC, "order-1").await;
    let copy = Message::new(TOPIC, "order-1").key("order-1").property("UNIQ_KEY", original.unique_id().to_owned());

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
    let effects = deployment.database.texts("SELECT order_key FROM effects ORDER BY order_key").await;
    assert_eq!(effects, ["order-1", "order-2"]);
}
