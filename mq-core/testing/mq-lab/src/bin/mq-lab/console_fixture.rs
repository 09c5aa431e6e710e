//! What the console's browser tests look at: the services of a small shop on a bad day, or Apache's broker. It runs until its
//! standard input ends, so it does not outlive a test.

use std::collections::{HashMap, HashSet};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Result;
use clap::Subcommand;
use mq_admin::{Admin, TopicSettings};
use mq_client::{
    ClientOptions, ConsumeAction, ConsumeFrom, Filter, InboxStatus, Message, MessageHandler, Producer, PushConsumer,
    PushConsumerBuilder, ReceivedMessage, TRACE_TOPIC, Verdict,
};
use mq_testkit::apache::{ApacheBroker, ApacheOptions, LOW_IDLE_CPU};
use mq_testkit::cluster::{TestNameServer, create_topics};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::task::spawn_blocking;

/// No test lasts this long.
const HOUR: Duration = Duration::from_secs(3_600);
/// A crowded machine may stall for seconds.
const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Subcommand)]
pub(crate) enum ConsoleFixtureKind {
    /// Runs Apache's broker, and prints the address of its name server.
    Apache { directory: PathBuf, configuration: String },
    /// Runs the services, and prints each message that they handle. The producer's database is down until a line of input comes.
    Shop { name_server: String },
}

#[tokio::main]
pub(crate) async fn run(fixture: ConsoleFixtureKind) -> Result<()> {
    match fixture {
        ConsoleFixtureKind::Apache { directory, configuration } => apache(&directory, configuration).await,
        ConsoleFixtureKind::Shop { name_server } => shop(&name_server).await,
    }
}

async fn apache(directory: &Path, configuration: String) -> Result<()> {
    let namesrv = TestNameServer::start().await?;
    let name_server = Some(namesrv.address);
    let configuration = format!("{LOW_IDLE_CPU}{configuration}");
    let options = ApacheOptions { name_server, configuration, starts_fast: true, ..ApacheOptions::new(directory) };
    let _broker = spawn_blocking(|| ApacheBroker::start(options)).await??;
    print(&format!("name server {}", namesrv.address));
    Ok(spawn_blocking(|| io::stdin().lines().for_each(drop)).await?)
}

async fn shop(name_server: &str) -> Result<()> {
    create_topics(name_server, &["ORDER_PLACED", "PRICES"], 2).await?;
    let admin = Admin::new(ClientOptions { request_timeout: TIMEOUT, ..ClientOptions::new(name_server) })?;
    for (topic, queues, kind) in
        [("ORDER_PAID", 2, "TRANSACTION"), ("PARCEL_DUE", 1, "FIFO"), ("CLOSE_DUE", 2, "DELAY")]
    {
        let attributes = Some(format!("+message.type={kind}"));
        admin.create_topic(topic, TopicSettings { attributes, ..TopicSettings::with_queues(queues) }).await?;
    }
    // A name server learns of a topic a moment after its broker.
    wait_for_routes(&admin).await;
    let is_database_up = Arc::new(AtomicBool::new(false));
    let producer = order_service(name_server, is_database_up.clone()).await?;
    send_orders(&producer).await?;
    send_payments(&producer).await?;
    let _consumers =
        [points(name_server).start().await?, shipping(name_server).start().await?, billing(name_server).start().await?];
    print("ready");
    let repair = move |_| {
        is_database_up.store(true, Ordering::Relaxed);
        print("the database is up");
    };
    Ok(spawn_blocking(|| io::stdin().lines().for_each(repair)).await?)
}

fn with_long_timeout(options: &mut ClientOptions) {
    options.request_timeout = TIMEOUT;
}

