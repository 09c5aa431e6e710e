//! `mq store restore --whole-log` beside a plain download of the same objects. Both end with their files on the disk.

use std::fs::File;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use mq_bench::goals::{Goal, Measurement};
use mq_bench::statistics::alternating_order;
use mq_lab::tier::{status, wait_for_status};
use mq_testkit::S3Server;
use mq_testkit::process::mq_binary;
use mq_testkit::s3::S3Object;

use super::{MIB, SEGMENT_BYTES, TierBenchOptions, TierBroker};
use crate::bench::servers::directory;

/// A restore has this many objects in flight.
const CONCURRENT_DOWNLOADS: usize = 4;

pub(super) fn compare(options: &TierBenchOptions, s3: &S3Server) -> Result<Vec<Measurement>> {
    let settings =
        format!("mappedFileSizeCommitLog={SEGMENT_BYTES}\ntieredStoreGroupCommitTimeout=2000\n{}", s3.configuration());
    let mut broker = TierBroker::start(options, "broker-a", &settings)?;
    broker.fill(options.messages)?;
    let end = status(broker.address())?.committed_end;
    wait_for_status(broker.address(), "the log is uploaded", |status| status.uploaded_end >= end)?;
    broker.stop()?;
    let objects = s3.objects()?;
    let mut restores = Vec::new();
    let mut downloads = Vec::new();
    let mut differing_segments = 0;
    for contender in alternating_order(options.runs.into(), 2) {
        let target = directory(&options.dir)?;
        rustix::fs::sync();
        let began = Instant::now();
        if contender == 0 {
            restore(&broker.configuration, target.path())?;
            restores.push(began.elapsed().as_secs_f64());
            differing_segments += count_differing(&broker.process.store(), &target.path().join("store"), end.0)?;
        } else {
            download(s3, &objects, target.path())?;
            downloads.push(began.elapsed().as_secs_f64());
        }
    }
    let stored_mib = objects.iter().map(|object| object.bytes).sum::<u64>() as f64 / MIB;
    Ok(vec![
        Measurement::paired("seconds of a restore, beside a download of its objects", &restores, &downloads)
            .with_goal(Goal::RatioAtMost(2.0)),
        Measurement::new("MiB of restored log, beside those of the objects", end.0 as f64 / MIB)
            .with_reference(stored_mib),
        Measurement::new("restored segments that differ from the original", f64::from(differing_segments))
            .with_goal(Goal::AtMost(0.0)),
    ])
}

fn restore(configuration: &str, target: &Path) -> Result<()> {
    let path = target.join("broker.conf");
    std::fs::write(&path, configuration)?;
    let mut restore = Command::new(mq_binary()?);
    restore.args(["store", "restore", "--whole-log", "-c"]).arg(path).arg("--store").arg(target.join("store"));
    let output = restore.output()?;
    ensure!(output.status.success(), "`mq store restore` failed: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

fn download(s3: &S3Server, objects: &[S3Object], target: &Path) -> Result<()> {
    let files: Vec<_> = (0..objects.len()).map(|number| target.join(number.to_string())).collect();
    let mut arguments = Vec::from(["--parallel", "--parallel-immediate", "--parallel-max"].map(String::from));
    arguments.push(CONCURRENT_DOWNLOADS.to_string());
    for (object, file) in objects.iter().zip(&files) {
        arguments.extend(["--output".into(), file.display().to_string(), S3Server::url(s3.address(), &object.key)]);
    }
    S3Server::request(&arguments)?;
    for file in &files {
        File::open(file)?.sync_all()?;
    }
    Ok(File::open(target)?.sync_all()?)
}

/// Compares the logs of two stores up to `end`.
fn count_differing(original: &Path, restored: &Path, end: u64) -> Result<u32> {
    let mut differing = 0;
    for start in (0..end).step_by(SEGMENT_BYTES as usize) {
        let read = |store: &Path| {
            let path = store.join(format!("commitlog/{start:020}"));
            let mut bytes = std::fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
            bytes.truncate((end - start) as usize);
            anyhow::Ok(bytes)
        };
        differing += u32::from(read(original)? != read(restored)?);
    }
    Ok(differing)
}
