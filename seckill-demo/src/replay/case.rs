//! Replays one crash point in one variant. It starts the processes, pays a few orders, lets one process die at the
//! point, restarts it, and counts once everything has settled.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use futures_util::FutureExt;
use jiff::Timestamp;
use mq_admin::Admin;
use mq_admin::explain::Stage;
use mq_client::ClientOptions;
use order_service::orders::service::COUPONS_GROUP;
use order_service::red_packets;
use shop_platform::clock::Clock;
use shop_platform::events;
use shop_platform::gateway::{GatewayClient, GatewayOptions, NewPayment};
use shop_platform::http::http_client;
use shop_platform::signature::Secret;
use shop_simulators::gateway::CARD;
use thiserror::Error;

use super::outcome::{LostDiskRepair, PRICE_MINOR, RedPacketAudit};
use super::points::{AFTER_COMMIT, ASYNC_FLUSH, CrashKind, CrashPoint, CrashTarget, NEVER_PAID, ShopVariant};
use super::processes::{CrashScenarioProcesses, PlannedCrash};
use super::timeline::{OrderStep, read_story};
use super::{repair, tables};
use crate::stack::api_client::ApiClient;
use crate::stack::group::{REPLICAS, ReplicaGroup};
use crate::stack::ports::PortAllocator;
use crate::stack::process::{LogSink, ProcessSpec};
use crate::stack::programs::{GATEWAY_API_KEY, GATEWAY_WEBHOOK_SECRET, ProcessSpecFactory, StackAddresses};
use crate::stack::ready::ReadinessProbe;
use crate::stack::shop::{retry, until};
use crate::stack::{products, topics};

/// The first check comes after a second, and then one every second. The report and the page say so.
const FAST_CHECKS: &str = "transactionTimeOut=1000\ntransactionCheckInterval=1000\n";
const SMALL_FILES: &str = "mappedFileSizeCommitLog=16777216\n";
/// The interval is long, so that the power cut precedes the next flush on a slow machine too.
const RARE_FLUSHES: &str = "flushDiskType=ASYNC_FLUSH\nflushIntervalCommitLog=600000\n";
/// The services get the broker's check interval, and a short deadline for transactions that died.
const CHECK_INTERVAL_MS: &str = "1000";
const TRANSACTION_DEADLINE_MS: &str = "5000";
/// A busy machine may cause an election before the master has reached its point. Then the case starts again.
const MAX_ATTEMPTS: u32 = 3;

#[derive(Debug, Error)]
#[error("another replica was elected before the master reached its crash point")]
struct EarlyElectionError;

pub(super) struct CaseResult {
    pub(super) audit: RedPacketAudit,
    /// The steps of the order that has crashed between its commit and its verdict. Empty in all other cases.
    pub(super) story: Vec<OrderStep>,
    /// Only Checkback's case of the lost disk without replicas has a repair. `audit` is the state before it.
    pub(super) repair: Option<LostDiskRepair>,
}

/// Runs the case in `dir` and counts.
pub(super) async fn run(point: &CrashPoint, variant: ShopVariant, orders: usize, dir: &Path) -> Result<CaseResult> {
    for _ in 1..MAX_ATTEMPTS {
        match run_once(point, variant, orders, dir).await {
            Err(error) if error.is::<EarlyElectionError>() => tokio::fs::remove_dir_all(dir).await?,
            result => return result,
        }
    }
    run_once(point, variant, orders, dir).await
}

async fn run_once(point: &CrashPoint, variant: ShopVariant, orders: usize, dir: &Path) -> Result<CaseResult> {
    let case = CrashScenarioRunner::new(point.target, variant, dir)?;
    let outcome = if point.crash == CrashKind::LostDisk {
        Box::pin(case.lose_disk(orders)).await
    } else {
        Box::pin(case.run(point, orders)).await
    };
    outcome.with_context(|| format!("{variant:?}, {}: {}: see {}/log", point.target, point.name, dir.display()))
}

pub(super) struct CrashScenarioRunner {
    variant: ShopVariant,
    pub(super) at: StackAddresses,
    /// `None` if the case has a single broker.
    group: Option<ReplicaGroup>,
    _ports: PortAllocator,
    pub(super) programs: ProcessSpecFactory,
    log: LogSink,
    pub(super) buyer: ApiClient,
}

