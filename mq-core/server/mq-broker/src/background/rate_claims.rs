//! Runs the rounds of `peers/rate_shares.rs`. The voters are the name servers and the master of each broker, so
//! that two brokers with one name server survive the loss of any server. A lone broker sends nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use futures_util::future::join_all;
use mq_net::{LogThrottle, RpcClient};
use mq_protocol::body::{from_json, to_json};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::rate_claims::{ClaimTable, RateClaims};
use mq_protocol::throttle::GroupThrottle;
use tokio::time::{MissedTickBehavior, interval, timeout};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::cluster::ask;
use crate::broker::Broker;
use crate::peers::rate_shares::{ROUND_INTERVAL, RoundResult};

/// The connection to each voter, by address.
type VoterClients = BTreeMap<String, Option<RpcClient>>;

impl Broker {
    /// Returns the number of brokers that share a group's rate. This broker counts itself even after its removal.
    pub(crate) fn brokers_sharing_rates(&self) -> usize {
        let view = self.metadata.cluster.view();
        1 + view.members().filter(|record| record.name != self.settings.config.broker_name).count()
    }
}

pub(crate) async fn run(broker: Arc<Broker>, stop: CancellationToken) {
    // Claims are kept only in memory, so a new master starts without them, like a restarted voter.
    *broker.peers.rate_claims.lock() = Some(ClaimTable::new(Instant::now()));
    stop.run_until_cancelled(Box::pin(renew_shares(&broker))).await;
}

async fn renew_shares(broker: &Broker) {
    let cluster = broker.settings.config.cluster_name.clone();
    let mut claims = RateClaims { cluster, holder: fastrand::u32(..), round: 0, groups: BTreeMap::new() };
    let mut clients = VoterClients::new();
    let failures = LogThrottle::default();
    let mut rounds = interval(ROUND_INTERVAL);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        rounds.tick().await;
        let demands = sample_demands(broker);
        claims.round += 1;
        claims.groups = broker.peers.rate_shares.lock().begin_round(demands);
        if claims.groups.is_empty() || broker.brokers_sharing_rates() == 1 {
            clients.clear();
            continue;
        }
        let result = exchange(broker, &mut clients, &claims).await;
        broker.peers.rate_shares.lock().end_round(&claims, &result, Instant::now());
        if !result.has_majority()
            && let Some(suppressed) = failures.count()
        {
            warn!(suppressed, "rate-limited groups slow down: check that most name servers and masters respond");
        }
    }
}

/// Returns the demand of each group with a rate that has read here, as a fraction of that rate.
fn sample_demands(broker: &Broker) -> BTreeMap<String, f64> {
    let limiters = broker.peers.rate_limiters.lock().clone();
    let mut demands = BTreeMap::new();
    for (group, limiter) in limiters {
        let per_second = limiter.lock().sample_demand(ROUND_INTERVAL);
        if let Some(config) = broker.metadata.groups.get(&group)
            && let Some(rate) = GroupThrottle::from_group(&config, broker.clock.now()).rate
        {
            demands.insert(group, (per_second / f64::from(rate)).min(1.0));
        }
    }
    demands
}

async fn exchange(broker: &Broker, clients: &mut VoterClients, claims: &RateClaims) -> RoundResult {
    let config = &broker.settings.config;
    let view = broker.metadata.cluster.view();
    let mut addresses: BTreeSet<String> = config.name_servers.iter().cloned().collect();
    let voters = addresses.len() + view.members().count();
    addresses.extend(view.members().filter_map(|record| view.masters.get(&record.name)).cloned());
    clients.retain(|address, _| addresses.contains(address));
    for address in addresses {
        clients.entry(address).or_default();
    }
    let mut result = RoundResult { started_at: Instant::now(), voters, responses: Vec::new() };
    let command = Command::request(request::EXCHANGE_RATE_CLAIMS).with_body(to_json(claims));
    let mut calls = Vec::new();
    for (address, client) in clients {
        calls.push(timeout(ROUND_INTERVAL, ask(config, address, client, command.clone())));
    }
    for reply in join_all(calls).await.into_iter().flatten().flatten() {
        match reply.code {
            response::SUCCESS => result.responses.extend(from_json::<Vec<RateClaims>>("claims", &reply.body).ok()),
            // Apache's servers do not vote.
            response::REQUEST_CODE_NOT_SUPPORTED => result.voters -= 1,
            _ => {}
        }
    }
    result
}
