//! `shop-lab bench`: measures the whole shop on PostgreSQL.

use std::collections::HashMap;
use std::io::{Write, stdout};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use futures_util::{StreamExt, TryStreamExt, stream};
use mq_admin::Admin;
use mq_client::Producer;
use mq_testkit::database::{self, DatabaseServer};
use mq_testkit::postgres_counter::CountingProxy;
use sea_orm::{ConnectionTrait, DatabaseConnection, DbBackend, Statement};
use seckill_demo::stack::api_client::{ApiClient, by_card};
use seckill_demo::stack::control::SupervisorHandle;
use seckill_demo::stack::database::{DATABASES, DatabaseKind, SERVICE_PLACEHOLDER};
use seckill_demo::stack::process::LogSink;
use seckill_demo::stack::programs::StackAddresses;
use seckill_demo::stack::up::{BrokerNodeCount, ShopProcessStack, StackOptions, TimeToPay};
use serde_json::{Value, json};
use shop_platform::database::connect;
use shop_platform::events::{self, Purchase};
use shop_platform::http::http_client;
use shop_platform::sales::PURCHASES_GROUP;
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use crate::config::BenchArgs;
use crate::crowd;

/// These orders open the connections and wait for the consumers' first rebalance.
const WARMUP_ORDERS: u64 = 200;
/// Enough to keep every pool of connections busy.
const CONCURRENT_BUYERS: usize = 64;
const PRODUCTS: [&str; 3] = ["tea", "book", "phone"];
const SIMULATORS: &[&str] = &["gateway", "partners"];
/// Purchases are much faster than complete orders, so their backlog must be longer for a stable result.
const PURCHASES_PER_ORDER: u64 = 10;
const CROWD_UNITS: u32 = 1_000;
const BUYERS_PER_UNIT: u32 = 100;
const LATENCY_SAMPLES: usize = 21;
const IDLE: &str = "idle, or waiting for the disk";
const BUYERS: &str = "the buyers";
const SIMULATOR_SESSIONS: &str = "the simulators' sessions in PostgreSQL";
/// The unit of CPU times in /proc.
const TICK_MS: f64 = 10.0;
const TIMEOUT: Duration = Duration::from_secs(600);
/// One query is polled at a time, and only after the buyers are done, so polling takes little CPU from the shop.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A database, and a query that counts orders in it.
type CountQuery = (&'static str, &'static str);
const REWARDED: CountQuery = ("red-packets", "SELECT count(*) FROM red_packets");
const EXPIRED: CountQuery = ("red-packets", "SELECT count(*) FROM red_packets WHERE state = 'expired'");
const PURCHASED: CountQuery = ("orders", "SELECT initial_units - left_units FROM sales WHERE id = 'bench'");
const CROWD_PURCHASES: CountQuery = ("orders", "SELECT count(*) FROM purchases WHERE sale_id = 'crowd'");
const CROWD_ORDERS: CountQuery = ("orders", "SELECT count(*) FROM orders WHERE sale_id = 'crowd'");
const COMPLETE: [CountQuery; 6] = [
    REWARDED,
    ("points", "SELECT count(*) FROM points_entries"),
    ("orders", "SELECT count(*) FROM coupons"),
    ("orders", "SELECT count(*) FROM orders WHERE state = 'shipped'"),
    ("partners", "SELECT count(*) / 4 FROM texts"),
    ("analytics", "SELECT count(*) FROM seen_orders WHERE state = 'shipped'"),
];