impl CrashScenarioRunner {
    pub(super) fn new(target: CrashTarget, variant: ShopVariant, dir: &Path) -> Result<Self> {
        ensure!(!dir.exists(), "{} has the files of an earlier replay: remove it, or change --data", dir.display());
        let mut ports = PortAllocator::default();
        let at = StackAddresses::choose(|_, _, _| ports.any())?;
        let group =
            (target == CrashTarget::Master).then(|| ReplicaGroup::choose(&at, |_, _, _| ports.any())).transpose()?;
        Ok(Self {
            variant,
            at,
            group,
            _ports: ports,
            programs: ProcessSpecFactory::new(dir, at)?,
            log: LogSink::file(&dir.join("log")),
            buyer: ApiClient::user(&http_client(), "replay"),
        })
    }

    async fn run(&self, point: &CrashPoint, orders: usize) -> Result<CaseResult> {
        let settings = [FAST_CHECKS, if point.name == ASYNC_FLUSH { RARE_FLUSHES } else { "" }].concat();
        let mut processes = Box::pin(self.start(Some(self.plan_crash(point)?), &settings)).await?;
        let mut crashed_order = None;
        if self.variant == ShopVariant::Transactional {
            self.start_consumer(&mut processes).await?;
            crashed_order = Some(self.drive_shop(point, orders).await?);
        } else {
            for number in 0..orders {
                self.pay_rival(number).await?;
            }
            // The consumer starts after all payments. Otherwise a broker's crash could cause redeliveries, or the
            // consumer could read a message before the power cut loses it.
            self.start_consumer(&mut processes).await?;
        }
        if let Err(error) = processes.wait_for_restart().await {
            if let Some(group) = &self.group {
                ensure!(group.master().await?.name == REPLICAS[0], EarlyElectionError);
            }
            return Err(error);
        }
        let audit = self.audit().await?;
        let story = match crashed_order {
            Some(order_id) if point.name == AFTER_COMMIT => Box::pin(self.story(&order_id)).await?,
            _ => Vec::new(),
        };
        processes.stop().await?;
        Ok(CaseResult { audit, story, repair: None })
    }

    /// Waits until the red packet service has read everything, and audits the tables.
    async fn audit(&self) -> Result<RedPacketAudit> {
        self.wait_until_drained(red_packets::GROUP).await?;
        tables::audit(&self.programs).await
    }

    /// Reads the order's steps once its other consumer has run too, so that every run reads the same timeline.
    async fn story(&self, order_id: &str) -> Result<Vec<OrderStep>> {
        self.wait_until_drained(COUPONS_GROUP).await?;
        let admin = self.admin()?;
        let story = retry("the order's timeline", || read_story(&admin, order_id)).await?;
        admin.client().close();
        Ok(story)
    }

    /// Pays all orders while the consumer is down. The broker then loses its disk, and the consumer reads what is left.
    async fn lose_disk(&self, orders: usize) -> Result<CaseResult> {
        let mut processes = Box::pin(self.start(None, FAST_CHECKS)).await?;
        let since = Timestamp::now();
        let mut paid_orders = Vec::new();
        for number in 0..orders {
            if self.variant == ShopVariant::Transactional {
                let order_id = self.pay_shop().await?;
                self.wait_for_stage(&order_id, events::ORDER_EVENTS, Stage::Visible).await?;
                paid_orders.push(order_id);
            } else {
                self.pay_rival(number).await?;
            }
        }
        if let Some(group) = &self.group {
            ensure!(group.master().await?.name == REPLICAS[0], EarlyElectionError);
        }
        processes.kill(if self.group.is_some() { REPLICAS[0] } else { "broker" }).await?;
        tokio::fs::remove_dir_all(self.programs.file("store")).await?;
        if let Some(group) = &self.group {
            group.successor_of(REPLICAS[0]).await?;
        } else {
            processes.start(self.programs.broker(SMALL_FILES)?, self.at.broker_probe()).await?;
            topics::create(self.at.name_server, &events::TOPICS).await?;
        }
        self.start_consumer(&mut processes).await?;
        let audit = self.audit().await?;
        let mut repair = None;
        if self.variant == ShopVariant::Transactional && self.group.is_none() {
            repair = Some(Box::pin(self.repair(paid_orders, since)).await?);
        }
        processes.stop().await?;
        Ok(CaseResult { audit, story: Vec::new(), repair })
    }

