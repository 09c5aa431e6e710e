//! Tests of which commits may lower a consumer offset, and of commits that cross an operator's reset.

use mq_protocol::body::{self, ConsumeType, ConsumerData, HeartbeatData, Subscription};
use mq_protocol::codes::{request, response};
use mq_protocol::command::{Command, Language};

use crate::consumer_control::reset;
use crate::harness::{BrokerEnv, Client, PullBuilder, SendBuilder, commit_offset, pulled, query_offset};
use crate::topics_and_groups::group;

/// Makes a pull of group `g` that carries its subscription, as a lite pull consumer's does.
pub(crate) fn pull(from: i64) -> Command {
    let mut pull = PullBuilder::new("T", 0, from);
    pull.0.consumer_group = "g".into();
    pull.command()
}

async fn join(client: &mut Client, id: &str, consume_type: ConsumeType) {
    let subscription_data_set = vec![Subscription::tags("T", "*", 1)];
    let consumer = ConsumerData { group_name: "g".into(), consume_type, subscription_data_set, ..Default::default() };
    let data = HeartbeatData { client_id: id.into(), consumer_data_set: vec![consumer], ..Default::default() };
    client.call(Command::request(request::HEART_BEAT).with_body(body::to_json(&data))).await;
}

/// Plays comma-separated steps on a queue of ten messages, and returns the group's offset. Each step begins with its
/// connection, `a` or `b`. `persist` is a one-way commit. `commit` and `rejected` wait for the response.
async fn play(script: &str) -> Result<u64, i32> {
    let env = BrokerEnv::new();
    let mut broker = env.start().await;
    let mut clients = [broker.connect().await, broker.connect().await];
    clients[0].call(group("g", 16)).await;
    for _ in 0..10 {
        clients[0].send(SendBuilder::to("T")).await;
    }
    for step in script.split(", ") {
        if step == "restart" {
            broker.stop().await.unwrap();
            broker = env.start().await;
            clients = [broker.connect().await, broker.connect().await];
            continue;
        }
        let words: Vec<&str> = step.split(' ').collect();
        let client = &mut clients[usize::from(words[0] == "b")];
        let number = words.get(2).map_or(0, |number| number.parse().unwrap());
        let commit = commit_offset("g", "T", 0, number);
        let (request, code) = match words[1] {
            "pull" => (pull(number), if number < 10 { response::SUCCESS } else { response::PULL_NOT_FOUND }),
            "redirected" => (pull(number), response::PULL_OFFSET_MOVED),
            "commit" => (commit, response::SUCCESS),
            "rejected" => (commit, response::ILLEGAL_OPERATION),
            "reset" => (reset(0, 0, number), response::SUCCESS),
            other => {
                match other {
                    "query" => _ = client.call(query_offset("g", "T", 0, None)).await,
                    "persist" => _ = client.post(commit.oneway()).await,
                    "subscribes" => join(client, words[0], ConsumeType::ConsumeActively).await,
                    "pushes" => join(client, words[0], ConsumeType::ConsumePassively).await,
                    "is-go" => client.language = Language::GO,
                    _ => panic!("unknown step {step}"),
                }
                // The response proves that the broker has handled a one-way request before it.
                (query_offset("g", "T", 0, Some(false)), -1)
            }
        };
        let response = client.call(request).await;
        assert!(code == -1 || response.code == code, "{script}: {step}: {response:?}");
    }
    let offset = clients[0].offset("g", "T", 0, Some(false)).await;
    broker.stop().await.unwrap();
    offset
}

#[tokio::test]
async fn only_the_owner_of_a_queue_lowers_its_offset() {
    for (script, expected) in [
        // Lite pull with assign, which may not have sent a heartbeat yet, and with subscribe.
        ("a query, a pull 0, a persist 10, a pull 2, a persist 5, restart", 5),
        ("a subscribes, a query, a pull 0, a persist 10, a pull 2, a persist 5", 5),
        ("a pull 0, a persist 10, b pull 2, b persist 5", 5),
        ("a pull 0, a persist 10, b query, b pull 10, b persist 5", 5),
        ("a subscribes, a pull 0, a commit 10, a commit 5", 5),
        // A former owner, until it gets the queue back.
        ("a query, a pull 0, a persist 3, b query, b pull 3, b persist 9, a pull 4, a persist 4, a rejected 4", 9),
        ("a pull 0, b query, b pull 0, b persist 9, a query, a pull 9, a persist 4", 4),
        ("a subscribes, a pull 0, a persist 9, b pull 3, b persist 3", 9),
        // Clients that cannot have meant it.
        ("a pushes, a query, a pull 0, a persist 9, a persist 7, a rejected 7", 9),
        ("a pull 0, a persist 3, b query, a persist 9, b persist 3", 9),
        ("a pull 0, a persist 9, restart, a pull 9, a persist 3", 9),
        ("a pull 0, a persist 9, b is-go, b rejected 3", 9),
    ] {
        assert_eq!(play(script).await, Ok(expected), "{script}");
    }
}

#[tokio::test]
async fn no_stale_commit_undoes_a_reset() {
    for (script, expected) in [
        // The response with the reset is lost, so the consumer repeats its pull.
        ("a pull 0, a persist 9, b reset 2, a redirected 9, a redirected 9, a persist 9, a rejected 9", 2),
        ("a pull 0, a persist 9, b reset 2, a redirected 9, restart, a persist 9, a redirected 9, a persist 9", 2),
        // A lite pull consumer repeats its old commit until it has polled a message.
        ("a query, a pull 0, a persist 3, b reset 10, a redirected 4, a pull 10, a persist 3, a rejected 4", 10),
        ("a pull 0, a persist 8, b query, b pull 8, a reset 2, b redirected 9, b pull 2, a rejected 9", 2),
        // A consumer that is stuck at the newest message pulls at the new offset already.
        ("a pull 0, a persist 9, a pull 10, b reset 10, a redirected 10, a pull 10", 10),
        // Commits count again once the consumer has arrived, or has chosen another offset.
        ("a pull 0, a persist 9, b reset 2, a redirected 9, a pull 2, a commit 4, restart, a pull 4", 4),
        ("a pull 0, a persist 3, b reset 10, a redirected 4, a pull 1, a persist 2", 2),
    ] {
        assert_eq!(play(script).await, Ok(expected), "{script}");
    }
}

#[tokio::test]
async fn a_commit_does_not_undo_a_reset_that_the_broker_leaves_to_the_consumers() {
    let broker = BrokerEnv::new().start_with(|config| config.live.server_side_reset = false).await;
    let mut consumer = broker.connect().await;
    consumer.send(SendBuilder::to("T")).await;
    join(&mut consumer, "a", ConsumeType::ConsumePassively).await;
    consumer.call(commit_offset("g", "T", 0, 1)).await;
    assert_eq!(broker.connect().await.call(reset(0, 0, 0)).await.code, response::SUCCESS);
    consumer.post(commit_offset("g", "T", 0, 1).oneway()).await;
    assert_eq!(consumer.offset("g", "T", 0, None).await, Ok(0));
    assert_eq!(pulled(&consumer.call(pull(0)).await).0, response::SUCCESS);
}
