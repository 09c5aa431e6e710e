//! Replays one crash point in one variant. It starts the processes, pays a few orders, lets one process die at the
//! point, restarts it, and counts once everything has settled.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use mq_admin::Admin;
use mq_admin::explain::Stage;
use mq_client::ClientOptions;
use order_service::red_packets;
use serde_json::Value;
use shop_platform::clock::Clock;
use shop_platform::events;
use shop_platform::gateway::{ChargeRequest, GatewayClient};
use shop_platform::http::{MerchantKey, http_client};
use shop_platform::signature::Secret;
use thiserror::Error;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::drain::TopicSubscription;
use super::outcome::RedPacketAuditCounts;
use super::points::{CrashPoint, CrashTarget, ShopVariant};
use super::processes::{CrashScenarioProcesses, CrashingProcess};
use super::tables::RedPacketAuditor;
use crate::stack::api_client::ApiClient;
use crate::stack::group::{REPLICAS, ReplicaGroup};
use crate::stack::ports::PortAllocator;
use crate::stack::process::{LogSink, Process, ProcessSpec};
use crate::stack::programs::{GATEWAY_SECRET, ProcessSpecFactory, StackAddresses};
use crate::stack::ready::ReadinessProbe;
use crate::stack::shop::{TIMEOUT, retry, until};
use crate::stack::{catalogue, topics};

/// The first check comes after a second, and then one every second.
pub(super) const BROKER_SETTINGS: &str =
    "transactionTimeOut=1000\ntransactionCheckInterval=1000\nmappedFileSizeCommitLog=16777216\n";
/// The order service gets the broker's check interval, and a short deadline for transactions that died.
const CHECK_INTERVAL_MS: &str = "1000";
const TRANSACTION_DEADLINE_MS: &str = "5000";
const PRICE_MINOR: i64 = 8_800;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A busy machine may cause an election before the master has reached its point. Then the case starts again.
const MAX_ATTEMPTS: u32 = 3;

#[derive(Debug, Error)]
#[error("another replica was elected before the master reached its crash point")]
struct EarlyElectionError;

/// Runs the case in `dir` and counts.
pub(super) async fn run(
    point: &CrashPoint,
    variant: ShopVariant,
    orders: usize,
    dir: &Path,
) -> Result<RedPacketAuditCounts> {
    for _ in 1..MAX_ATTEMPTS {
        match run_once(point, variant, orders, dir).await {
            Err(error) if error.is::<EarlyElectionError>() => tokio::fs::remove_dir_all(dir).await?,
            result => return result,
        }
    }
    run_once(point, variant, orders, dir).await
}

async fn run_once(point: &CrashPoint, variant: ShopVariant, orders: usize, dir: &Path) -> Result<RedPacketAuditCounts> {
    let failpoint = point.failpoint(variant).context("this variant has no such point")?;
    let case = CrashScenarioRunner::new(point.target, variant, dir)?;
    let outcome = case.run(point.target, failpoint.arm(point.crash), orders).await;
    outcome.with_context(|| {
        format!("{variant:?}, {} {} as {}: see {}", point.target, point.name, point.crash, case.log_path.display())
    })
}

struct CrashScenarioRunner {
    variant: ShopVariant,
    at: StackAddresses,
    /// `None` if the case has a single broker.
    group: Option<ReplicaGroup>,
    _ports: PortAllocator,
    programs: ProcessSpecFactory,
    log: LogSink,
    log_path: std::path::PathBuf,
    buyer: ApiClient,
}

impl CrashScenarioRunner {
    fn new(target: CrashTarget, variant: ShopVariant, dir: &Path) -> Result<Self> {
        let mut ports = PortAllocator::default();
        let at = StackAddresses::choose(|_, _, _| ports.any())?;
        let group =
            (target == CrashTarget::Master).then(|| ReplicaGroup::choose(&at, |_, _, _| ports.any())).transpose()?;
        let programs = ProcessSpecFactory::new(dir, at)?;
        let log_path = dir.join("log");
        Ok(Self {
            variant,
            at,
            group,
            _ports: ports,
            programs,
            log: LogSink::file(&log_path),
            log_path,
            buyer: ApiClient::user(&http_client(), "replay"),
        })
    }

