//! The gRPC part of the comparison, and its goals. Apache's proxy runs in its broker's process, and both servers sync
//! before they acknowledge.

use anyhow::{Context, Result};
use mq_bench::goals::Goal::{self, AtMost, RatioAtLeast};
use mq_bench::goals::Measurement;
use mq_bench::options::{IdleOptions, LiteOptions, RunLength, Scenario};
use mq_bench::statistics::SamplesByMetric;
use mq_testkit::cluster::TestNameServer;

use super::measurement::WARMUP_SECONDS;
use super::{CompareApacheOptions, Failures};
use crate::bench::scenarios::{self, LOAD, timed};
use crate::bench::servers::{ApacheServer, BenchmarkServer, CheckbackServer};

const FLUSH: &str = "SYNC_FLUSH";
const IDLE_CONSUMERS: usize = 2_000;
const LITE_TOPICS: u64 = 100_000;

pub(super) fn compare(options: &CompareApacheOptions, failures: &mut Failures) -> Vec<Measurement> {
    let mut apache = SamplesByMetric::default();
    if !options.ours_only {
        failures.note("Apache, gRPC", measure_apache(options, &mut apache));
    }
    let mut ours = SamplesByMetric::default();
    failures.note("ours, gRPC", measure_ours(options, &mut ours));
    failures.note("lite topics", measure_lite_topics(options, &mut ours));
    goals(&ours, &apache)
}

/// A ratio above 1 favours ours.
fn goals(ours: &SamplesByMetric, apache: &SamplesByMetric) -> Vec<Measurement> {
    let row = |what: &str, name: &str, goal: Option<Goal>| {
        let row = Measurement::new(format!("gRPC: {what}"), ours.median(name)).with_goal(goal);
        if apache.values(name).is_empty() { row } else { row.with_reference(apache.median(name)) }
    };
    let rate = |what: &str, name: &str, times: Option<f64>| row(what, name, times.map(RatioAtLeast));
    let cost = |what: &str, name: &str, times: Option<f64>| rate(what, name, times).with_inverse_ratio();
    vec![
        rate("send, messages/s", "send.rate", Some(4.0)),
        cost("send, µs CPU", "send.cpu", Some(5.0)),
        rate("transactions/s", "txn.rate", Some(6.0)),
        cost("transaction, µs CPU", "txn.cpu", None),
        rate("receive 32 and acknowledge each, messages/s", "receive.rate", None),
        cost("receive 32 and acknowledge each, µs CPU a message", "receive.cpu", Some(4.0)),
        cost("anonymous MiB with 2,000 idle consumers", "idle", Some(10.0)),
        row("anonymous MiB with 100,000 lite topics", "lite", Some(AtMost(200.0))),
    ]
}

fn measure_apache(options: &CompareApacheOptions, samples: &mut SamplesByMetric) -> Result<()> {
    // The scenarios block this thread, so the name server needs another.
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let name_server = runtime.block_on(TestNameServer::start())?;
    let mut server = ApacheServer::new(&options.dir, FLUSH)?.registered_at(name_server.address).with_proxy();
    measure(options, "Apache, gRPC", &mut server, samples)
}

fn measure_ours(options: &CompareApacheOptions, samples: &mut SamplesByMetric) -> Result<()> {
    measure(options, "ours, gRPC", &mut CheckbackServer::new(&options.dir, FLUSH)?, samples)
}

/// The idle consumers have a process of their own, so that its memory has nothing of the other scenarios.
fn measure(
    options: &CompareApacheOptions,
    label: &str,
    server: &mut impl BenchmarkServer,
    samples: &mut SamplesByMetric,
) -> Result<()> {
    eprintln!("{label}: idle consumers");
    server.start()?;
    let idle = IdleOptions { target: server.target("bench")?, consumers: IDLE_CONSUMERS, seconds: options.seconds };
    samples.record("idle", anonymous_mib_after(&Scenario::Idle(idle), server)?);
    server.stop()?;

    eprintln!("{label}: start and warm-up");
    server.start()?;
    let address = server.grpc_address()?;
    for (_, scenario) in throughput_scenarios(server, &timed(options.warmup, 0.0))? {
        scenarios::run_grpc(&scenario, address)?;
    }
    for run in 1..=options.runs {
        for (name, scenario) in throughput_scenarios(server, &timed(options.seconds, WARMUP_SECONDS))? {
            eprintln!("{label}: {name}, run {run} of {}", options.runs);
            let report = scenarios::run_grpc(&scenario, address)?;
            samples.record(format!("{name}.rate"), report.messages_per_second);
            samples.record(format!("{name}.cpu"), report.cpu_us_per_message());
        }
    }
    server.stop()
}

fn throughput_scenarios(
    server: &impl BenchmarkServer,
    run_length: &RunLength,
) -> Result<[(&'static str, Scenario); 3]> {
    let target = server.target("bench")?;
    Ok([
        ("send", scenarios::send(target.clone(), LOAD, 1, run_length.clone())),
        ("txn", scenarios::txn(target.clone(), LOAD, run_length.clone())),
        ("receive", scenarios::pop(target, run_length)),
    ])
}

/// Apache is left out: the goal is absolute, and its broker would create a directory and a file for each lite topic.
fn measure_lite_topics(options: &CompareApacheOptions, samples: &mut SamplesByMetric) -> Result<()> {
    eprintln!("ours, gRPC: lite topics");
    let mut server = CheckbackServer::with_lite_topics(&options.dir, FLUSH)?;
    server.start()?;
    let lite = LiteOptions { target: server.target("bench")?, load: LOAD, lite_topics: LITE_TOPICS };
    samples.record("lite", anonymous_mib_after(&Scenario::Lite(lite), &server)?);
    server.stop()
}

/// Fails if the server rejected a request, because it then holds less than the goal asks for.
fn anonymous_mib_after(scenario: &Scenario, server: &impl BenchmarkServer) -> Result<f64> {
    let report = scenarios::run_grpc(scenario, server.grpc_address()?)?;
    report.check()?;
    Ok(report.server.context("the report has no process")?.anonymous_mib)
}
