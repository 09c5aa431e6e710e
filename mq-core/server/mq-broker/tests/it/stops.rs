//! Tests of a broker's end: an orderly stop, and a failed disk.

use std::sync::Arc;

use mq_broker::RunError;
use mq_protocol::codes::response;
use mq_store::backend::CrashBackend;

use crate::harness::{BrokerEnv, ENDLESS_HOLD, PullBuilder, SendBuilder, pulled};

#[tokio::test]
async fn graceful_stop_responds_to_received_requests_and_closes_every_connection() {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let mut client = broker.connect().await;
    let mut idle = broker.connect().await;
    let mut opaques = Vec::new();
    for n in 0..50 {
        opaques.push(client.post(SendBuilder::to("T").body(n.to_string()).command()).await);
    }
    for opaque in opaques {
        assert_eq!(client.response(opaque).await.code, response::SUCCESS);
    }
    client.post(PullBuilder::new("T", 0, 50).waiting(ENDLESS_HOLD).command()).await;
    broker.stop().await.unwrap();
    assert!(client.read().await.is_none());
    assert!(idle.read().await.is_none());
    let broker = env.start().await;
    let mut client = broker.connect().await;
    assert_eq!(pulled(&client.call(PullBuilder::new("T", 0, 0).command()).await).3, 50);
}

#[tokio::test]
async fn after_a_failed_sync_nothing_is_acknowledged_and_the_run_ends_with_the_reason() {
    let disk = CrashBackend::new();
    let broker = BrokerEnv::on(Arc::new(disk.clone())).start().await;
    let mut client = broker.connect().await;
    // The message is large, because the store writes zeros after small ones, and their sync would fail instead.
    client.send(SendBuilder::to("T").body(vec![7; 100 << 10])).await;
    disk.fail_next_sync("commitlog/00000000000000000000");
    client.post(SendBuilder::to("T").body("lost").command()).await;
    while let Some(response) = client.read().await {
        assert_ne!(response.code, response::SUCCESS);
    }
    let error = broker.ended().await.expect_err("a failed store is an error");
    assert!(matches!(error, RunError::Store(_)), "{error}");
}

#[tokio::test]
async fn a_full_disk_is_an_error_with_its_limit_and_writes_resume_when_there_is_room() {
    let disk = CrashBackend::new();
    let broker =
        BrokerEnv::on(Arc::new(disk.clone())).start_with(|config| config.commit_log_segment_bytes = 1 << 20).await;
    let mut client = broker.connect().await;
    client.send(SendBuilder::to("T")).await;
    disk.set_capacity(1 << 20);
    let mut stored = 1;
    let full = loop {
        let response = client.call(SendBuilder::to("T").body(vec![7; 100 << 10]).command()).await;
        if response.code != response::SUCCESS {
            break response;
        }
        stored += 1;
        assert!(stored < 40, "the disk has room for no more than that");
    };
    let remark = full.remark.unwrap();
    assert_eq!(full.code, response::SERVICE_NOT_AVAILABLE, "{remark}");
    assert!(remark.contains("full") && remark.contains("1048576"), "{remark}");
    let (code, .., max, _) = pulled(&client.call(PullBuilder::new("T", 0, 0).command()).await);
    assert_eq!((code, max), (response::SUCCESS, stored), "reads go on");
    disk.set_capacity(u64::MAX);
    assert_eq!(client.send(SendBuilder::to("T")).await.queue_offset.0, stored);
}
