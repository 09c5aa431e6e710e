//! Explains why a row of an outbox is not published yet.

use std::time::Duration;

use mq_protocol::body::{DatabaseReport, OutboxRowReport, OutboxRowState};

use super::super::{PendingStep, Stage, StepSource};
use super::{ExplanationBuilder, format_duration};
use crate::shell;

/// A relay publishes a row within a second, and takes over from another one within about eight.
const MAX_RELAY_DELAY: Duration = Duration::from_secs(15);

impl ExplanationBuilder<'_> {
    pub(super) fn outbox_row(&mut self, database: &DatabaseReport, row: &OutboxRowReport) {
        let OutboxRowReport { seq, group, topic, message_id: id, created_at, .. } = row;
        // The outboxes are searched first, and the relay may have published the row since.
        let visible = self.facts.messages.iter().map(|message| &message.id);
        if visible.chain(self.facts.delayed.iter().map(|message| &message.id)).any(|published| published == id) {
            return;
        }
        let what = format!(
            "row #{seq} for {topic} committed in the outbox of the database {:?} by producer group {group}",
            database.name
        );
        self.step(id, *created_at, Stage::Outbox, StepSource::Relay, what);
        match self.obstacle(database, row) {
            Some((why, fix)) => self.add_missing(id, Stage::Visible, why, fix),
            None => {
                let what = format!("a relay is about to publish its row to {topic}");
                self.waiting.push(PendingStep { stage: Stage::Visible, message: id.clone(), what, due: None });
            }
        }
    }

    /// Returns why the row is not published, and the fix.
    fn obstacle(&self, database: &DatabaseReport, row: &OutboxRowReport) -> Option<(String, String)> {
        let OutboxRowReport { seq, group, .. } = row;
        let relays = &self.facts.relays;
        match &row.state {
            OutboxRowState::Rejected { reason } => {
                return Some((format!("row #{seq} of the outbox was rejected: {reason}"), fix_of_rejection(*seq)));
            }
            OutboxRowState::Blocked { by, reason } => {
                let why = format!(
                    "row #{seq} of the outbox waits behind row #{by} of its order key, which was rejected: {reason}"
                );
                return Some((why, fix_of_rejection(*by)));
            }
            OutboxRowState::Ready | OutboxRowState::Waiting { .. } => {}
        }
        if relays.is_unserved(database, group) {
            let why = format!("row #{seq} of the outbox waits, because no relay serves its producer group {group}");
            let command = format!("mq relay {} --database URL", shell::option("group", group));
            return Some((why, format!("start one with `{command}`, or correct the row's producer_group")));
        }
        let errors: Option<Vec<&String>> =
            relays.relays_of(database, group).map(|relay| relay.database.error.as_ref()).collect();
        if let Some(error) = errors.unwrap_or_default().first() {
            let why = format!("row #{seq} of the outbox waits, because its relay cannot use the database: {error}");
            return Some((why, "remove that cause; the relay keeps trying".to_owned()));
        }
        if let OutboxRowState::Waiting { reason } = &row.state {
            let why = format!("row #{seq} of the outbox is {reason}");
            return Some((why, "remove that cause; the relay keeps trying".to_owned()));
        }
        let age = self.now.since(row.created_at);
        (age > MAX_RELAY_DELAY).then(|| {
            let why = format!(
                "row #{seq} of the outbox is ready, and has waited for {}: its relay is behind",
                format_duration(age)
            );
            (why, "`mq admin relay list` shows the backlog; read the relay's log".to_owned())
        })
    }
}

fn fix_of_rejection(seq: i64) -> String {
    format!(
        "correct the row with an UPDATE, or change the broker's setting, and then run `mq outbox retry {seq} --database URL`; \
         `mq outbox discard {seq} --database URL` drops its message instead"
    )
}
