//! Dead letters are dismissed with their group or topic.

use mq_protocol::header::{DeleteSubscriptionGroup, UnsubscribeGroup};

use super::*;
use crate::harness::commit_offset;
use crate::topics_and_groups::delete;

#[tokio::test]
async fn removal_dismisses_the_open_dead_letters_that_it_concerns() {
    let unsubscribe = |group: &str| {
        let header = UnsubscribeGroup { group: group.into(), topic: "T".into() };
        Command::request_with(request::UNSUBSCRIBE_GROUP, &header)
    };
    let delete_group = |group: &str| {
        let header = DeleteSubscriptionGroup { group_name: group.into(), clean_offset: None };
        Command::request_with(request::DELETE_SUBSCRIPTIONGROUP, &header)
    };
    for (what, removal, expected) in [
        ("the group", delete_group("g"), [Resent, Dismissed, Dismissed]),
        ("another group", delete_group("other"), [Resent, Open, Open]),
        ("the subscription", unsubscribe("g"), [Resent, Dismissed, Open]),
        ("another group's subscription", unsubscribe("other"), [Resent, Open, Open]),
    ] {
        let (_env, _broker, mut client) = start().await;
        call_ok(&mut client, group("other", MAX_RETRIES)).await;
        call_ok(&mut client, commit_offset("g", "T", 0, 0)).await;
        add_letters(&mut client, 2).await;
        client.send(letter("u").property(name::RETRY_TOPIC, "U")).await;
        resend(&mut client, at([0])).await;
        call_ok(&mut client, removal).await;
        assert_eq!(states(&mut client).await, expected, "{what}");
    }
}

#[tokio::test]
async fn dead_letters_of_a_deleted_topic_are_neither_open_nor_listed() {
    let (_env, _broker, mut client) = start().await;
    add_letters(&mut client, 1).await;
    client.send(letter("u").property(name::RETRY_TOPIC, "U")).await;
    call_ok(&mut client, delete("U")).await;
    assert_eq!(states(&mut client).await, [Open]);
    assert_eq!(crate::retention::summary(&mut client, "g").await.open_dead_letters, 1);
}

#[tokio::test]
async fn dead_letter_is_open_after_its_topic_was_deleted_with_closed_ones() {
    let (_env, _broker, mut client) = start().await;
    add_letters(&mut client, 2).await;
    dismiss_all(&mut client).await;
    call_ok(&mut client, delete(DEAD_LETTERS)).await;
    add_letters(&mut client, 1).await;
    assert_eq!(states(&mut client).await, [Open]);
}
