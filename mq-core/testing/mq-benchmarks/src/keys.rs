//! `keys`: what order by key costs a consumer. Its handlers use no database, which would hide the broker's share.

use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;
use mq_bench::measurement::{Measurement, print_table};
use mq_bench::statistics::alternating_order;
use mq_client::property;
use tokio::time::{Instant, sleep};
use txn_sdk::{Consumer, Msg};

use crate::servers::{BenchmarkServer, CheckbackServer, directory};
use crate::txn::backlog::{fill_topic, wait_until_handled};

/// The handler fails for this key.
const HELD_KEY: Range<usize> = 0..1;
const OTHER_KEYS: Range<usize> = 1..1_001;
const HANDLER_TIME: Duration = Duration::from_millis(10);
const CONCURRENCY: usize = 128;

#[derive(Args)]
pub(crate) struct KeysBenchOptions {
    /// Runs of each case. The table has their medians, and the median of each round's ratio.
    #[arg(long, default_value_t = 3)]
    runs: usize,
    /// The messages of a run with the slow handler. One with the empty handler has five times as many.
    #[arg(long, default_value_t = 30_000)]
    messages: usize,
    /// The messages that wait behind one key.
    #[arg(long, default_value_t = 1_000_000)]
    waiting: usize,
    /// Where the broker keeps its files.
    #[arg(long, default_value = "target")]
    dir: PathBuf,
}

/// A topic, which has a group of its own, and the keys of its messages.
type Case = (&'static str, Option<Range<usize>>);

#[tokio::main]
pub(crate) async fn compare(options: &KeysBenchOptions) -> Result<()> {
    let directory = directory(&options.dir)?;
    let mut server = CheckbackServer::new(directory.path(), "SYNC_FLUSH")?;
    let name_servers = &server.name_server().to_string();
    server.start()?;

    Box::pin(fill_topic(name_servers, "HELD", options.waiting, Some(HELD_KEY))).await?;
    let first = Box::pin(drain(name_servers, ("HELD", Some(OTHER_KEYS)), OTHER_KEYS.len(), Duration::ZERO)).await?;
    eprintln!("the broker has set {} waiting messages aside in {first:.1?}", options.waiting);

    let keyed = ("KEYED", Some(OTHER_KEYS));
    let rows = [
        ("1,000 keys beside none", [keyed.clone(), ("UNKEYED", None)]),
        ("1,000 keys beside a held one, and without it", [("HELD", Some(OTHER_KEYS)), keyed]),
    ];
    let mut measurements = Vec::new();
    for (handler_time, messages) in [(HANDLER_TIME, options.messages), (Duration::ZERO, 5 * options.messages)] {
        for (name, cases) in &rows {
            let mut rates = [Vec::new(), Vec::new()];
            for turn in alternating_order(options.runs, cases.len()) {
                let time = Box::pin(drain(name_servers, cases[turn].clone(), messages, handler_time)).await?;
                rates[turn].push(messages as f64 / time.as_secs_f64());
            }
            let name = format!("handler of {} ms, {name}: messages/s", handler_time.as_millis());
            measurements.push(Measurement::paired(name, &rates[0], &rates[1]));
        }
    }
    print_table(&measurements)
}

/// Sends messages, and returns how long a new member of the topic's group takes to handle them.
async fn drain(name_servers: &str, (topic, keys): Case, messages: usize, handler_time: Duration) -> Result<Duration> {
    Box::pin(fill_topic(name_servers, topic, messages, keys)).await?;
    let consumer = Consumer::builder(name_servers).group(topic).at_least_once().concurrency(CONCURRENCY);
    let consumer = consumer.on(topic, async move |event: Msg<usize>| {
        ensure!(event.message.property(property::SHARDING_KEY) != Some("0"), "this key is held");
        if !handler_time.is_zero() {
            sleep(handler_time).await;
        }
        Ok(())
    });
    let (counters, began) = (consumer.counters(), Instant::now());
    let mut time = None;
    let handled = async { time = Some(wait_until_handled(&counters, messages as u64).await.map(|()| began.elapsed())) };
    Box::pin(consumer.run_until(handled)).await?;
    time.context("the consumer ended before it was measured")?
}