async fn wait_for_routes(admin: &Admin) {
    for topic in ["ORDER_PLACED", "PRICES", "ORDER_PAID", "PARCEL_DUE", "CLOSE_DUE"] {
        while admin.route(topic).await.is_err() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

/// Responds "unknown" to checks while its database is down.
async fn order_service(name_server: &str, is_database_up: Arc<AtomicBool>) -> Result<Producer> {
    let checker = move |_| {
        let verdict = if is_database_up.load(Ordering::Relaxed) { Verdict::Commit } else { Verdict::Unknown };
        async move { verdict }
    };
    let builder = Producer::builder(name_server).group("order-service").topics(["ORDER_PAID"]).checker(checker);
    Ok(builder
        .client_options(with_long_timeout)
        .send_timeout(TIMEOUT)
        .options(|options| options.trace = Some(TRACE_TOPIC.into()))
        .build()
        .await?)
}

/// Sends twelve orders. The parcel of the third is malformed, and the fifth and sixth are for a product without a price.
async fn send_orders(producer: &Producer) -> Result<()> {
    for number in 1..=12 {
        let key = format!("order-{number}");
        let product = if matches!(number, 5 | 6) { "lamp" } else { "tea" };
        let order = json!({ "order": number, "product": product });
        producer.send(Message::json("ORDER_PLACED", &order).key(key.clone()).tags("web")).await?;
        let parcel = if number == 3 { "<parcel order=3>".to_owned() } else { order.to_string() };
        producer.send(Message::new("PARCEL_DUE", parcel).key(format!("parcel-{number}"))).await?;
        let close = Message::json("CLOSE_DUE", &order).key(format!("close-{number}"));
        producer.send(if number == 1 { close.delay_level(18) } else { close.delay(HOUR / 4 * number) }).await?;
    }
    Ok(())
}

/// Commits the payments of four orders. Orders 7 and 8 get no verdict and are checked at once, and order 9 in an hour.
async fn send_payments(producer: &Producer) -> Result<()> {
    for number in [1, 2, 3, 4, 7, 8, 9] {
        let paid =
            Message::json("ORDER_PAID", &json!({ "order": number, "amount": 8_800 })).key(format!("order-{number}"));
        let half = producer.send_half(if matches!(number, 7 | 8) { paid } else { paid.check_after(HOUR) }).await?;
        if number <= 4 {
            producer.end(&half, Verdict::Commit).await?;
        }
    }
    Ok(())
}

fn consumer(name_server: &str, group: &'static str, topic: &str) -> PushConsumerBuilder {
    let builder = PushConsumer::builder(name_server).group(group).subscribe(topic, Filter::all());
    builder.client_options(with_long_timeout).consume_from(ConsumeFrom::First).options(|options| {
        options.trace = Some(TRACE_TOPIC.into());
        options.commit_interval = Duration::from_secs(1);
        // Apache's broker announces a reset only when a waiting pull ends.
        options.hold = Duration::from_secs(2);
        options.rebalance_interval = Duration::from_secs(1);
    })
}

/// Handles every message, and has an inbox.
fn points(name_server: &str) -> PushConsumerBuilder {
    let inbox = Arc::new(Mutex::new(HashMap::new()));
    let rows = inbox.clone();
    let look = move |message: ReceivedMessage| {
        let key = message.message_id.to_string();
        let response = match rows.lock().get(&key) {
            Some(&at) => InboxStatus::Done { key, at, effect: Some("+88 points".into()) },
            None => InboxStatus::NotThere { key },
        };
        async move { response }
    };
    let handle = each("points", move |message| {
        inbox.lock().insert(message.message_id.to_string(), message.store_timestamp);
        Ok(())
    });
    consumer(name_server, "points", "ORDER_PAID").inbox(look).concurrent(handle)
}

/// Keeps the order of its queue, so it tries a malformed parcel for ever.
fn shipping(name_server: &str) -> PushConsumerBuilder {
    let handle = each("shipping", |message| message.json::<Value>().map(drop).map_err(|error| error.to_string()));
    consumer(name_server, "shipping", "PARCEL_DUE").orderly(handle)
}

/// Dead-letters an order at once if it has no price for the product. A message in `PRICES` has a product as its key.
fn billing(name_server: &str) -> PushConsumerBuilder {
    let priced = Mutex::new(HashSet::from(["tea".to_owned()]));
    let handle = each("billing", move |message| {
        if message.topic == "PRICES" {
            priced.lock().extend(message.keys().map(str::to_owned));
            return Ok(());
        }
        let order: Value = message.json().map_err(|error| error.to_string())?;
        let product = order["product"].as_str().unwrap_or_default();
        if priced.lock().contains(product) { Ok(()) } else { Err(format!("PRICES has no price for {product}")) }
    });
    let builder = consumer(name_server, "billing", "ORDER_PLACED").subscribe("PRICES", Filter::all());
    builder.options(|options| options.max_reconsume_times = Some(0)).concurrent(handle)
}

/// Makes a handler of a function, and prints each message that the function accepts.
fn each(
    group: &'static str,
    handle: impl Fn(&ReceivedMessage) -> Result<(), String> + Send + Sync + 'static,
) -> impl MessageHandler {
    move |batch: Vec<ReceivedMessage>| {
        let handled = batch.iter().try_for_each(|message| {
            handle(message)?;
            print(&format!("{group} handled {}", message.keys().next().unwrap_or_default()));
            Ok(())
        });
        std::future::ready(handled.map_or_else(ConsumeAction::Failed, |()| ConsumeAction::Ack))
    }
}

/// A test that has ended reads no more lines.
fn print(line: &str) {
    let _ = writeln!(io::stdout(), "{line}");
}
