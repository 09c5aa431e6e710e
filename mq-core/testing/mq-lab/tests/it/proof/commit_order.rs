//! The workload with ordered messages from two instances of the service, and the check of their order. Most commits do
//! not reach the broker, so a successor has to publish their messages.

use std::collections::BTreeMap;

use super::audit::{AuditedLogContents, order_of};
use super::orders::{TransactionScenario, order_key};
use super::simulator::Simulator;

impl Simulator {
    pub(crate) async fn commit_order_round(&mut self, round: u32) {
        let order = |what: &str| format!("order-{round}-{what}");
        // The commit of a set publishes two chains of open half messages.
        self.facts.loses_commits = true;
        self.submit_to_other_instance(order("1@x"), TransactionScenario::Pays).await;
        self.submit_to_other_instance(order("2@yy"), TransactionScenario::PublishesTwice).await;
        self.submit_to_other_instance(order("3@x"), TransactionScenario::CallerUndoesSavepoint).await;
        self.facts.loses_commits = false;
        self.submit_to_other_instance(order("4@xyx"), TransactionScenario::PaysInParts).await;

        // A committed set is parked. Its successor publishes it, but not the aborted message between them.
        self.facts.loses_commits = true;
        self.submit_to_other_instance(order("5@yxy"), TransactionScenario::PaysInParts).await;
        self.finish_round().await;
        self.facts.loses_commits = false;
        self.submit_to_other_instance(order("6@x"), TransactionScenario::LosesTransaction).await;
        self.submit_to_other_instance(order("7@x"), TransactionScenario::CallerCommits).await;
        self.consume().await;
    }

    /// The instances take turns, so one of them continues a key at once when the other has crashed.
    async fn submit_to_other_instance(&mut self, order: String, work: TransactionScenario) {
        self.let_tasks_run().await;
        std::mem::swap(&mut self.service, &mut self.paused_service);
        self.start_what_is_down().await;
        self.submit_order(order, work).await;
    }

    /// Checks that the messages of each key are a prefix of its rows, in the order in which the database committed them.
    pub(crate) fn audit_commit_order(&self, view: &AuditedLogContents, committed_rows: &[String]) {
        let mut records: Vec<_> = view.visible.values().flatten().collect();
        records.sort_by_key(|record| record.queue_offset);
        let mut visible_by_key: BTreeMap<char, Vec<String>> = BTreeMap::new();
        for row in records.into_iter().map(order_of) {
            if let Some(key) = order_key(&row) {
                visible_by_key.entry(key).or_default().push(row);
            }
        }
        for (key, visible) in visible_by_key {
            let committed: Vec<_> = committed_rows.iter().filter(|row| order_key(row) == Some(key)).cloned().collect();
            if !committed.starts_with(&visible) {
                self.violation("O", &format!("key {key} is committed as {committed:?}, and visible as {visible:?}"));
            }
        }
    }
}