pub async fn run(args: BenchArgs, shutdown: CancellationToken) -> Result<ExitCode> {
    for is_counting in [false, true] {
        Box::pin(run_pass(is_counting, args.orders, &shutdown)).await?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Starts a new shop, and prints the results of [`Shop::count_database_work`] or of [`Shop::measure_speed`].
async fn run_pass(is_counting: bool, orders: u64, shutdown: &CancellationToken) -> Result<()> {
    // Analytics reads a replication slot.
    let start = || DatabaseServer::start(database::DatabaseKind::Postgres, &[("wal_level", "logical")]);
    let postgres = tokio::task::spawn_blocking(start).await??;
    let root = connect(&postgres.url(None)).await?;
    let mut databases = HashMap::new();
    for name in DATABASES {
        root.execute_unprepared(&format!("CREATE DATABASE \"{name}\"")).await?;
        databases.insert(name, connect(&postgres.url(Some(name))).await?);
    }
    let url = postgres.url(Some(SERVICE_PLACEHOLDER));
    let proxy = CountingProxy::start(&url, SIMULATORS)?;
    // An order's close timer and packet timer fire during the counting pass, but not while the speed is measured.
    let (url, timer_seconds) = if is_counting { (proxy.url.clone(), 10) } else { (url, 86_400) };
    let data = tempfile::Builder::new().prefix("checkback-bench-").tempdir()?;
    crowd::add_static_file(data.path())?;
    let options = StackOptions {
        uses_outbox: false,
        is_exposed: false,
        redis_url: None,
        name_server: None,
        nodes: BrokerNodeCount::One,
        brokers: 1,
        broker_settings: String::new(),
        program_directory: None,
        database: DatabaseKind::default(),
        database_url: Some(url),
        time_to_pay: TimeToPay { seconds: timer_seconds },
        packet_seconds: Some(timer_seconds),
        log: LogSink::Terminal,
    };
    let mut stack = Box::pin(ShopProcessStack::start(data.path(), options)).await?;
    let mut shop = Shop { at: stack.at, control: stack.control.clone(), databases, paid: 0 };
    let measuring = Box::pin(async {
        shop.complete_orders(WARMUP_ORDERS).await?;
        if is_counting { shop.count_database_work(&proxy, orders).await } else { shop.measure_speed(orders).await }
    });
    let measured = tokio::select! {
        measured = measuring => measured,
        ended = stack.run_until(shutdown) => match ended {
            Ok(()) => bail!("the benchmark was stopped before its end"),
            Err(error) => Err(error),
        },
    };
    stack.stop().await?;
    measured
}

struct Shop {
    at: StackAddresses,
    control: SupervisorHandle,
    /// These connections bypass the counting proxy.
    databases: HashMap<&'static str, DatabaseConnection>,
    paid: u64,
}

impl Shop {
    /// Prints the commits, statements and round trips for each order, up to its last timer.
    async fn count_database_work(&mut self, proxy: &CountingProxy, orders: u64) -> Result<()> {
        self.wait_for(&[EXPIRED], self.paid, POLL_INTERVAL).await?;
        proxy.take_counts();
        self.complete_orders(orders).await?;
        self.wait_for(&[EXPIRED], self.paid, POLL_INTERVAL).await?;
        let [commits, statements, round_trips] = proxy.take_counts().map(|count| count as f64 / orders as f64);
        writeln!(
            stdout(),
            "For each order: {commits:.1} commits, {statements:.1} statements, {round_trips:.1} round trips"
        )?;
        Ok(())
    }

    /// Prints the rates, the latency and the CPU times.
    async fn measure_speed(&mut self, orders: u64) -> Result<()> {
        let latency_ms = self.median_packet_latency().await?.as_secs_f64() * 1000.0;
        let before = self.cpu_ticks().await?;
        let started = Instant::now();
        self.complete_orders(orders).await?;
        let rate = orders as f64 / started.elapsed().as_secs_f64();
        self.print_cpu("complete order", orders, &before).await?;
        let purchases = Box::pin(self.drain_purchases(orders * PURCHASES_PER_ORDER)).await?;
        let [crowd, static_file] = Box::pin(self.send_crowd()).await?;
        writeln!(stdout(), "{rate:8.0}  complete orders a second\n{purchases:8.0}  purchases a second become orders")?;
        writeln!(stdout(), "{latency_ms:8.0}  ms from payment to red packet on the idle shop (median)")?;
        writeln!(
            stdout(),
            "{crowd:8.0}  requests a second of a crowd\n{static_file:8.0}  requests a second for a static file"
        )?;
        writeln!(stdout(), "{:8.2}  times the rate of the static file", crowd / static_file)?;
        Ok(())
    }

    async fn cpu_ticks(&self) -> Result<Vec<(&'static str, f64)>> {
        cpu_ticks(&self.control, &self.databases["orders"]).await
    }

    /// Prints the CPU time for each of `count` items since `before`.
    async fn print_cpu(&self, item: &str, count: u64, before: &[(&str, f64)]) -> Result<()> {
        writeln!(stdout(), "CPU for each {item}:")?;
        let mut shop_ms = 0.0;
        for ((name, after), (_, before)) in self.cpu_ticks().await?.iter().zip(before) {
            let cpu_ms = (after - before) * TICK_MS / count as f64;
            if !SIMULATORS.contains(name) && ![IDLE, BUYERS, SIMULATOR_SESSIONS].contains(name) {
                shop_ms += cpu_ms;
            }
            writeln!(stdout(), "{cpu_ms:8.3}  ms  {name}")?;
        }
        writeln!(stdout(), "{shop_ms:8.3}  ms  in all, without the simulators and the buyers")?;
        Ok(())
    }

    /// Returns the requests a second of the crowd, and of as many visitors of a static file. Fails unless each unit has an order.
    async fn send_crowd(&self) -> Result<[f64; 2]> {
        let operator = ApiClient::operator(&http_client());
        let sale = json!({"id": "crowd", "product": "phone", "unit_price_minor": 79_900, "units": CROWD_UNITS});
        operator.post(self.at.sale, "/sales", &sale).await?;
        operator.post(self.at.sale, "/sales/crowd/start", &Value::Null).await?;
        let static_file = crowd::static_file_rate(self.at.proxy, CROWD_UNITS * BUYERS_PER_UNIT).await?;
        let crowd = crowd::sale_rate(self.at.proxy, "crowd", CROWD_UNITS * BUYERS_PER_UNIT).await?;
        self.wait_for(&[CROWD_PURCHASES, CROWD_ORDERS], CROWD_UNITS.into(), POLL_INTERVAL).await?;
        Ok([crowd, static_file])
    }

    async fn complete_orders(&mut self, orders: u64) -> Result<()> {
        let http = http_client();
        let at = self.at.orders;
        let purchases = (0..orders).zip(PRODUCTS.into_iter().cycle()).map(|(number, product)| {
            let buyer = ApiClient::user(&http, &format!("buyer-{number}"));
            async move {
                let order = buyer.place(at, product).await?;
                buyer.post(at, &format!("/orders/{order}/pay"), &by_card()).await.map(drop)
            }
        });
        stream::iter(purchases).buffer_unordered(CONCURRENT_BUYERS).try_collect::<()>().await?;
        self.paid += orders;
        self.wait_for(&COMPLETE, self.paid, POLL_INTERVAL).await
    }

    async fn median_packet_latency(&mut self) -> Result<Duration> {
        let buyer = ApiClient::user(&http_client(), "ada");
        let mut samples = Vec::new();
        for _ in 0..LATENCY_SAMPLES {
            let order = buyer.place(self.at.orders, "tea").await?;
            // A random pause keeps the samples out of step with the services' timers.
            tokio::time::sleep(Duration::from_millis(fastrand::u64(..250))).await;
            let started = Instant::now();
            buyer.post(self.at.orders, &format!("/orders/{order}/pay"), &by_card()).await?;
            self.paid += 1;
            self.wait_for(&[REWARDED], self.paid, Duration::from_millis(2)).await?;
            samples.push(started.elapsed());
            self.wait_for(&COMPLETE, self.paid, POLL_INTERVAL).await?;
        }
        samples.sort();
        Ok(samples[LATENCY_SAMPLES / 2])
    }

    /// Returns how many purchases of a backlog become orders in a second. The sale never opens, so it keeps epoch 0.
    async fn drain_purchases(&self, units: u64) -> Result<f64> {
        let sale = json!({"id": "bench", "product": "phone", "unit_price_minor": 79_900, "units": units});
        ApiClient::operator(&http_client()).post(self.at.orders, "/sales", &sale).await?;
        let producer = Producer::builder(self.at.name_server.to_string()).group("bench").build().await?;
        Box::pin(Admin::with_client(producer.client().clone()).clear_group_rate(PURCHASES_GROUP)).await?;
        let sends = stream::iter(0..units).map(|number| {
            let purchase_id = Uuid::now_v7().to_string();
            let user_id = format!("buyer-{number}");
            let purchase = Purchase { purchase_id, sale_id: "bench".into(), user_id, quantity: 1, epoch: 0 };
            producer.send(events::message(events::SALE_PURCHASE, &purchase.purchase_id, &purchase))
        });
        let sending = sends.buffer_unordered(CONCURRENT_BUYERS).err_into::<anyhow::Error>().try_collect::<Vec<_>>();
        self.control.while_paused("orders", sending).await?;
        let started = Instant::now();
        let before = self.cpu_ticks().await?;
        self.wait_for(&[PURCHASED], units, Duration::from_millis(10)).await?;
        let rate = units as f64 / started.elapsed().as_secs_f64();
        self.print_cpu("purchase", units, &before).await?;
        producer.client().close();
        Ok(rate)
    }

    async fn wait_for(&self, queries: &[CountQuery], expected: u64, interval: Duration) -> Result<()> {
        let started = Instant::now();
        for &(name, sql) in queries {
            loop {
                let row = self.databases[name].query_one_raw(Statement::from_string(DbBackend::Postgres, sql)).await?;
                let count: i64 = row.context("the count has no row")?.try_get_by_index(0)?;
                if count == expected.cast_signed() {
                    break;
                }
                ensure!(started.elapsed() < TIMEOUT, "`{sql}` returns {count}, and not {expected}");
                tokio::time::sleep(interval).await;
            }
        }
        Ok(())
    }
}

/// Splits the time of all processors since the machine's start by its use. `man 5 proc` describes the fields.
async fn cpu_ticks(control: &SupervisorHandle, postgres: &DatabaseConnection) -> Result<Vec<(&'static str, f64)>> {
    let mut ticks = vec![(IDLE, sum_fields("/proc/stat", 4, 2)?)];
    for part in control.parts() {
        let pid = part.pid.with_context(|| format!("{} does not run", part.name))?;
        ticks.push((part.name, sum_fields(&format!("/proc/{pid}/stat"), 13, 2)?));
    }
    let sql = format!("SELECT pid FROM pg_stat_activity WHERE datname IN ('{}')", SIMULATORS.join("', '"));
    let mut sessions = 0.0;
    for row in postgres.query_all_raw(Statement::from_string(DbBackend::Postgres, sql)).await? {
        sessions += sum_fields(&format!("/proc/{}/stat", row.try_get_by_index::<i32>(0)?), 13, 2)?;
    }
    ticks.push((SIMULATOR_SESSIONS, sessions));
    ticks.push((BUYERS, sum_fields("/proc/self/stat", 13, 2)?));
    let known: f64 = ticks.iter().map(|(_, ticks)| ticks).sum();
    ticks.push(("PostgreSQL and all other processes", sum_fields("/proc/stat", 1, 8)? - known));
    Ok(ticks)
}

fn sum_fields(path: &str, first: usize, count: usize) -> Result<f64> {
    let text = std::fs::read_to_string(path).with_context(|| format!("cannot read {path}"))?;
    let fields = text.split_whitespace().skip(first).take(count);
    Ok(fields.map(str::parse::<f64>).sum::<Result<f64, _>>()?)
}
