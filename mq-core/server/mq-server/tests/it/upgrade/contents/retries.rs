//! A push consumer's messages: handled, unread, waiting for a retry, and two dead letters, one of which was resent.

use std::future::ready;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use mq_admin::DeadLetterState;
use mq_client::{ConsumeAction, ConsumeFrom, Filter, Message, MessageHandler, PushConsumer, ReceivedMessage, property};
use mq_test_support::{equal, eventually_blocking};

use crate::upgrade::clients::{Clients, block_on, body, retry, sorted};

const GROUP: &str = "packers";
const TOPIC: &str = "parcels";
const RETRIES: &str = "%RETRY%packers";
const DEAD_LETTERS: &str = "%DLQ%packers";
const ERROR: &str = "the parcel has no address";

pub(super) fn write(clients: &Clients) {
    for name in ["handled", "late", "poison", "resent"] {
        clients.send(Message::new(TOPIC, name).key(name));
    }
    let packers = start_packers(clients, |batch: Vec<ReceivedMessage>| ready(first_response(&batch[0])));
    clients.wait_for_bodies(DEAD_LETTERS, &["poison", "resent"]);
    clients.wait_for_offset(GROUP, TOPIC, 4);
    clients.wait_for_offset(GROUP, RETRIES, 2);
    block_on(packers.shut_down());

    retry("a dead letter is resent", || clients.admin.resend(GROUP, "resent"));
    clients.wait_for_bodies(RETRIES, &["poison", "resent", "resent"]);
    clients.send(Message::new(TOPIC, "unread"));
}

fn first_response(parcel: &ReceivedMessage) -> ConsumeAction {
    match (body(parcel).as_str(), parcel.reconsume_times) {
        ("handled", _) => ConsumeAction::Ack,
        ("late", _) => ConsumeAction::RetryAfterLevel(2),
        (_, 0) => ConsumeAction::RetryAfterLevel(1),
        _ => ConsumeAction::Failed(ERROR.to_owned()),
    }
}

pub(super) fn check(clients: &Clients) {
    check_dead_letters(clients);
    clients.wait_for_bodies(RETRIES, &["late", "poison", "resent", "resent"]);
    let deliveries = Arc::new(Mutex::new(Vec::<String>::new()));
    let recorded = deliveries.clone();
    let packers = start_packers(clients, move |batch: Vec<ReceivedMessage>| {
        recorded.lock().unwrap().push(format!("{}, retry {}", body(&batch[0]), batch[0].reconsume_times));
        ready(ConsumeAction::Ack)
    });
    clients.wait_for_offset(GROUP, TOPIC, 5);
    clients.wait_for_offset(GROUP, RETRIES, 4);
    block_on(packers.shut_down());
    let deliveries = sorted(deliveries.lock().unwrap().clone());
    assert_eq!(deliveries, ["late, retry 1", "resent, retry 0", "unread, retry 0"]);
    assert_eq!(clients.read(RETRIES).len(), 4);
}

fn check_dead_letters(clients: &Clients) {
    clients.wait_for_bodies(DEAD_LETTERS, &["poison", "resent"]);
    for dead_letter in &clients.read(DEAD_LETTERS) {
        assert_eq!(dead_letter.original_topic(), Some(TOPIC));
        assert_eq!(dead_letter.property(property::HANDLER_ERROR), Some(ERROR));
        let expected = if body(dead_letter) == "resent" { DeadLetterState::Resent } else { DeadLetterState::Open };
        eventually_blocking(format!("the state of {}", body(dead_letter)), || {
            equal(retry("a state is read", || clients.admin.dead_letter_state(GROUP, dead_letter)), Some(expected))
        });
    }
}

/// A group without offsets would begin at the first message, and so repeat its work.
fn start_packers(clients: &Clients, handler: impl MessageHandler) -> PushConsumer {
    let builder = PushConsumer::builder("").client(clients.admin.client().clone()).group(GROUP);
    let builder = builder.subscribe(TOPIC, Filter::all()).consume_from(ConsumeFrom::First).options(|options| {
        options.batch = 1;
        options.max_reconsume_times = Some(1);
        options.commit_interval = Duration::from_millis(100);
        options.rebalance_interval = Duration::from_secs(1);
    });
    block_on(builder.concurrent(handler).start()).unwrap()
}