    async fn run(&self, target: CrashTarget, failpoints: String, orders: usize) -> Result<RedPacketAuditCounts> {
        let victim = match target {
            CrashTarget::Producer => "orders",
            CrashTarget::Broker => "broker",
            CrashTarget::Master => REPLICAS[0],
            CrashTarget::Consumer => "red-packets",
        };
        let mut processes = CrashScenarioProcesses::new(victim, failpoints, self.group, self.log.clone());
        processes.start(self.programs.gateway(), ReadinessProbe::Http(self.at.gateway)).await?;
        self.start_broker(&mut processes).await?;
        topics::create(self.at.name_server, &events::TOPICS).await?;
        processes.start(self.red_packets(), ReadinessProbe::Http(self.at.red_packets)).await?;
        processes.start(self.orders(), ReadinessProbe::Http(self.at.orders)).await?;
        let (mut others, crashing) = processes.started()?;
        if self.variant == ShopVariant::Transactional {
            catalogue::fill(self.at.orders).await?;
        }
        let tables =
            RedPacketAuditor::open(&self.programs.database("gateway"), &self.programs.database("red-packets")).await?;
        let outcome = self.pay_and_count(target, orders, &tables, crashing, &mut others).await;
        while let Some(process) = others.pop() {
            process.stop().await?;
        }
        outcome
    }

    async fn start_broker(&self, processes: &mut CrashScenarioProcesses) -> Result<()> {
        let Some(group) = &self.group else {
            return processes.start(self.programs.broker(BROKER_SETTINGS)?, self.at.broker_probe()).await;
        };
        for (program, probe) in group.prepare(&self.programs, BROKER_SETTINGS).await? {
            processes.start(program, probe).await?;
        }
        group.all_in_sync().await.map(drop)
    }

    async fn pay_and_count(
        &self,
        target: CrashTarget,
        orders: usize,
        tables: &RedPacketAuditor,
        crashing: CrashingProcess,
        others: &mut Vec<Process>,
    ) -> Result<RedPacketAuditCounts> {
        let settled = CancellationToken::new();
        let healing = mq_process::spawn(measure_heal_time(crashing.crashed, tables.clone(), settled.clone()));
        for number in 0..orders {
            self.pay(number, tables).await?;
            if self.variant == ShopVariant::Transactional && target == CrashTarget::Broker {
                self.wait_for_appends(number, tables).await?;
            }
            // A batch passes a crash point only once, so the first two orders must not share one.
            if self.variant == ShopVariant::Transactional && target == CrashTarget::Consumer && number == 0 {
                wait_for_packets(tables).await?;
            }
        }
        let Ok(restarted) = timeout(TIMEOUT, crashing.restarted).await else {
            if let Some(group) = &self.group {
                ensure!(group.master().await?.name == REPLICAS[0], EarlyElectionError);
            }
            bail!("the point was not reached within {TIMEOUT:?}");
        };
        others.push(restarted??);
        self.settle(tables).await?;
        settled.cancel();
        // A consumer that stops finishes its current message, so the count after that is final.
        let consumer = others.iter().position(|process| process.name == "red-packets").context("a consumer runs")?;
        others.remove(consumer).stop().await?;
        Ok(RedPacketAuditCounts::count(&tables.paid().await?, &tables.packets().await?, healing.await??))
    }

    /// Places an order and lets the gateway charge it. Returns once the merchant has acknowledged the gateway's callback.
    async fn pay(&self, number: usize, tables: &RedPacketAuditor) -> Result<()> {
        let order = match self.variant {
            ShopVariant::Naive => self.charge_naive(number).await?,
            ShopVariant::Transactional => self.pay_transactional(tables).await?,
        };
        let acknowledged = || async {
            ensure!(tables.paid().await?.contains(&order), "the gateway has not charged the order");
            ensure!(tables.all_acknowledged().await?, "a callback is not acknowledged");
            anyhow::Ok(())
        };
        retry(&format!("the payment of order {order}"), acknowledged).await
    }

    async fn charge_naive(&self, number: usize) -> Result<String> {
        let order_id = format!("order-{number}");
        let charge = ChargeRequest {
            pay_id: format!("pay-{number}"),
            order_id: order_id.clone(),
            amount_minor: PRICE_MINOR,
            currency: "CNY".into(),
            callback_url: format!("http://{}/gateway/callback", self.at.orders),
        };
        let merchant = MerchantKey { secret: Secret::new(GATEWAY_SECRET), clock: Clock::system() };
        let gateway = GatewayClient::new(format!("http://{}", self.at.gateway), merchant);
        retry("the charge", || async { anyhow::Ok(gateway.charge(&charge).await?) }).await?;
        Ok(order_id)
    }

