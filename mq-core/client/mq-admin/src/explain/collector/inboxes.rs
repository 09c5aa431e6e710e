//! Collects what a group's inbox has of its messages: from a connected member, or else from the relays.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures_util::{FutureExt, future::join_all};
use mq_client::ReceivedMessage;
use mq_protocol::body::{ConsumerConnections, InboxStatus};
use tokio::sync::{Mutex, Semaphore};

use super::search::FactCollector;

/// The time for all searches of inboxes by relays. A database that hangs takes seconds for each message and group.
const MAX_INBOX_SEARCH_TIME: Duration = Duration::from_secs(10);
/// The questions to members at a time, for all groups together. Each takes a connection to a service's database.
const MAX_MEMBER_QUESTIONS: usize = 16;
/// The searches by relays at a time. A relay has few connections to its databases, and rejects more than 16 queries of all operators.
const MAX_RELAY_SEARCHES: u32 = 4;

/// Limits the questions of one explanation about inboxes.
pub(super) struct InboxLimits {
    members: Semaphore,
    relays: Semaphore,
    /// How long the relays have searched. A search counts with its share of the time, because several run at once.
    search_time: Mutex<Duration>,
}

impl Default for InboxLimits {
    fn default() -> Self {
        Self {
            members: Semaphore::new(MAX_MEMBER_QUESTIONS),
            relays: Semaphore::new(MAX_RELAY_SEARCHES as usize),
            search_time: Mutex::default(),
        }
    }
}

/// Who has reported no inbox of a group.
#[derive(Default)]
struct WithoutInbox {
    /// The names of the brokers through which members were asked.
    brokers: Mutex<BTreeSet<String>>,
    relays: AtomicBool,
}

pub(super) struct InboxFacts {
    /// `None`: nobody reports an inbox. The error says why the relays could not search it.
    pub(super) status: Result<Option<InboxStatus>, String>,
    pub(super) is_relayed: bool,
}

impl FactCollector<'_> {
    /// Asks about each of these messages of one topic. Members or relays that report no inbox are not asked again.
    pub(super) async fn inboxes(
        &self,
        group: &str,
        members: &[ConsumerConnections],
        messages: &[&ReceivedMessage],
    ) -> Vec<InboxFacts> {
        let Some((first, others)) = messages.split_first() else { return Vec::new() };
        let without = WithoutInbox::default();
        // The first message is asked about alone, so that a group without an inbox takes one question.
        let mut all = vec![Box::pin(self.inbox(group, members, first, &without)).await];
        let mut calls = Vec::new();
        for message in others {
            calls.push(self.inbox(group, members, message, &without).boxed());
        }
        all.extend(join_all(calls).boxed().await);
        all
    }

    async fn inbox(
        &self,
        group: &str,
        members: &[ConsumerConnections],
        message: &ReceivedMessage,
        without: &WithoutInbox,
    ) -> InboxFacts {
        if let Some(status) = self.member_inbox(group, members, message, without).await {
            return InboxFacts { status: Ok(Some(status)), is_relayed: false };
        }
        if without.relays.load(Ordering::Relaxed) {
            return InboxFacts { status: Ok(None), is_relayed: true };
        }
        let status = Box::pin(self.relayed_inbox(group, message)).await;
        without.relays.fetch_or(status == Ok(None), Ordering::Relaxed);
        InboxFacts { status, is_relayed: true }
    }

    async fn member_inbox(
        &self,
        group: &str,
        members: &[ConsumerConnections],
        message: &ReceivedMessage,
        without: &WithoutInbox,
    ) -> Option<InboxStatus> {
        let master = self.master_of(message)?;
        let _permit = self.inbox_limits.members.acquire().await;
        if without.brokers.lock().await.contains(&master.name) {
            return None;
        }
        let status = self.admin.group_inbox(master, group, members, message).await;
        if status.is_none() {
            without.brokers.lock().await.insert(master.name.clone());
        }
        status
    }

    async fn relayed_inbox(&self, group: &str, message: &ReceivedMessage) -> Result<Option<InboxStatus>, String> {
        let limits = &self.inbox_limits;
        let _permit = limits.relays.acquire().await;
        if *limits.search_time.lock().await > MAX_INBOX_SEARCH_TIME {
            return Err("the relays have been too slow for further searches".to_owned());
        }
        let start = Instant::now();
        let status = self.admin.relayed_inbox(&self.relays, group, message).await;
        let share = start.elapsed() / MAX_RELAY_SEARCHES;
        *limits.search_time.lock().await += share;
        status
    }
}
