//! An operator finds dead letters, and resends or dismisses them.

use std::time::Duration;

use mq_protocol::body::AuditLine;
use mq_protocol::codes::response;
use mq_protocol::compression::deflate_zlib;
use mq_protocol::dead_letter::{DeadLetterErrorSummary, ReplacementBody};
use mq_protocol::ids::UnixMillis;
use mq_protocol::sys_flag;

use super::*;
use crate::harness::START;
use crate::retention::metric;

/// More than one request reads.
const MANY: u64 = 2100;

async fn summary(client: &mut Client) -> DeadLetterErrorSummary {
    let request = Command::request(request::SUMMARIZE_DEAD_LETTERS).with_body(to_json(&selection(&all_open(), None)));
    from_json("summary", &call_ok(client, request).await.body).unwrap()
}

#[tokio::test]
async fn count_falls_although_earlier_dead_letters_stay_open() {
    let (_env, broker, mut client) = start().await;
    add_letters(&mut client, 5).await;
    assert_eq!(resend(&mut client, at([1, 4])).await, 2);
    assert_eq!(dismiss(&mut client, at([1, 2])).await, 1);
    assert_eq!(states(&mut client).await, [Open, Resent, Dismissed, Open, Resent]);
    assert_eq!(metric(&broker, "checkback_open_dead_letters"), 2);
}

#[tokio::test]
async fn errors_that_differ_in_numbers_are_counted_and_resent_together() {
    let (_env, _broker, mut client) = start().await;
    for (id, error) in [("a", "order 7 is unknown"), ("b", "timeout"), ("c", "order 812 is unknown"), ("d", "")] {
        client.send(letter(id).property(name::HANDLER_ERROR, error)).await;
    }
    let preview = summary(&mut client).await;
    let counts: Vec<_> = preview.errors.iter().map(|group| (group.pattern.as_str(), group.count)).collect();
    assert_eq!(counts, [("", 1), ("order # is unknown", 2), ("timeout", 1)]);

    client.send(letter("after the preview").property(name::HANDLER_ERROR, "order 9 is unknown")).await;
    let filter = DeadLetterFilter { error: Some("order # is unknown".to_owned()), ..all_open() };
    assert_eq!(change_all(&mut client, resend_request, &filter, Some(preview.start)).await, (2, 2));
    assert_eq!(retried_bodies(&mut client).await, ["a", "c"]);
}

#[tokio::test]
async fn filter_selects_by_key_topic_error_and_time() {
    let (env, _broker, mut client) = start().await;
    let second = Duration::from_secs(1);
    for send in [
        letter("a").property(name::KEYS, "order-1 user-7"),
        letter("b").property(name::KEYS, "order-10").property(name::HANDLER_ERROR, "no row 17"),
        letter("c").property(name::KEYS, "order-1").property(name::RETRY_TOPIC, "U"),
    ] {
        client.send(send).await;
        env.clock.advance(second);
    }
    let text = |text: &str| Some(text.to_owned());
    for (filter, expected) in [
        (all_open(), "abc"),
        (DeadLetterFilter { key: text("order-1"), ..all_open() }, "ac"),
        (DeadLetterFilter { key: text("b"), ..all_open() }, "b"),
        (DeadLetterFilter { key: text("order-1"), topic: text("T"), ..all_open() }, "a"),
        (DeadLetterFilter { error: text("no row 4"), ..all_open() }, "b"),
        (DeadLetterFilter { error: text(""), ..all_open() }, "ac"),
        (DeadLetterFilter { from: Some(START.plus(second)), ..all_open() }, "bc"),
        (DeadLetterFilter { to: Some(START.plus(second)), ..all_open() }, "ab"),
        (at([2, 0, 99]), "ac"),
        (at([]), ""),
    ] {
        let rows = list(&mut client, filter.clone(), 1).await;
        assert_eq!(rows.iter().map(|row| row.unique_key.as_str()).collect::<String>(), expected, "{filter:?}");
    }
}

#[tokio::test]
async fn copy_keeps_its_identity_and_gets_all_attempts_again() {
    let (_env, _broker, mut client) = start().await;
    let mut send = letter("a").property(name::HANDLER_ERROR, "timeout").property("own", "value");
    send.header.born_timestamp = UnixMillis(42);
    client.send(send).await;
    resend(&mut client, all_open()).await;
    let copy = client.pull(PullBuilder::new(RETRIES, 0, 0)).await.remove(0).message;
    assert_eq!((copy.born_timestamp, copy.reconsume_times), (UnixMillis(42), 0));
    let properties = [name::UNIQ_KEY, name::RETRY_TOPIC, "own", name::HANDLER_ERROR].map(|name| copy.property(name));
    assert_eq!(properties, [Some("a"), Some("T"), Some("value"), None]);
}

