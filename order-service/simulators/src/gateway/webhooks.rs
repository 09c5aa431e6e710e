//! Posts each event to the merchant until the merchant has accepted it. Pending webhooks are in the table, so a restarted gateway
//! continues them.

use std::collections::HashSet;
use std::time::Duration;

use reqwest::Client;
use sea_orm::sea_query::Expr;
use sea_orm::{ColumnTrait, DbErr, EntityTrait, QueryFilter, QueryOrder, QuerySelect};
use shop_platform::signature::Secret;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::faults::GatewayFault;
use super::ledger::Ledger;
use super::tables::event::{Column, Entity, Model};

/// The limit of webhooks under way.
const MAX_CALLS: usize = 64;
/// How often an idle gateway looks for due retries. A new event wakes it at once.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// The pause between rounds while calls are under way, so that a busy gateway reads and acknowledges many webhooks with one statement.
const ROUND_INTERVAL: Duration = Duration::from_millis(40);
/// A merchant's time to respond. The merchant may be waiting for its broker.
const WEBHOOK_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay of a delayed webhook. It is long enough for the payment's next events to overtake it.
const WEBHOOK_DELAY: Duration = Duration::from_secs(2);
const MIN_RETRY_DELAY_MS: i64 = 100;
const MAX_RETRY_DELAY_MS: i64 = 2_000;

#[derive(Clone, Debug)]
pub(super) struct WebhookSender {
    pub(super) ledger: Ledger,
    pub(super) url: String,
    pub(super) secret: Secret,
    pub(super) http: Client,
}

impl WebhookSender {
    pub(super) async fn run(self, shutdown: CancellationToken) {
        let mut calls = JoinSet::new();
        let mut in_flight = HashSet::new();
        while !shutdown.is_cancelled() {
            if let Err(error) = self.run_round(&mut calls, &mut in_flight).await {
                tracing::warn!(%error, "the pending webhooks cannot be read or saved; retrying");
            }
            if calls.is_empty() {
                let _ = timeout(RETRY_INTERVAL, self.ledger.changed.notified()).await;
            } else {
                sleep(ROUND_INTERVAL).await;
            }
        }
    }

    /// Saves the results of the calls that have ended, and starts the due ones.
    async fn run_round(
        &self,
        calls: &mut JoinSet<(bool, Model)>,
        in_flight: &mut HashSet<String>,
    ) -> Result<(), DbErr> {
        let db = &self.ledger.db;
        let now_ms = self.ledger.clock.now_ms();
        let mut accepted = Vec::new();
        while let Some(ended) = calls.try_join_next() {
            let (is_accepted, event) = ended.expect("a call does not panic");
            in_flight.remove(&event.id);
            if is_accepted {
                accepted.push(event.id);
                continue;
            }
            let delay_ms = (MIN_RETRY_DELAY_MS << event.failed_attempts.min(16)).min(MAX_RETRY_DELAY_MS);
            let update = Entity::update_many()
                .col_expr(Column::FailedAttempts, Expr::value(event.failed_attempts + 1))
                .col_expr(Column::NextAttemptMs, Expr::value(now_ms + delay_ms));
            update.filter(Column::Id.eq(event.id)).exec(db).await?;
        }
        if !accepted.is_empty() {
            let update = Entity::update_many().col_expr(Column::AcknowledgedMs, Expr::value(now_ms));
            update.filter(Column::Id.is_in(accepted)).exec(db).await?;
        }
        let due = Entity::find().filter(Column::AcknowledgedMs.is_null()).filter(Column::NextAttemptMs.lte(now_ms));
        for event in due.order_by_asc(Column::NextAttemptMs).limit(MAX_CALLS as u64).all(db).await? {
            if in_flight.len() < MAX_CALLS && in_flight.insert(event.id.clone()) {
                let sender = self.clone();
                calls.spawn(async move { (sender.call(&event).await, event) });
            }
        }
        Ok(())
    }

    /// Returns true if the merchant has accepted the event.
    async fn call(&self, event: &Model) -> bool {
        let faults = &self.ledger.faults;
        if faults.hits(GatewayFault::DropWebhook) {
            return false;
        }
        if faults.hits(GatewayFault::DelayWebhook) {
            sleep(WEBHOOK_DELAY).await;
        }
        if event.is_repeated {
            // The second call decides, as if the first one had no response.
            let _ignored = self.post(event).await;
        }
        let outcome = self.post(event).await;
        tracing::debug!(event.id, ?outcome, "a webhook has ended");
        outcome.is_ok_and(|status| status.is_success())
    }

    async fn post(&self, event: &Model) -> Result<reqwest::StatusCode, reqwest::Error> {
        let timestamp = (self.ledger.clock.now_ms() / 1000).to_string();
        let signature = self.secret.hmac_hex(&[timestamp.as_bytes(), b".", event.body.as_bytes()]);
        let request = self.http.post(&self.url).timeout(WEBHOOK_TIMEOUT).header("content-type", "application/json");
        let request = request.header("stripe-signature", format!("t={timestamp},v1={signature}"));
        Ok(request.body(event.body.clone()).send().await?.status())
    }
}
