//! What the tier costs a broker under load: sends a second and CPU time while it uploads or its bucket is down, and memory.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use mq_bench::goals::{Goal, Measurement};
use mq_bench::statistics::{SamplesByMetric, alternating_order};
use mq_bench::usage;
use mq_lab::tier::{BucketProxy, status, wait_for_status};
use mq_testkit::S3Server;

use super::{FILLER_TOPIC, MIB, NO_LOCAL_RETENTION, QUEUES, SEGMENT_BYTES, TOPIC, TierBenchOptions, TierBroker};

/// They fill the first part, so that every run begins with a broker that has uploaded one.
const WARMUP_MESSAGES: u64 = 100_000;
/// A broker that keeps up lags by the part that is filling, the part that it uploads, and its poll interval of a second.
const MAX_LAG_SECONDS: f64 = 2.0;

// The names of the samples.
const RATE: &str = "rate";
const CPU: &str = "CPU";
const SERVER_CPU: &str = "server CPU";
const LAG_SECONDS: &str = "lag";
const LOG_RATE: &str = "log rate";
const UPLOAD_RATE: &str = "upload rate";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TierMode {
    Off,
    Uploading,
    BucketDown,
}

pub(super) fn rates(options: &TierBenchOptions, s3: &S3Server) -> Result<Vec<Measurement>> {
    // The reference runs between the two others in every round.
    let modes = [TierMode::Uploading, TierMode::Off, TierMode::BucketDown];
    let mut samples: [SamplesByMetric; 3] = Default::default();
    for (turn, index) in alternating_order(options.runs.into(), modes.len()).enumerate() {
        let mode = modes[index];
        eprintln!("{mode:?}, run {} of {}", turn / modes.len() + 1, options.runs);
        let name = format!("broker-{turn}");
        measure_sends(options, s3, &name, mode, &mut samples[index]).with_context(|| format!("{mode:?}"))?;
    }
    let [uploading, off, down] = &samples;
    let beside_off = |name: &str, samples: &SamplesByMetric, metric: &str| {
        Measurement::paired(name, samples.values(metric), off.values(metric))
    };
    Ok(vec![
        beside_off("sends a second while uploading, beside the tier off", uploading, RATE)
            .with_goal(Goal::RatioAtLeast(0.85)),
        beside_off("µs of the broker's CPU per send while uploading", uploading, CPU),
        Measurement::new("µs of the S3 server's CPU per send, on the same cores", uploading.median(SERVER_CPU)),
        Measurement::paired(
            "MiB of log uploaded a second, beside those written",
            uploading.values(UPLOAD_RATE),
            uploading.values(LOG_RATE),
        ),
        Measurement::new("seconds of sends that are not uploaded when they end", uploading.median(LAG_SECONDS))
            .with_goal(Goal::AtMost(MAX_LAG_SECONDS)),
        beside_off("sends a second while the bucket is down, beside the tier off", down, RATE)
            .with_goal(Goal::RatioAtLeast(0.97)),
        beside_off("µs of the broker's CPU per send while the bucket is down", down, CPU),
    ])
}

fn measure_sends(
    options: &TierBenchOptions,
    s3: &S3Server,
    name: &str,
    mode: TierMode,
    samples: &mut SamplesByMetric,
) -> Result<()> {
    let proxy = BucketProxy::start(s3.address())?;
    let settings = match mode {
        TierMode::Off => String::new(),
        TierMode::Uploading => s3.configuration(),
        TierMode::BucketDown => S3Server::configuration_at(proxy.address()),
    };
    let broker = TierBroker::start(options, name, &settings)?;
    broker.fill(WARMUP_MESSAGES)?;
    if mode != TierMode::Off {
        wait_for_status(broker.address(), "the first part is uploaded", |status| status.parts_end.0 > 0)?;
    }
    drop(proxy);
    // The kernel would otherwise write what the S3 server has stored earlier during this run.
    rustix::fs::sync();
    let server = [s3.process_id()?];
    let server_cpu_before = usage::cpu(&server)?;
    let before = status(broker.address())?;
    let began = Instant::now();
    let report = broker.send_for(TOPIC, options.seconds)?;
    let after = status(broker.address())?;
    let seconds = began.elapsed().as_secs_f64();
    let server_cpu = usage::cpu(&server)?.saturating_sub(server_cpu_before);
    samples.record(RATE, report.messages_per_second);
    samples.record(CPU, report.server.cpu_us_per_message);
    if mode == TierMode::Uploading {
        let mib = |from: u64, to: u64| to.saturating_sub(from) as f64 / MIB;
        let log_rate = mib(before.committed_end.0, after.committed_end.0) / seconds;
        samples.record(LOG_RATE, log_rate);
        samples.record(UPLOAD_RATE, mib(before.uploaded_end.0, after.uploaded_end.0) / seconds);
        samples.record(LAG_SECONDS, mib(after.uploaded_end.0, after.committed_end.0) / log_rate);
        samples.record(SERVER_CPU, server_cpu.as_secs_f64() * 1e6 / report.messages as f64);
    }
    ensure!(mode != TierMode::BucketDown || after.uploaded_end == before.uploaded_end, "the bucket was not down");
    Ok(())
}

pub(super) fn memory(options: &TierBenchOptions, s3: &S3Server) -> Result<Vec<Measurement>> {
    let [off_filling, off_reading] = memory_peaks(options, None)?;
    let [filling, reading] = memory_peaks(options, Some(s3))?;
    Ok(vec![
        Measurement::new("peak MiB of anonymous memory while uploading, beside the tier off", filling)
            .with_reference(off_filling),
        Measurement::new("peak MiB while uploading and reading 64 queues, beside the tier off", reading)
            .with_reference(off_reading),
        Measurement::new("MiB that the tier adds", (filling - off_filling).max(reading - off_reading))
            .with_goal(Goal::AtMost(128.0)),
    ])
}

/// Returns the peak while the topic is filled, and the peak while all its queues are read beside further sends.
fn memory_peaks(options: &TierBenchOptions, s3: Option<&S3Server>) -> Result<[f64; 2]> {
    let tier = s3.map(|s3| format!("{NO_LOCAL_RETENTION}{}", s3.configuration())).unwrap_or_default();
    let broker = TierBroker::start(options, "broker-a", &format!("mappedFileSizeCommitLog={SEGMENT_BYTES}\n{tier}"))?;
    let ((), filling) = usage::with_peak_memory(broker.process_id()?, || {
        broker.fill(options.messages)?;
        if s3.is_some() { broker.remove_local_log(SEGMENT_BYTES) } else { Ok(()) }
    })?;
    let ((), reading) = usage::with_peak_memory(broker.process_id()?, || {
        std::thread::scope(|scope| {
            let sends = scope.spawn(|| broker.send_for(FILLER_TOPIC, options.seconds));
            broker.load(&["pull"], TOPIC, QUEUES)?;
            sends.join().expect("it only runs a program").map(drop)
        })
    })?;
    Ok([filling, reading])
}
