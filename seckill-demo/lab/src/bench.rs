//! `shop-lab bench`: how many orders a second the whole shop places, pays and rewards with a red packet, on PostgreSQL.

use std::io::Write;
use std::process::ExitCode;
use std::time::Instant;

use anyhow::{Context, Result, bail};
use futures_util::{StreamExt, TryStreamExt, stream};
use mq_testkit::database::{self, DatabaseServer};
use order_service::red_packets::packets;
use sea_orm::{ConnectionTrait, DatabaseConnection, EntityTrait, PaginatorTrait};
use seckill_demo::stack::api_client::ApiClient;
use seckill_demo::stack::control::SupervisorHandle;
use seckill_demo::stack::database::{DATABASES, DatabaseKind, SERVICE_PLACEHOLDER};
use seckill_demo::stack::process::LogSink;
use seckill_demo::stack::programs::StackAddresses;
use seckill_demo::stack::shop::until;
use seckill_demo::stack::up::{BrokerNodeCount, ShopProcessStack, StackOptions, TimeToPay};
use serde_json::Value;
use shop_platform::database::connect;
use shop_platform::http::http_client;
use tokio_util::sync::CancellationToken;

use crate::config::BenchArgs;

/// These orders open the connections and wait for the consumers' first rebalance.
const WARMUP_ORDERS: u64 = 200;
/// Enough to keep every pool of connections busy.
const CONCURRENT_BUYERS: usize = 64;
const PRODUCTS: [&str; 3] = ["tea", "book", "phone"];

pub async fn run(args: BenchArgs, shutdown: CancellationToken) -> Result<ExitCode> {
    let postgres = start_postgres().await?;
    let data = tempfile::Builder::new().prefix("checkback-bench-").tempdir()?;
    let options = StackOptions {
        is_exposed: false,
        redis_url: None,
        name_server: None,
        nodes: BrokerNodeCount::One,
        brokers: 1,
        broker_settings: String::new(),
        program_directory: None,
        database: DatabaseKind::default(),
        database_url: Some(postgres.url(Some(SERVICE_PLACEHOLDER))),
        time_to_pay: TimeToPay::FOR_PEOPLE,
        packet_seconds: None,
        log: LogSink::Terminal,
    };
    let mut stack = Box::pin(ShopProcessStack::start(data.path(), options)).await?;
    let packets_db = connect(&stack.programs.database_url("red-packets")).await?;
    let measuring = Box::pin(measure(stack.at, stack.control.clone(), packets_db, args.orders));
    let measured = tokio::select! {
        measured = measuring => measured,
        ended = stack.run_until(&shutdown) => match ended {
            Ok(()) => bail!("the benchmark was stopped before its end"),
            Err(error) => Err(error),
        },
    };
    stack.stop().await?;
    measured.map(|()| ExitCode::SUCCESS)
}

async fn start_postgres() -> Result<DatabaseServer> {
    // Analytics reads a replication slot.
    let start = || DatabaseServer::start(database::DatabaseKind::Postgres, &[("wal_level", "logical")]);
    let server = tokio::task::spawn_blocking(start).await??;
    let db = connect(&server.url(None)).await?;
    for name in DATABASES {
        db.execute_unprepared(&format!("CREATE DATABASE \"{name}\"")).await?;
    }
    Ok(server)
}

async fn measure(
    at: StackAddresses,
    control: SupervisorHandle,
    packets_db: DatabaseConnection,
    orders: u64,
) -> Result<()> {
    buy(at, &packets_db, WARMUP_ORDERS).await?;
    let before = cpu_ticks(&control)?;
    let started = Instant::now();
    buy(at, &packets_db, orders).await?;
    let rate = orders as f64 / started.elapsed().as_secs_f64();
    let after = cpu_ticks(&control)?;

    let mut out = std::io::stdout();
    writeln!(
        out,
        "{rate:.0} orders a second are placed, paid and have their red packet.\n\nShares of all processors:"
    )?;
    let used: Vec<_> = after.iter().zip(before).map(|((name, after), (_, before))| (name, after - before)).collect();
    let total: f64 = used.iter().map(|(_, ticks)| ticks).sum();
    for (name, ticks) in used {
        writeln!(out, "{:5.1} %  {name}", 100.0 * ticks / total)?;
    }
    Ok(())
}

/// Places and pays the orders, and waits for their red packets.
async fn buy(at: StackAddresses, packets_db: &DatabaseConnection, orders: u64) -> Result<()> {
    let expected = packets::Entity::find().count(packets_db).await? + orders;
    let http = http_client();
    let purchases = (0..orders).zip(PRODUCTS.into_iter().cycle()).map(|(number, product)| {
        let buyer = ApiClient::user(&http, &format!("buyer-{number}"));
        async move {
            let order = buyer.place(at.orders, product).await?;
            buyer.post(at.orders, &format!("/orders/{order}/pay"), &Value::Null).await.map(drop)
        }
    });
    stream::iter(purchases).buffer_unordered(CONCURRENT_BUYERS).try_collect::<()>().await?;
    let all_issued = || async { (packets::Entity::find().count(packets_db).await.ok()? == expected).then_some(()) };
    until("the red packets", all_issued).await
}

/// Splits the time of all processors since the machine's start by its use. `man 5 proc` describes the fields.
fn cpu_ticks(control: &SupervisorHandle) -> Result<Vec<(&'static str, f64)>> {
    let mut ticks = vec![("idle, or waiting for the disk", sum_fields("/proc/stat", 4, 2)?)];
    for part in control.parts() {
        let pid = part.pid.with_context(|| format!("{} does not run", part.name))?;
        ticks.push((part.name, sum_fields(&format!("/proc/{pid}/stat"), 13, 2)?));
    }
    ticks.push(("the buyers", sum_fields("/proc/self/stat", 13, 2)?));
    let known: f64 = ticks.iter().map(|(_, ticks)| ticks).sum();
    ticks.push(("PostgreSQL and all other processes", sum_fields("/proc/stat", 1, 8)? - known));
    Ok(ticks)
}

fn sum_fields(path: &str, first: usize, count: usize) -> Result<f64> {
    let text = std::fs::read_to_string(path).with_context(|| format!("cannot read {path}"))?;
    let fields = text.split_whitespace().skip(first).take(count);
    Ok(fields.map(str::parse::<f64>).sum::<Result<f64, _>>()?)
}
