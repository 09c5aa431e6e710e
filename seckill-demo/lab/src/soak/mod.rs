//! The soak: the whole shop under load, while its processes are killed at random and its gateway fails. At the end a checker
//! compares the tables of all services.

mod actions;
mod buyers;
pub mod checker;
mod client;
pub mod command;
mod flash_sales;
mod gateway_faults;
mod kills;
mod quiescence;
pub mod snapshot;

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, bail};
use seckill_demo::stack::database::DatabaseKind;
use seckill_demo::stack::process::LogSink;
use seckill_demo::stack::shop::until;
use seckill_demo::stack::storage::{ShopDatabases, all_rows};
use seckill_demo::stack::up::{BrokerNodeCount, ShopProcessStack, StackOptions, TimeToPay};
use tokio_util::sync::CancellationToken;

use self::checker::InvariantResult;
use self::snapshot::ShopSnapshot;

/// The time to pay is short, so that an order's close timer finds most lost webhooks before a reconciliation does.
const SECONDS_TO_PAY: u32 = 10;

#[derive(Clone, Debug)]
pub struct SoakReport {
    /// How often each part was killed, by name.
    pub kills: Vec<(String, usize)>,
    /// How often each fault of the gateway has happened, by name.
    pub gateway_faults: Vec<(&'static str, usize)>,
    /// How long the shop took to settle once the load had ended.
    pub settled_in: Duration,
    pub results: Vec<InvariantResult>,
}

#[derive(Clone, Debug)]
pub struct SoakOptions {
    /// How long there is load.
    pub time: Duration,
    /// Cancelling it ends the load early.
    pub stop_load: CancellationToken,
    /// The limit for a shop that does not settle after the load.
    pub settle_timeout: Duration,
    /// Decides what buyers do and what is killed when.
    pub seed: u64,
    pub database: DatabaseKind,
    /// A running name server. Without one, the soak starts a broker, and kills it too.
    pub name_server: Option<SocketAddr>,
}

/// Runs the shop in `data` under load, and checks its tables.
pub async fn run(data: &Path, options: SoakOptions, shutdown: &CancellationToken) -> Result<SoakReport> {
    let SoakOptions { time, stop_load, settle_timeout, seed, database, name_server } = options;
    let log = LogSink::file(&data.join("log"));
    let parts = StackOptions {
        uses_outbox: false,
        is_exposed: false,
        redis_url: None,
        name_server,
        nodes: BrokerNodeCount::One,
        brokers: 1,
        broker_settings: String::new(),
        program_directory: None,
        database,
        database_url: None,
        time_to_pay: TimeToPay { seconds: SECONDS_TO_PAY },
        packet_seconds: None,
        log,
    };
    let mut stack = ShopProcessStack::start(data, parts).await?;
    let at = stack.at;
    let (programs, redis) = (stack.programs.clone(), stack.redis_url.clone());
    let soaking = async {
        let timer = async {
            stop_load.run_until_cancelled(tokio::time::sleep(time)).await;
            stop_load.cancel();
        };
        let ((), receipts, admitted, kills) = tokio::join!(
            timer,
            buyers::buy(at, seed, &stop_load),
            flash_sales::sell(at, seed, &stop_load),
            kills::kill(data, &redis, at.gateway, seed, &stop_load),
        );
        // The database may have been killed last.
        let open = || async {
            let databases = ShopDatabases::open(&programs).await.ok()?;
            ShopSnapshot::read(&databases, Vec::new()).await.is_ok().then_some(databases)
        };
        let databases = until("the tables of all services", open).await?;
        let settle = || quiescence::settle(at, &databases, &receipts, &admitted, settle_timeout);
        let (settled_in, mut results) = settle().await?;
        // The first check comes before the repetition, which would make up for a lost message.
        if results.iter().all(InvariantResult::holds) {
            quiescence::repeat_events(at).await?;
            (_, results) = settle().await?;
        }
        let payments = all_rows(&databases.gateway).await?;
        let keys = all_rows(&databases.gateway).await?;
        let gateway_faults = gateway_faults::count(&payments, all_rows(&databases.gateway).await?, &keys);
        anyhow::Ok(SoakReport { kills: kills?, gateway_faults, settled_in, results })
    };
    let report = tokio::select! {
        report = soaking => report,
        ended = stack.run_until(shutdown) => match ended {
            Ok(()) => bail!("the soak was stopped before its end"),
            Err(error) => Err(error),
        },
    };
    stack.stop().await?;
    report
}
