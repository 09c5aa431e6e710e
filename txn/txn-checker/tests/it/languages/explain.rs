//! What `mq explain` says about the messages of a killed service, with the broker's default timings.

use mq_test_support::{eventually, matching};
use mq_testkit::database::DatabaseKind;
use mq_testkit::process::mq_binary;
use mq_testkit::service::Variant;
use tokio::process::Command;

use super::database::ServiceDatabase;
use super::deployment::{Deployment, TOPIC};
use super::test_rows;

test_rows!(explain_shows_check_and_verdict_after_the_service_died:
    spring(SPRING_JDBC, Postgres),
    go(GO_SQL, Postgres),
    python(PYTHON_PSYCOPG, Postgres),
);

async fn explain_shows_check_and_verdict_after_the_service_died(variant: Variant, kind: DatabaseKind) {
    let deployment = Deployment::start(ServiceDatabase::create(kind).await, "").await;
    let _checker = deployment.start_checker();
    let mut service = deployment.driver(variant).await;
    assert_eq!(service.run("stop-after-commit", "order-1").await, "stopped");
    assert_eq!(service.run("stop-before-commit", "order-2").await, "stopped");
    service.kill();

    deployment.wait_for_message(TOPIC, "order-1").await;
    for (key, verdict) in [("order-1", "committed"), ("order-2", "nothing is published")] {
        eventually(format!("{key} is explained"), async || {
            matching(explanation(&deployment, key).await, |text| {
                text.contains("whose checker gives the verdict") && text.contains(verdict)
            })
        })
        .await;
    }
}

async fn explanation(deployment: &Deployment, key: &str) -> String {
    let mut mq = Command::new(mq_binary().unwrap());
    mq.args(["explain", "--key", key, "--topic", TOPIC, "--namesrv", &deployment.name_server]);
    mq.env("COLUMNS", "1000"); // Sentences stay on one line.
    String::from_utf8_lossy(&mq.output().await.unwrap().stdout).into_owned()
}