    /// The buyer repeats requests that fail. The verdict of the previous payment is sent after its callback has returned, so
    /// a process may die at that verdict while this order is placed.
    async fn pay_transactional(&self, tables: &RedPacketAuditor) -> Result<String> {
        let order_id = until("a new order", || async { self.buyer.place(self.at.orders, "tea").await.ok() }).await?;
        self.wait_for_scheduled_close(&order_id).await?;
        let path = format!("/orders/{order_id}/pay");
        let charged = || async {
            // A repeated request continues the same payment. Only the gateway's table says whether it has charged.
            let _ = self.buyer.post(self.at.orders, &path, &Value::Null).await;
            tables.paid().await.ok()?.contains(&order_id).then_some(())
        };
        until("the charge", charged).await?;
        Ok(order_id)
    }

    /// The verdict of a new order is sent in the background. Crash points count their visits, so it must precede the payment.
    async fn wait_for_scheduled_close(&self, order_id: &str) -> Result<()> {
        let admin = Admin::new(ClientOptions::new(self.at.name_server.to_string()))?;
        let is_scheduled = || async {
            let explained = Box::pin(admin.explain(order_id, Some(events::ORDER_CLOSE_DUE))).await.ok()?;
            explained.timeline.iter().any(|step| step.stage == Stage::Delayed).then_some(())
        };
        let scheduled = until("the close of the order to be scheduled", is_scheduled).await;
        admin.client().close();
        scheduled
    }

    /// The broker's crash points count appends and flushes. The verdict of a payment and the expiry of its packet are appended
    /// after the callback has returned, so they would mix with the appends of the next order.
    async fn wait_for_appends(&self, number: usize, tables: &RedPacketAuditor) -> Result<()> {
        wait_for_packets(tables).await?;
        // The broker dies at the second commit, so only the first order's expiry counts.
        if number == 0 {
            let expiry = TopicSubscription { group: red_packets::EXPIRY_GROUP, ..self.queue() };
            expiry.wait_until_drained().await?;
        }
        Ok(())
    }

    /// Waits until nothing is in progress any more.
    async fn settle(&self, tables: &RedPacketAuditor) -> Result<()> {
        if self.variant == ShopVariant::Transactional {
            wait_for_packets(tables).await?;
        }
        self.queue().wait_until_drained().await
    }

    fn orders(&self) -> ProcessSpec {
        match self.variant {
            ShopVariant::Naive => self.programs.naive_orders(),
            ShopVariant::Transactional => {
                let orders = self.programs.orders().env("CHECK_INTERVAL_MS", CHECK_INTERVAL_MS);
                orders.env("TRANSACTION_DEADLINE_MS", TRANSACTION_DEADLINE_MS)
            }
        }
    }

    fn red_packets(&self) -> ProcessSpec {
        match self.variant {
            ShopVariant::Naive => self.programs.naive_red_packets(),
            ShopVariant::Transactional => self.programs.red_packets(),
        }
    }

    fn queue(&self) -> TopicSubscription {
        let group = match self.variant {
            ShopVariant::Naive => super::naive::GROUP,
            ShopVariant::Transactional => red_packets::GROUP,
        };
        TopicSubscription { name_server: self.at.name_server, topic: events::ORDER_PAID, group }
    }
}

/// Returns the seconds from the crash until all orders paid before it have their packets. `None` if some are still
/// missing once everything has settled.
async fn measure_heal_time(
    crashed: oneshot::Receiver<Instant>,
    tables: RedPacketAuditor,
    settled: CancellationToken,
) -> Result<Option<f64>> {
    let Ok(crashed) = crashed.await else { return Ok(None) };
    let paid = tables.paid().await?;
    loop {
        let is_last_check = settled.is_cancelled();
        if all_have_packets(&paid, &tables).await? {
            return Ok(Some(crashed.elapsed().as_secs_f64()));
        }
        if is_last_check {
            return Ok(None);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits long enough for a checkback. A packet that is still missing is no error here, because the count reports it.
async fn wait_for_packets(tables: &RedPacketAuditor) -> Result<()> {
    let deadline = Instant::now() + TIMEOUT;
    while Instant::now() < deadline && !all_have_packets(&tables.paid().await?, tables).await? {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

async fn all_have_packets(paid: &[String], tables: &RedPacketAuditor) -> Result<bool> {
    let packets = tables.packets().await?;
    Ok(paid.iter().all(|order| packets.contains_key(order)))
}
