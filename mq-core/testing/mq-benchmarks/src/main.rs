//! The benchmarks behind docs/reference/performance.md. Unlike `mq bench`, each starts the servers that it measures.

mod apache;
mod cluster;
mod cold;
mod expiry;
mod inbox;
mod keys;
mod languages;
mod multi_broker;
mod orders;
mod scenarios;
mod servers;
mod txn;

use anyhow::Result;
use clap::Parser;

#[derive(Parser)]
enum Benchmark {
    /// Measures Apache RocketMQ 5.5 and ours in turn.
    Apache(apache::CompareApacheOptions),
    /// Measures reads of a backlog that has left the page cache, and live transactions beside them.
    Cold(cold::ColdBenchOptions),
    /// Measures a service's transactions end to end: the SDK beside no message, outbox tables and the Java client.
    Txn(txn::TxnBenchOptions),
    /// Runs the service that `txn` measures.
    #[command(hide = true)]
    TxnService(txn::service::TxnServiceBenchOptions),
    /// Measures how fast the SDK's consumer drains a backlog into each database, and how soon a commit has its effect.
    Inbox(inbox::InboxBenchOptions),
    /// Measures what order by key costs a consumer, also while a million messages wait behind one key.
    Keys(keys::KeysBenchOptions),
    /// Measures what an inbox row costs to store and to delete, and a consumer's rate while rows expire.
    Expiry(expiry::ExpiryBenchOptions),
    /// Runs the consumer that `inbox` and `expiry` measure.
    #[command(hide = true)]
    InboxService(inbox::service::InboxServiceBenchOptions),
    /// Measures a Python and a Spring service beside Apache's producer, and the relay alone.
    Languages(languages::LanguagesBenchOptions),
    /// Measures the whole way of an order in Go, Python and Spring, beside River and Procrastinate.
    Orders(orders::OrdersBenchOptions),
    /// Measures the sends and the failover of three replicas, beside Apache's.
    Cluster(cluster::ClusterBenchOptions),
    /// Measures several brokers: their CPU time, forwarding, an add and a drain, and the capacity of one replica group.
    MultiBroker(multi_broker::MultiBrokerBenchOptions),
}

fn main() -> Result<()> {
    mq_testkit::programs::allow_all();
    match Benchmark::parse() {
        Benchmark::Apache(options) => apache::compare(&options),
        Benchmark::Cold(options) => cold::measure(&options),
        Benchmark::Txn(options) => txn::compare(&options),
        Benchmark::TxnService(options) => txn::service::run(&options),
        Benchmark::Inbox(options) => inbox::compare(&options),
        Benchmark::Keys(options) => keys::compare(&options),
        Benchmark::Expiry(options) => expiry::compare(&options),
        Benchmark::InboxService(options) => inbox::service::run(&options),
        Benchmark::Languages(options) => languages::compare(&options),
        Benchmark::Orders(options) => orders::compare(&options),
        Benchmark::Cluster(options) => cluster::compare(&options),
        Benchmark::MultiBroker(options) => multi_broker::measure(&options),
    }
}
