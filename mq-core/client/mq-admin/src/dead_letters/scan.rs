//! Walks through the selected dead letters of all brokers, one bounded request at a time, so that a caller can show progress.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use mq_client::ClientError;
use mq_protocol::body::to_json;
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::dead_letter::{
    DeadLetterChange, DeadLetterCursor, DeadLetterErrorGroup, DeadLetterErrorSummary, DeadLetterFilter, DeadLetterId,
    DeadLetterListRequest, DeadLetterPage, DeadLetterResendRequest, DeadLetterSelection, ReplacementBody,
};
use mq_protocol::topic;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::{DeadLetter, apache, id_of};
use crate::{Admin, Master};

/// One step of a resend may use up several seconds of its user's quota. The next one waits this long for it.
const MAX_QUOTA_WAIT: Duration = Duration::from_secs(60);
const QUOTA_PAUSE: Duration = Duration::from_millis(250);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeadLetterAction {
    Resend,
    Dismiss,
}

/// What the requests of a resend or a dismissal have done so far.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeadLetterOutcome {
    pub changed: u64,
    /// The selected dead letters that keep their state.
    pub failed: u64,
    /// Why the first of those keeps it.
    pub failure: Option<String>,
}

/// Where a scan continues: the cursor on each broker that it has not finished. `None` is the beginning.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLetterPosition(BTreeMap<String, Option<DeadLetterCursor>>);

/// The selected dead letters that have not been listed or changed yet.
#[derive(Clone, Debug)]
pub struct DeadLetterScan<'a> {
    admin: &'a Admin,
    group: String,
    brokers: VecDeque<(Master, DeadLetterSelection)>,
}

impl<'a> DeadLetterScan<'a> {
    pub(super) fn new(admin: &'a Admin, masters: Vec<Master>, group: &str, filter: &DeadLetterFilter) -> Self {
        let selection = DeadLetterSelection { group: group.to_owned(), filter: filter.clone(), cursor: None };
        let brokers = masters.into_iter().map(|master| (master, selection.clone())).collect();
        Self { admin, group: group.to_owned(), brokers }
    }

    /// Leaves only the dead letters with these offset ids.
    pub async fn restrict_to(&mut self, offset_ids: &[String]) -> Result<(), ClientError> {
        let mut ids: BTreeMap<String, Vec<DeadLetterId>> = BTreeMap::new();
        for offset_id in offset_ids {
            let message = Box::pin(self.admin.message_by_offset_id(offset_id)).await?;
            if message.queue.topic != topic::dead_letter_topic(&self.group) {
                return Err(ClientError::Invalid(format!(
                    "{offset_id} is a message of {}, and no dead letter of {}",
                    message.queue.topic, self.group
                )));
            }
            ids.entry(message.queue.broker_name.clone()).or_default().push(id_of(&message));
        }
        self.brokers.retain_mut(|(master, selection)| {
            selection.filter.ids = ids.remove(&master.name);
            selection.filter.ids.is_some()
        });
        Ok(())
    }

    #[must_use]
    pub fn is_done(&self) -> bool {
        self.brokers.is_empty()
    }

    #[must_use]
    pub fn position(&self) -> DeadLetterPosition {
        let cursors = self.brokers.iter().map(|(master, selection)| (master.name.clone(), selection.cursor.clone()));
        DeadLetterPosition(cursors.collect())
    }

    /// Continues where another scan with the same filter was. Fails if one of its brokers has lost its master.
    pub fn continue_at(&mut self, DeadLetterPosition(mut cursors): DeadLetterPosition) -> Result<(), ClientError> {
        self.brokers.retain_mut(|(master, selection)| match cursors.remove(&master.name) {
            Some(cursor) => {
                selection.cursor = cursor;
                true
            }
            None => false,
        });
        match cursors.into_keys().next() {
            Some(name) => Err(ClientError::Invalid(format!("{name} has no master: try again when it has one"))),
            None => Ok(()),
        }
    }

