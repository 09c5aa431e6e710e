//! Timers and delay levels: delivered and waiting ones, a recalled timer, and one that is not due for decades.

use std::time::Duration;

use mq_client::Message;
use mq_test_support::{equal, eventually_blocking};

use super::DELAY;
use crate::upgrade::clients::{Clients, block_on, retry};

const TIMERS: &str = "reminders";
const LEVELS: &str = "letters";
const SHORT_DELAY: Duration = Duration::from_millis(200);
/// 50 years. The broker rolls this timer every two days, so a check finds its roll overdue.
const DISTANT_DELAY: Duration = Duration::from_secs(50 * 365 * 24 * 3600);

pub(super) fn write(clients: &Clients) {
    clients.send(Message::new(TIMERS, "delivered").delay(SHORT_DELAY));
    clients.send(Message::new(LEVELS, "delivered").delay_level(1));
    clients.wait_for_bodies(TIMERS, &["delivered"]);
    clients.wait_for_bodies(LEVELS, &["delivered"]);

    clients.send(Message::new(TIMERS, "waiting").delay(DELAY));
    clients.send(Message::new(LEVELS, "waiting").delay_level(2));
    clients.send(Message::new(TIMERS, "distant").key("distant").delay(DISTANT_DELAY));
    let handle = clients.send(Message::new(TIMERS, "recalled").delay(DELAY)).recall_handle.unwrap();
    block_on(clients.producer.recall(&handle)).unwrap();
}

pub(super) fn check(clients: &Clients) {
    eventually_blocking("only the distant timer waits", || {
        let master = clients.master();
        let due = retry("the waiting messages are listed", || clients.admin.due(&master));
        equal(due.next.into_iter().map(|message| message.keys).collect::<Vec<String>>(), ["distant"])
    });
    clients.send(Message::new(TIMERS, "sentinel").delay(SHORT_DELAY));
    clients.send(Message::new(LEVELS, "sentinel").delay_level(1));
    for topic in [TIMERS, LEVELS] {
        clients.wait_for_bodies(topic, &["delivered", "waiting", "sentinel"]);
    }
}
