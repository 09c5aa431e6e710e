//! Calls merchants about their charges until each has responded with 200. Pending callbacks are in the table, so a restarted
//! gateway continues them.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use reqwest::Client;
use sea_orm::DbErr;
use shop_platform::clock::Clock;
use shop_platform::http::http_client;
use shop_platform::signature::{NONCE_HEADER, SIGNATURE_HEADER, Secret, TIMESTAMP_HEADER};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use super::charges::{Charge, ChargeStore};
use super::faults::{FaultInjector, GatewayFault};

/// The limit of callbacks under way.
const MAX_CALLS: usize = 256;
/// The limit for one address. A merchant that never responds leaves room for the callbacks of others.
const MAX_CALLS_PER_ADDRESS: usize = 64;
/// How often an idle gateway looks for due retries. A new charge wakes it at once.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// The pause after each round, so that a busy gateway reads and acknowledges many callbacks with one statement.
const ROUND_INTERVAL: Duration = Duration::from_millis(40);
/// A merchant's time to respond. The merchant may be waiting for its broker.
const CALLBACK_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Debug)]
pub struct CallbackSender {
    charges: ChargeStore,
    clock: Clock,
    secret: Secret,
    http: Client,
    faults: FaultInjector,
}

/// The callbacks under way: charges, and how many each address has.
#[derive(Debug, Default)]
struct InFlightCallbacks {
    charges: HashSet<String>,
    by_address: HashMap<String, usize>,
}

impl InFlightCallbacks {
    fn begin(&mut self, charge: &Charge) -> bool {
        let calls = self.by_address.entry(charge.callback_address.clone()).or_default();
        if self.charges.len() >= MAX_CALLS || *calls >= MAX_CALLS_PER_ADDRESS || !self.charges.insert(charge.id.clone())
        {
            return false;
        }
        *calls += 1;
        true
    }

    fn end(&mut self, charge: &Charge) {
        self.charges.remove(&charge.id);
        if let Some(calls) = self.by_address.get_mut(&charge.callback_address) {
            *calls -= 1;
        }
        self.by_address.retain(|_, calls| *calls > 0);
    }

    fn busy(&self) -> Vec<&str> {
        let busy = self.by_address.iter().filter(|(_, calls)| **calls >= MAX_CALLS_PER_ADDRESS);
        busy.map(|(address, _)| address.as_str()).collect()
    }
}

impl CallbackSender {
    pub(super) fn new(charges: ChargeStore, clock: Clock, secret: Secret, faults: FaultInjector) -> CallbackSender {
        CallbackSender { charges, clock, secret, http: http_client(), faults }
    }

    /// Calls merchants until shutdown. A merchant that hangs does not delay the callbacks of others.
    pub async fn run(self, shutdown: CancellationToken) {
        let mut calls = JoinSet::new();
        let mut in_flight = InFlightCallbacks::default();
        while !shutdown.is_cancelled() {
            if let Err(error) = self.run_round(&mut calls, &mut in_flight).await {
                tracing::warn!(%error, "the pending callbacks cannot be read or saved; retrying");
            }
            sleep(ROUND_INTERVAL).await;
            if calls.is_empty() {
                let _ = timeout(RETRY_INTERVAL, self.charges.changed.notified()).await;
            }
        }
    }

    /// Saves the results of the calls that have ended, and starts the due ones.
    async fn run_round(
        &self,
        calls: &mut JoinSet<(bool, Charge)>,
        in_flight: &mut InFlightCallbacks,
    ) -> Result<(), DbErr> {
        let mut accepted = Vec::new();
        while let Some(ended) = calls.try_join_next() {
            let (is_accepted, charge) = ended.expect("a call does not panic");
            in_flight.end(&charge);
            if is_accepted {
                accepted.push(charge);
            } else {
                self.charges.retry_later(&charge).await?;
            }
        }
        self.charges.acknowledge(&accepted).await?;
        // The oldest charges may all be of one merchant. Once it reaches its limit, the next round finds those of others.
        for charge in self.charges.due(2 * MAX_CALLS_PER_ADDRESS as u64, &in_flight.busy()).await? {
            if in_flight.begin(&charge) {
                let sender = self.clone();
                calls.spawn(async move { (sender.call(&charge).await, charge) });
            }
        }
        Ok(())
    }

    /// Returns true if the merchant needs no further call.
    async fn call(&self, charge: &Charge) -> bool {
        if self.faults.hits(GatewayFault::LoseCallback) {
            return true;
        }
        if self.faults.hits(GatewayFault::DropCallback) {
            return false;
        }
        if self.faults.hits(GatewayFault::RepeatCallback) {
            // The second call decides, as if the first one had no response.
            let _ignored = self.post(charge).await;
        }
        let outcome = self.post(charge).await;
        tracing::debug!(pay_id = charge.pay_id, ?outcome, "a callback has ended");
        outcome.is_ok_and(|status| status == reqwest::StatusCode::OK)
    }

    async fn post(&self, charge: &Charge) -> Result<reqwest::StatusCode, reqwest::Error> {
        let body = serde_json::to_vec(&charge.report()).expect("a report serializes to JSON");
        let timestamp = (self.clock.now_ms() / 1000).to_string();
        let nonce = Uuid::now_v7().to_string();
        let signature = self.secret.sign(&timestamp, &nonce, &body);
        let request =
            self.http.post(&charge.callback_url).timeout(CALLBACK_TIMEOUT).header(TIMESTAMP_HEADER, timestamp);
        let request = request.header(NONCE_HEADER, nonce).header(SIGNATURE_HEADER, signature);
        let request = request.header("content-type", "application/json").body(body);
        Ok(request.send().await?.status())
    }
}
