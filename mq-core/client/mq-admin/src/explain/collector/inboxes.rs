//! Collects what a group's inbox has of its messages: from a connected member, or else from the relays.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use mq_client::ReceivedMessage;
use mq_protocol::body::{ConsumerConnections, InboxStatus};

use super::search::FactCollector;

/// The time for all searches of inboxes by relays. A database that hangs takes seconds for each message and group.
const MAX_INBOX_SEARCH_TIME: Duration = Duration::from_secs(10);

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
        let mut brokers_without_inbox: BTreeSet<String> = BTreeSet::new();
        let mut relays_have_inbox = true;
        let mut all = Vec::new();
        for message in messages {
            if let Some(master) = self.master_of(message)
                && !brokers_without_inbox.contains(&master.name)
            {
                let status = self.admin.group_inbox(master, group, members, message).await;
                if status.is_some() {
                    all.push(InboxFacts { status: Ok(status), is_relayed: false });
                    continue;
                }
                brokers_without_inbox.insert(master.name.clone());
            }
            let status = if relays_have_inbox { Box::pin(self.relayed_inbox(group, message)).await } else { Ok(None) };
            relays_have_inbox = status != Ok(None);
            all.push(InboxFacts { status, is_relayed: true });
        }
        all
    }

    async fn relayed_inbox(&self, group: &str, message: &ReceivedMessage) -> Result<Option<InboxStatus>, String> {
        let mut spent = self.inbox_search_time.lock().await;
        if *spent > MAX_INBOX_SEARCH_TIME {
            return Err("the relays have been too slow for further searches".to_owned());
        }
        let start = Instant::now();
        let status = self.admin.relayed_inbox(&self.relays, group, message).await;
        *spent += start.elapsed();
        status
    }
}