    /// Finds the lost orders, publishes their events again, and audits the tables.
    async fn repair(&self, mut paid_orders: Vec<String>, since: Timestamp) -> Result<LostDiskRepair> {
        paid_orders.sort();
        let listed_orders = repair::list_lost_orders(&self.programs, since).await?;
        repair::republish(&self.programs, since).await?;
        self.wait_for_packets().await;
        Ok(LostDiskRepair { paid_orders, listed_orders, audit: self.audit().await? })
    }

    fn plan_crash(&self, point: &CrashPoint) -> Result<PlannedCrash> {
        let victim = match point.target {
            CrashTarget::Producer => "orders",
            CrashTarget::Broker => "broker",
            CrashTarget::Master => REPLICAS[0],
            CrashTarget::Consumer => "red-packets",
        };
        let while_down = match self.group {
            Some(group) => async move { group.successor_of(victim).await.map(drop) }.boxed(),
            None if point.name == NEVER_PAID => refund_last_charge(self.programs.clone(), self.gateway()?).boxed(),
            None => async { anyhow::Ok(()) }.boxed(),
        };
        let failpoints = point.failpoint(self.variant).context("this variant has no such point")?;
        Ok(PlannedCrash { victim, failpoints, while_down })
    }

    /// Starts all processes but the consumer. `settings` are lines of a `broker.conf`.
    pub(super) async fn start(&self, crash: Option<PlannedCrash>, settings: &str) -> Result<CrashScenarioProcesses> {
        let Self { programs, at, .. } = self;
        let settings = [SMALL_FILES, settings].concat();
        let mut processes = CrashScenarioProcesses::new(crash, self.log.clone());
        processes.start(programs.gateway(), ReadinessProbe::Http(at.gateway)).await?;
        if let Some(group) = &self.group {
            for (program, probe) in group.prepare(programs, &settings).await? {
                processes.start(program, probe).await?;
            }
            group.all_in_sync().await?;
        } else {
            processes.start(programs.broker(&settings)?, at.broker_probe()).await?;
        }
        if self.variant == ShopVariant::Transactional {
            topics::create(at.name_server, &events::TOPICS).await?;
            processes.start(with_fast_checks(programs.orders()), ReadinessProbe::Http(at.orders)).await?;
            products::fill(at.orders).await?;
        } else {
            topics::create(at.name_server, &[events::ORDER_EVENTS]).await?;
            processes.start(programs.rival_orders().args(self.variant_flag()), ReadinessProbe::Http(at.orders)).await?;
        }
        Ok(processes)
    }

    pub(super) async fn start_consumer(&self, processes: &mut CrashScenarioProcesses) -> Result<()> {
        let program = if self.variant == ShopVariant::Transactional {
            with_fast_checks(self.programs.red_packets())
        } else {
            self.programs.rival_red_packets().args(self.variant_flag())
        };
        processes.start(program, ReadinessProbe::Http(self.at.red_packets)).await
    }

    fn variant_flag(&self) -> Option<String> {
        self.variant.to_possible_value().map(|value| format!("--variant={}", value.get_name()))
    }

    /// Places and pays the orders. A failpoint fires after a fixed number of passes, so the first order's messages must
    /// all be stored before the second order begins. Returns the id of the second order.
    async fn drive_shop(&self, point: &CrashPoint, orders: usize) -> Result<String> {
        let first = self.pay_shop().await?;
        self.wait_for_stage(&first, events::PACKET_DUE, Stage::Delayed).await?;
        let second = self.pay_shop().await?;
        if point.name == NEVER_PAID {
            // The audit must follow the checkback, because a wrong commit would give this unpaid order a red packet.
            self.wait_for_stage(&second, events::ORDER_EVENTS, Stage::Verdict).await?;
        } else if point.target == CrashTarget::Broker {
            self.wait_for_packets().await;
        }
        for _ in 2..orders {
            self.pay_shop().await?;
        }
        self.wait_for_packets().await;
        Ok(second)
    }

    async fn pay_rival(&self, number: usize) -> Result<()> {
        let order_id = format!("order-{number}");
        let new = NewPayment { order_id: &order_id, amount_minor: PRICE_MINOR, currency: "CNY", method: CARD };
        let gateway = self.gateway()?;
        let charge = || async { anyhow::Ok(gateway.confirm(&gateway.create(new, &order_id).await?, None).await?) };
        retry("the charge", charge).await?;
        self.wait_for_webhooks().await?;
        let waiting = || tables::numbers(&self.programs, "orders", "SELECT count(*) FROM outbox");
        until("the outbox to be empty", || async { (waiting().await.ok()? == [0]).then_some(()) }).await
    }

