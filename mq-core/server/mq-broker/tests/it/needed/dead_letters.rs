//! Tests that open dead letters outlive their files, and closed ones do not.

use mq_protocol::dead_letter::{DeadLetterFilter, DeadLetterId, DeadLetterResendRequest, DeadLetterSelection};
use mq_protocol::ids::{QueueId, QueueOffset};

use super::*;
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
    let select = |ids| {
        let filter = DeadLetterFilter { ids, ..DeadLetterFilter::default() };
        DeadLetterSelection { group: "g".to_owned(), filter, cursor: None }
    };
    let (env, broker, mut client) = start().await;
    add_dead_letters(&mut client, 0..6).await;
    outlive_files(&mut client, &env.clock).await;
    let closed = [1, 2, 5].map(|offset| DeadLetterId { queue: QueueId(0), offset: QueueOffset(offset) });
    let dismissal = to_json(&select(Some(closed.to_vec())));
    call_ok(&mut client, Command::request(request::DISMISS_DEAD_LETTERS).with_body(dismissal)).await;
    outlive_files(&mut client, &env.clock).await;
    broker.stop().await.unwrap();

    let (_broker, mut client) = start_on(&env).await;
    let open = ["0", "3", "4"];
    assert_eq!(distinct_bodies(&mut client, DEAD_LETTERS).await, open);
    assert_eq!(summary(&mut client, "g").await.open_dead_letters, 3);
    let resend = to_json(&DeadLetterResendRequest { selection: select(None), body: None });
    call_ok(&mut client, Command::request(request::RESEND_DEAD_LETTERS).with_body(resend)).await;
    outlive_files(&mut client, &env.clock).await;
    assert!(distinct_bodies(&mut client, DEAD_LETTERS).await.is_empty());
    assert_eq!(distinct_bodies(&mut client, "%RETRY%g").await, open);
}
