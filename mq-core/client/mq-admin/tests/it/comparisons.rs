//! Compares the logs and the queues of scripted replicas.

use mq_admin::Admin;
use mq_client::ClientOptions;
use mq_protocol::body;
use mq_protocol::group::{self, LogChecksum, LogRange};
use mq_protocol::ids::{LogOffset, QueueOffset};
use mq_test_support::ScriptedServer;

/// Starts a replica whose log differs from the others' at these offsets.
async fn replica_damaged_at(offsets: &'static [u64]) -> String {
    let replica = ScriptedServer::start(move |command| {
        let LogRange { from, to } = group::decode(&command.body).expect("a range");
        assert!(to.0 - from.0 <= LogRange::MAX_BYTES);
        let crc32 = offsets.iter().filter(|offset| (from.0..to.0).contains(*offset)).count() as u32;
        Some(command.response(0).with_body(body::to_json(&LogChecksum { crc32 })))
    });
    replica.await.address
}

#[tokio::test]
async fn a_comparison_of_logs_names_the_first_short_range_that_differs() {
    let admin = Admin::new(ClientOptions::new("127.0.0.1:1")).expect("valid");
    let range = LogRange { from: LogOffset(1_000), to: LogOffset(200_000_000) };
    for (damage, first) in [
        (&[][..], None),
        (&[999, 200_000_000], None),
        (&[1_000], Some(1_000)),
        (&[199_999_999], Some(199_999_999)),
        (&[70_000_000, 90_000_000, 150_000_000], Some(70_000_000)),
    ] {
        let replicas = [replica_damaged_at(&[]).await, replica_damaged_at(&[]).await, replica_damaged_at(damage).await];
        let found = admin.compare_logs(&replicas, range).await.expect("all respond");
        assert_eq!(found.is_some(), first.is_some(), "{damage:?}");
        if let Some((found, first)) = found.zip(first) {
            let bytes = found.range.from.0..found.range.to.0;
            assert!(bytes.contains(&first) && bytes.end - bytes.start <= 4096, "{damage:?}: {found:?}");
            assert_eq!(found.checksums.iter().map(|sum| sum.crc32).collect::<Vec<_>>(), [0, 0, 1]);
        }
    }
}

/// Starts a replica whose only queue has this range, or that has no queue.
async fn replica_with_queue(range: Option<(u64, u64)>) -> String {
    let replica = ScriptedServer::start(move |command| {
        let queue = |(start, end)| group::QueueRange {
            topic: "T".into(),
            queue_id: Default::default(),
            start: QueueOffset(start),
            end: QueueOffset(end),
        };
        let page: Vec<_> = range.filter(|_| command.body.is_empty()).map(queue).into_iter().collect();
        Some(command.response(0).with_body(body::to_json(&page)))
    });
    replica.await.address
}

#[tokio::test]
async fn a_comparison_of_queues_names_one_whose_offsets_a_replica_would_use_again() {
    let admin = Admin::new(ClientOptions::new("127.0.0.1:1")).expect("valid");
    for (other, ends) in
        [(Some((0, 5)), None), (Some((5, 9)), None), (Some((0, 1)), Some([7, 1])), (None, Some([7, 0]))]
    {
        let replicas = [replica_with_queue(Some((5, 7))).await, replica_with_queue(other).await];
        let found = admin.compare_queues(&replicas).await.expect("all respond");
        assert_eq!(found.map(|found| found.ends), ends.map(|ends| ends.map(QueueOffset).to_vec()), "{other:?}");
    }
}
