//! Tests that open dead letters outlive their files, and closed ones do not.

use mq_protocol::dead_letter::DeadLetterFilter;

use super::*;
use crate::dead_letters::{at, dismiss, resend};
use crate::group::distinct_bodies;
use crate::retention::summary;

const DEAD_LETTERS: &str = "%DLQ%g";

#[tokio::test]
async fn open_dead_letters_take_at_most_five_times_their_size_while_50_files_expire() {
    const COUNT: u64 = 1000;
    /// The files of three days, the open one, and one that is created in advance.
    const RETENTION_FILES: u64 = 6;
    let (env, _broker, mut client) = start().await;
    add_dead_letters(&mut client, 0..COUNT).await;
    let last = client.pull(PullBuilder::new(DEAD_LETTERS, 0, (COUNT - 1).cast_signed())).await.remove(0);
    let limit = RETENTION_FILES * FILE_BYTES + 5 * COUNT * u64::from(last.size);
    assert!(limit < 50 * FILE_BYTES, "a broker that deletes nothing exceeds {limit} bytes");

    for day in 0..53 {
        fill_files(&mut client, 1).await;
        env.clock.advance(DAY);
        while clean(&mut client).await > 0 {}
        let files = env.backend.list("commitlog").unwrap().len() as u64;
        assert!(files * FILE_BYTES <= limit, "day {day}: {files} files exceed {limit} bytes");
    }
    assert_eq!(distinct_bodies(&mut client, DEAD_LETTERS).await, numbers(0..COUNT));
    assert_eq!(summary(&mut client, "g").await.open_dead_letters, COUNT);
}

#[tokio::test]
async fn only_open_dead_letters_outlive_their_files_and_can_be_resent() {
    let (env, broker, mut client) = start().await;
    add_dead_letters(&mut client, 0..6).await;
    outlive_files(&mut client, &env.clock).await;
    assert_eq!(dismiss(&mut client, at([1, 2, 5])).await, 3);
    outlive_files(&mut client, &env.clock).await;
    broker.stop().await.unwrap();

    let (_broker, mut client) = start_on(&env).await;
    let open = ["0", "3", "4"];
    assert_eq!(distinct_bodies(&mut client, DEAD_LETTERS).await, open);
    assert_eq!(summary(&mut client, "g").await.open_dead_letters, 3);
    assert_eq!(resend(&mut client, DeadLetterFilter::default()).await, 3);
    outlive_files(&mut client, &env.clock).await;
    assert!(distinct_bodies(&mut client, DEAD_LETTERS).await.is_empty());
    assert_eq!(distinct_bodies(&mut client, "%RETRY%g").await, open);
}

#[tokio::test]
async fn carried_messages_survive_damage_to_their_list() {
    let (env, broker, mut client) = start().await;
    add_dead_letters(&mut client, 0..6).await;
    outlive_files(&mut client, &env.clock).await;
    // A start rejects damage at the end of the log.
    close_files(&mut client).await;
    broker.stop().await.unwrap();
    env.damage_log(b"\"origin\"");

    let (_broker, mut client) = start_on(&env).await;
    outlive_files(&mut client, &env.clock).await;
    assert_eq!(distinct_bodies(&mut client, DEAD_LETTERS).await, numbers(0..6));
}
