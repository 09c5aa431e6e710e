//! Tests of the copies of needed messages: readers cannot tell them from the originals, and they go when they are finished.

use mq_protocol::codes::response;
use mq_protocol::record_view::IndexKeyHasher;
use mq_protocol::topic::CONTROL;

use super::*;
use crate::group::distinct_bodies;
use crate::tier::read::{assert_hidden, local_outcomes, outcomes, prepare};
use crate::topics_and_groups::delete;
use crate::users::{command, view};

const ADDRESS: &str = "a customer's address";

/// Counts how often the files of the log contain [`ADDRESS`].
fn copies_on_disk(env: &BrokerEnv) -> usize {
    let mut copies = 0;
    for entry in env.backend.list("commitlog").unwrap() {
        // The next file may be in the making.
        let Ok(file) = env.backend.open(&format!("commitlog/{}", entry.name)) else { continue };
        let mut bytes = vec![0; file.bytes().unwrap() as usize];
        file.read_at(0, &mut bytes).unwrap();
        copies += bytes.windows(ADDRESS.len()).filter(|window| *window == ADDRESS.as_bytes()).count();
    }
    copies
}

#[tokio::test]
async fn every_read_finds_carried_messages_like_their_originals() {
    let (env, broker, mut client) = start().await;
    let places = prepare(&env, &mut client).await;
    subscribe(&mut client, "stopped", "T").await;
    let pull = PullBuilder::new("T", 0, 0).command();
    let records = call_ok(&mut client, pull.clone()).await.body;
    // The second round copies the copies.
    for _ in 0..2 {
        outlive_files(&mut client, &env.clock).await;
    }
    broker.stop().await.unwrap();

    let (_broker, mut client) = start_on(&env).await;
    assert_eq!(call_ok(&mut client, pull).await.body, records);
    assert_eq!(outcomes(&mut client, &places).await, local_outcomes().await);
}

#[tokio::test]
async fn one_copy_serves_all_groups_and_goes_with_its_file_once_they_have_finished_it() {
    let (env, _broker, mut client) = start().await;
    client.send(SendBuilder::to("T").body(ADDRESS)).await;
    let names = ["first", "second"];
    for name in names {
        subscribe(&mut client, name, "T").await;
    }
    for name in names {
        outlive_files(&mut client, &env.clock).await;
        assert_eq!(copies_on_disk(&env), 1, "before {name} reads");
        assert_eq!(pull_all(&mut client, name, "T").await, [ADDRESS]);
        call_ok(&mut client, commit_offset(name, "T", 0, 1)).await;
    }
    outlive_files(&mut client, &env.clock).await;
    assert_eq!(copies_on_disk(&env), 0);
    assert!(distinct_bodies(&mut client, "T").await.is_empty());
}

#[tokio::test]
async fn topic_that_is_created_again_shows_no_carried_message_of_the_deleted_one() {
    let (env, broker, mut client) = start().await;
    let places = prepare(&env, &mut client).await;
    subscribe(&mut client, "stopped", "T").await;
    outlive_files(&mut client, &env.clock).await;
    call_ok(&mut client, delete("T")).await;
    client.send(SendBuilder::to("T").body("new")).await;
    // This offset lies before the deleted messages.
    subscribe(&mut client, "stopped", "T").await;
    assert_hidden(&mut client, &places).await;
    broker.stop().await.unwrap();

    let (_broker, mut client) = start_on(&env).await;
    assert_hidden(&mut client, &places).await;
    outlive_files(&mut client, &env.clock).await;
    assert_hidden(&mut client, &places).await;
    assert_eq!(distinct_bodies(&mut client, "T").await, ["new"]);
}

#[tokio::test]
async fn client_cannot_read_a_pack() {
    let (env, _broker, mut client) = start().await;
    client.send(SendBuilder::to("T").property("KEYS", "key").body(ADDRESS)).await;
    subscribe(&mut client, "g", "T").await;
    let end = close_files(&mut client).await;
    let before = status(&mut client).await.committed_end;
    env.clock.advance(RETENTION);
    delete_files_below(&mut client, end).await;
    let after = status(&mut client).await.committed_end;
    assert!(before < after, "the pack is appended");

    let key = format!("{:x}", IndexKeyHasher::new("T").with_key("key"));
    let until = i64::MAX.to_string();
    let by_key =
        [("topic", CONTROL), ("key", &*key), ("maxNum", "32"), ("beginTimestamp", "0"), ("endTimestamp", &*until)];
    let mut reads = vec![command(request::QUERY_MESSAGE, &by_key)];
    reads.extend((0..16).map(|queue| PullBuilder::new(CONTROL, queue, 0).command()));
    reads.extend((before.0..after.0).map(|at| view(LogOffset(at))));
    for read in reads {
        assert_ne!(client.call(read.clone()).await.code, response::SUCCESS, "{read:?}");
    }
}