#[tokio::test]
async fn resend_of_many_copies_each_message_once_and_leaves_new_failures_open() {
    let (_env, _broker, mut client) = start().await;
    add_letters(&mut client, MANY).await;
    client.send(letter("m0")).await;
    let first = change(&mut client, resend_request(selection(&all_open(), None))).await;
    assert!(!first.rest.is_done());
    client.send(letter("m1")).await;
    let (changed, copies) = change_all(&mut client, resend_request, &all_open(), Some(first.rest)).await;
    assert_eq!((first.changed + changed, first.copies + copies), (MANY + 1, MANY));
    assert_eq!(client.max_offset(RETRIES, 0).await, MANY);
    let open = list(&mut client, all_open(), 10).await;
    assert_eq!(open.iter().map(|row| row.id.offset.0).collect::<Vec<_>>(), [MANY + 1]);
}

#[tokio::test]
async fn closed_dead_letter_is_only_resent_by_its_id_and_state() {
    let (_env, _broker, mut client) = start().await;
    for id in ["charge", "refund"] {
        client.send(letter(id).property(name::KEYS, "order-1")).await;
    }
    dismiss(&mut client, at([0])).await;
    let by_key = DeadLetterFilter { key: Some("order-1".to_owned()), ..all_open() };
    assert_eq!(resend(&mut client, by_key.clone()).await, 1);
    assert_eq!(resend(&mut client, at([0, 1])).await, 0);
    let closed_by_key = DeadLetterFilter { states: vec![Dismissed], ..by_key };
    let rejection = client.call(resend_request(selection(&closed_by_key, None))).await;
    assert_eq!(rejection.code, response::INVALID_PARAMETER);
    assert_eq!(retried_bodies(&mut client).await, ["refund"]);

    assert_eq!(resend(&mut client, DeadLetterFilter { states: vec![Dismissed], ..at([0]) }).await, 1);
    assert_eq!(states(&mut client).await, [Resent, Resent]);
}

#[tokio::test]
async fn two_operators_at_once_send_each_dead_letter_once() {
    let (_env, broker, mut client) = start().await;
    add_letters(&mut client, 300).await;
    let mut other = broker.connect().await;
    let (first, second) = tokio::join!(resend(&mut client, all_open()), resend(&mut other, all_open()));
    assert_eq!((first + second, client.max_offset(RETRIES, 0).await), (300, 300));
}

#[tokio::test]
async fn corrected_body_reaches_only_the_group_and_is_audited() {
    let (_env, _broker, mut client) = start().await;
    let mut compressed = letter("a").body(deflate_zlib(b"wrong"));
    compressed.header.sys_flag = sys_flag::COMPRESSED;
    client.send(compressed).await;
    client.send(letter("b")).await;
    let corrected = |filter: DeadLetterFilter| {
        let body = Some(ReplacementBody(vec![0, 255, 10]));
        let resend = DeadLetterResendRequest { selection: selection(&filter, None), body };
        Command::request(request::RESEND_DEAD_LETTERS).with_body(to_json(&resend))
    };
    for filter in [all_open(), at([0, 1])] {
        assert_eq!(client.call(corrected(filter)).await.code, response::INVALID_PARAMETER);
    }
    assert_eq!(change(&mut client, corrected(at([0]))).await.copies, 1);
    let copy = client.pull(PullBuilder::new(RETRIES, 0, 0)).await.remove(0).message;
    assert_eq!((copy.body.to_vec(), copy.sys_flag & sys_flag::COMPRESSED), (vec![0, 255, 10], 0));
    assert_eq!(client.max_offset("T", 0).await, 0);

    let audit = call_ok(&mut client, Command::request(request::LIST_AUDIT)).await;
    let lines: Vec<AuditLine> = from_json("audit", &audit.body).unwrap();
    let checksum = format!("{:08x}", crc32fast::hash(&copy.body));
    assert!(lines.iter().filter_map(|line| line.change.as_ref()).any(|change| change.contains(&checksum)));
}

#[tokio::test]
async fn dead_letter_of_an_unknown_topic_stays_open_and_does_not_stop_the_others() {
    let (_env, _broker, mut client) = start().await;
    client.send(letter("a").property(name::RETRY_TOPIC, "unknown")).await;
    client.send(letter("b")).await;
    let outcome = change(&mut client, resend_request(selection(&all_open(), None))).await;
    assert_eq!((outcome.changed, outcome.failed, outcome.failure.is_some()), (1, 1, true));
    assert_eq!(states(&mut client).await, [Open, Resent]);
}