    /// The buyer repeats requests that fail. The verdict of the previous payment is sent after its webhook has returned, so
    /// a process may die at that verdict while this order is placed.
    pub(super) async fn pay_shop(&self) -> Result<String> {
        let order_id = until("a new order", || async { self.buyer.place(self.at.orders, "tea").await.ok() }).await?;
        // The verdict of a new order is sent in the background, and must precede the payment.
        self.wait_for_stage(&order_id, events::ORDER_CLOSE_DUE, Stage::Delayed).await?;
        let charged = || async {
            // A repeated request continues the same payment. Only the gateway's table says whether it has charged.
            let _ = self.buyer.pay(self.at.orders, &order_id).await;
            tables::charges(&self.programs).await.ok()?.iter().any(|charge| charge.order_id == order_id).then_some(())
        };
        until("the charge", charged).await?;
        self.wait_for_webhooks().await?;
        Ok(order_id)
    }

    async fn wait_for_webhooks(&self) -> Result<()> {
        let pending = "SELECT count(*) FROM events WHERE acknowledged_ms IS NULL";
        let acknowledged =
            || async { (tables::numbers(&self.programs, "gateway", pending).await.ok()? == [0]).then_some(()) };
        until("the gateway's webhooks to be acknowledged", acknowledged).await
    }

    async fn wait_for_stage(&self, order_id: &str, topic: &str, stage: Stage) -> Result<()> {
        let admin = self.admin()?;
        let is_reached = || async {
            let explained = Box::pin(admin.explain(order_id, Some(topic))).await.ok()?;
            explained.timeline.iter().any(|step| step.stage == stage).then_some(())
        };
        until(&format!("{topic} of order {order_id} to reach the stage {stage:?}"), is_reached).await?;
        admin.client().close();
        Ok(())
    }

    /// Waits long enough for a checkback. A packet that is still missing is no error here, because the audit reports it.
    async fn wait_for_packets(&self) {
        let issued = || async { tables::audit(&self.programs).await.ok().filter(|audit| audit.lost_minor == 0) };
        let _ = until("the red packets", issued).await;
    }

    /// Waits until the group has acknowledged every event, so that no further delivery can change its tables.
    pub(super) async fn wait_until_drained(&self, group: &str) -> Result<()> {
        let admin = self.admin()?;
        let expected = [(group.to_owned(), events::ORDER_EVENTS.to_owned())];
        let drained = || async {
            // A topic without a route has no queues, and its lag would count as zero.
            admin.route(events::ORDER_EVENTS).await?;
            let lags = admin.lags(&expected).await?;
            let unread = lags.iter().find(|lag| lag.group == group && lag.topic == events::ORDER_EVENTS);
            let unread = unread.map_or(0, |lag| lag.messages);
            ensure!(unread == 0, "{unread} messages are unread");
            anyhow::Ok(())
        };
        retry(&format!("{group} to consume the events"), drained).await?;
        admin.client().close();
        Ok(())
    }

    /// Returns a new client, which has no stale route to a dead master.
    pub(super) fn admin(&self) -> Result<Admin> {
        Ok(Admin::new(ClientOptions::new(self.at.name_server.to_string()))?)
    }

    fn gateway(&self) -> Result<GatewayClient> {
        let options = GatewayOptions {
            url: format!("http://{}", self.at.gateway),
            api_key: Secret::new(GATEWAY_API_KEY),
            webhook_secret: Secret::new(GATEWAY_WEBHOOK_SECRET),
        };
        GatewayClient::new(options, Clock::system())
    }
}

fn with_fast_checks(service: ProcessSpec) -> ProcessSpec {
    service.env("CHECK_INTERVAL_MS", CHECK_INTERVAL_MS).env("TRANSACTION_DEADLINE_MS", TRANSACTION_DEADLINE_MS)
}

async fn refund_last_charge(programs: ProcessSpecFactory, gateway: GatewayClient) -> Result<()> {
    let charge = tables::charges(&programs).await?.pop().context("the gateway has no charge")?;
    retry("the refund", || async { anyhow::Ok(gateway.refund(&charge.id, charge.amount_minor, &charge.id).await?) })
        .await
}
