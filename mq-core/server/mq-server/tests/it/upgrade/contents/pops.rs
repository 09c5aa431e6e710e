//! Popped messages: acknowledged, in flight, in flight with a changed time, waiting as a retry, and unread. An orderly pop
//! has an acknowledged message and one in flight.

use mq_client::Message;
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::header::PopMessage;
use mq_test_support::eventually_blocking;

use super::DELAY;
use crate::popped::{PoppedMessage, popped_messages};
use crate::process::TIMEOUT;
use crate::upgrade::clients::{Clients, block_on, retry, sorted};

const RETRIES: &str = "%RETRY%workers+jobs";
const DELAY_MS: i64 = DELAY.as_secs().cast_signed() * 1000;
/// No check takes so long.
const HOUR_MS: i64 = 3_600_000;

pub(super) fn write(clients: &Clients) {
    for name in ["acknowledged", "in flight", "extended"] {
        clients.send(Message::new("jobs", name));
    }
    let popped = pop(clients, &jobs(DELAY_MS), 3);
    call(clients, &popped[0].ack());
    call(clients, &popped[2].change_invisible_time(DELAY_MS));
    abandon_job(clients, "retried");
    clients.wait_for_bodies(RETRIES, &["retried"]);
    clients.send(Message::new("jobs", "unread"));

    for name in ["acknowledged", "in flight"] {
        clients.send(Message::new("steps", name));
    }
    call(clients, &pop(clients, &steps(DELAY_MS), 2)[0].ack());
    clients.wait_for_offset("machines", "steps", 1);
}

pub(super) fn check(clients: &Clients) {
    clients.wait_for_bodies(RETRIES, &["extended", "in flight", "retried"]);
    let finished = finish(clients, &jobs(HOUR_MS), 4);
    assert_eq!(finished, ["extended, retry 1", "in flight, retry 1", "retried, retry 1", "unread, retry 0"]);
    abandon_job(clients, "sentinel");
    clients.wait_for_bodies(RETRIES, &["extended", "in flight", "retried", "sentinel"]);

    // The broker forgets an orderly pop's count of deliveries after a day, so only the group's offset is checked.
    assert_eq!(clients.committed("machines", "steps"), Some(1));
    assert_eq!(finish(clients, &steps(HOUR_MS), 1), ["in flight, retry 0"]);
    clients.wait_for_offset("machines", "steps", 2);
}

fn jobs(invisible_ms: i64) -> PopMessage {
    PopMessage::new("workers".into(), "jobs".into(), invisible_ms)
}

fn steps(invisible_ms: i64) -> PopMessage {
    PopMessage { order: Some(true), ..PopMessage::new("machines".into(), "steps".into(), invisible_ms) }
}

/// Sends a job, and pops it for a millisecond.
fn abandon_job(clients: &Clients, name: &'static str) {
    clients.send(Message::new("jobs", name));
    // A slow pop for more messages could get the retry, too.
    assert_eq!(pop(clients, &PopMessage { max_msg_nums: 1, ..jobs(1) }, 1).len(), 1);
}

/// Pops and acknowledges at least `count` messages, and describes them.
fn finish(clients: &Clients, header: &PopMessage, count: usize) -> Vec<String> {
    let mut finished = Vec::new();
    for popped in pop(clients, header, count) {
        call(clients, &popped.ack());
        let message = &popped.stored.message;
        finished.push(format!("{}, retry {}", String::from_utf8_lossy(&message.body), message.reconsume_times));
    }
    sorted(finished)
}

/// Pops until it has at least `count` messages. One pop may lack those that the broker still reads from its archive.
fn pop(clients: &Clients, header: &PopMessage, count: usize) -> Vec<PoppedMessage> {
    let mut popped = Vec::new();
    eventually_blocking(format!("{count} messages of {} are popped", header.topic), || {
        let master = clients.master();
        let command = Command::request_with(request::POP_MESSAGE, header);
        // The broker responds with an error to a pop that finds nothing.
        if let Ok(response) = block_on(clients.raw.call_broker(&master.address, command, TIMEOUT)) {
            popped.extend(popped_messages(header, &response));
        }
        popped.len() >= count
    });
    popped
}

fn call(clients: &Clients, command: &Command) {
    let master = clients.master();
    retry("a popped message is settled", || clients.raw.call_broker(&master.address, command.clone(), TIMEOUT));
}