    /// Groups the dead letters by error, the largest group first. The scan does not move, but from here on it leaves out
    /// dead letters that come later. So a change after this preview touches only what the preview has counted.
    pub async fn summarize(&mut self) -> Result<Vec<DeadLetterErrorGroup>, ClientError> {
        let admin = self.admin;
        let mut errors: BTreeMap<String, DeadLetterErrorGroup> = BTreeMap::new();
        for (master, selection) in &mut self.brokers {
            let mut rest = selection.clone();
            while rest.cursor.as_ref().is_none_or(|cursor| !cursor.is_done()) {
                let summary: DeadLetterErrorSummary =
                    match admin.ask_if_supported(master, request::SUMMARIZE_DEAD_LETTERS, &rest).await? {
                        Some(summary) => summary,
                        None => Box::pin(apache::summarize(admin, master, &rest)).await?,
                    };
                for error in summary.errors {
                    match errors.get_mut(&error.pattern) {
                        Some(known) => known.merge(error),
                        None => _ = errors.insert(error.pattern.clone(), error),
                    }
                }
                selection.cursor.get_or_insert(summary.start);
                rest.cursor = Some(summary.rest);
            }
        }
        let mut errors: Vec<DeadLetterErrorGroup> = errors.into_values().collect();
        errors.sort_by_key(|error| Reverse(error.count));
        Ok(errors)
    }

    /// Returns the next `limit` dead letters, or fewer at the end. The oldest of each broker comes first.
    pub async fn next_rows(&mut self, limit: u32) -> Result<Vec<DeadLetter>, ClientError> {
        let mut found = Vec::new();
        while found.len() < limit as usize
            && let Some((master, selection)) = self.brokers.front()
        {
            let body = DeadLetterListRequest { selection: selection.clone(), limit: limit - found.len() as u32 };
            let page: DeadLetterPage =
                match self.admin.ask_if_supported(master, request::LIST_DEAD_LETTERS, &body).await? {
                    Some(page) => page,
                    None => Box::pin(apache::list(self.admin, master, &body)).await?,
                };
            found.extend(page.rows.into_iter().map(|row| DeadLetter { broker: master.clone(), row }));
            self.advance(page.rest);
        }
        Ok(found)
    }

    /// Resends or dismisses as many dead letters as one request does, and adds them to `outcome`.
    pub async fn change_next(
        &mut self,
        action: DeadLetterAction,
        outcome: &mut DeadLetterOutcome,
    ) -> Result<(), ClientError> {
        let admin = self.admin;
        let Some((master, selection)) = self.brokers.front() else { return Ok(()) };
        let change: Option<DeadLetterChange> = match action {
            DeadLetterAction::Resend => {
                let body = DeadLetterResendRequest { selection: selection.clone(), body: None };
                let deadline = Instant::now() + MAX_QUOTA_WAIT;
                loop {
                    match admin.ask_if_supported(master, request::RESEND_DEAD_LETTERS, &body).await {
                        Err(ClientError::Call(error))
                            if error.code() == Some(response::SYSTEM_BUSY) && Instant::now() < deadline =>
                        {
                            sleep(QUOTA_PAUSE).await;
                        }
                        answer => break answer?,
                    }
                }
            }
            DeadLetterAction::Dismiss => {
                admin.ask_if_supported(master, request::DISMISS_DEAD_LETTERS, selection).await?
            }
        };
        let change = match (change, action) {
            (Some(change), _) => change,
            (None, DeadLetterAction::Resend) => Box::pin(apache::resend(admin, master, selection)).await?,
            (None, DeadLetterAction::Dismiss) => Box::pin(apache::dismiss(admin, master, selection)).await?,
        };
        outcome.changed += change.changed;
        outcome.failed += change.failed;
        outcome.failure = outcome.failure.take().or(change.failure);
        self.advance(change.rest);
        Ok(())
    }

    /// Resends the next dead letter with another body.
    pub async fn resend_corrected(mut self, body: Vec<u8>) -> Result<DeadLetterOutcome, ClientError> {
        let Some(DeadLetter { broker, row }) = self.next_rows(1).await?.pop() else {
            return Ok(DeadLetterOutcome::default());
        };
        let filter =
            DeadLetterFilter { states: vec![row.state], ids: Some(vec![row.id]), ..DeadLetterFilter::default() };
        let selection = DeadLetterSelection { group: self.group.clone(), filter, cursor: None };
        let body = DeadLetterResendRequest { selection, body: Some(ReplacementBody(body)) };
        let command = Command::request(request::RESEND_DEAD_LETTERS).with_body(to_json(&body));
        let change: DeadLetterChange = self.admin.read(&broker, command).await?;
        Ok(DeadLetterOutcome { changed: change.changed, failed: change.failed, failure: change.failure })
    }

    /// Takes the rest from a response of the first broker.
    fn advance(&mut self, rest: DeadLetterCursor) {
        if rest.is_done() {
            self.brokers.pop_front();
        } else if let Some((_, selection)) = self.brokers.front_mut() {
            selection.cursor = Some(rest);
        }
    }
}
