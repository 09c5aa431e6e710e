//! The workload with each way to publish, and the watcher, which sends the verdicts for transactions that callers begin
//! themselves. Here half messages travel while their transactions run.

use super::orders::TransactionScenario;
use super::points::ProcessRole;
use super::simulator::Simulator;

const SCENARIOS: [TransactionScenario; 8] = [
    TransactionScenario::PaysInParts,
    TransactionScenario::Declines,
    TransactionScenario::PublishesTwice,
    TransactionScenario::PublishesAndDeclines,
    TransactionScenario::LosesTransaction,
    TransactionScenario::CallerCommits,
    TransactionScenario::CallerRollsBack,
    TransactionScenario::CallerUndoesSavepoint,
];

impl Simulator {
    pub(crate) async fn publishing_round(&mut self, round: u32) {
        for (number, work) in (1..).zip(SCENARIOS) {
            self.submit_order(format!("order-{round}-{number}"), work).await;
            self.consume().await;
        }
        self.finish_round().await;
    }

    /// The service's watcher looks for markers and tombstones, and sends their verdicts.
    pub(crate) async fn run_watcher(&mut self) {
        let Some(beside) = self.beside(ProcessRole::Service) else { return };
        let looks = Box::pin(async move { beside.run_watcher().await });
        if let Some(Err(error)) = self.drive(ProcessRole::Service, looks).await {
            self.note(format!("the watcher has failed: {error}"));
        }
        self.let_tasks_run().await;
    }

    /// The service's watcher tries to fence off each transaction that it watches, also one that is still open.
    pub(crate) async fn run_watcher_fence(&mut self) {
        let Some(beside) = self.beside(ProcessRole::Service) else { return };
        self.drive(ProcessRole::Service, Box::pin(async move { beside.run_watcher_fence().await })).await;
    }
}
