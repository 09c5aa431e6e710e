//! `mq tier`: shows the state of the archive on running brokers, ends a conflict with it, and verifies a bucket.

use anyhow::{Context, Result, ensure};
use clap::{Args, Subcommand};
use mq_admin::Admin;
use mq_broker::BrokerConfig;
use mq_broker::tier::Backup;
use mq_protocol::body::TierStatus;
use serde_json::{Value, json};

use super::admin::readiness;
use crate::options::confirmation::ConfirmationFlag;
use crate::options::connection::CommonOptions;
use crate::options::settings::{self, BrokerConfigOptions};
use crate::output::{OutputTable, timestamp};

#[derive(Debug, Args)]
pub(crate) struct TierCommand {
    #[command(subcommand)]
    command: TierSubcommand,
}

#[derive(Debug, Subcommand)]
enum TierSubcommand {
    /// Shows what each master, slave and replica has archived. Fails if one reports an error or a conflict.
    ///
    /// A restore would recover the log up to `uploaded end`, and lose the pending bytes. Up to 30 s of those are
    /// normal. `gaps` counts ranges that were deleted before their upload. `oldest` is the time of the oldest message
    /// that consumers can read from the archive. It can stay empty for the first hour, although a restore works.
    Status {
        #[command(flatten)]
        common: CommonOptions,
        /// A broker's name, or the address of one master, slave or replica [default: all].
        #[arg(long)]
        broker: Option<String>,
    },
    /// Ends a conflict between a master's log and the bucket: the master begins a new branch, and uploads its own log to it.
    ///
    /// This needs a Super user. The branch begins at the last object that matches the log. Messages that only the old
    /// branch has reach no consumer. Until the archive's default retention ends, `mq store restore --branch` recovers
    /// them.
    Fork {
        #[command(flatten)]
        common: CommonOptions,
        /// The broker's name.
        broker: String,
        #[command(flatten)]
        confirmation: ConfirmationFlag,
    },
    /// Downloads every object of a broker's archive, and names those that are missing or damaged. Writes nothing, and needs no
    /// running broker.
    Verify {
        #[command(flatten)]
        store: BrokerConfigOptions,
        /// The branch to verify [default: the newest].
        #[arg(long, value_name = "ID")]
        branch: Option<String>,
    },
}

pub(crate) async fn run(command: &TierCommand) -> Result<OutputTable> {
    match &command.command {
        TierSubcommand::Status { common, broker } => {
            let result = status(&common.connect().await?, broker.as_deref()).await;
            result.map_err(|error| common.with_hint(error))
        }
        TierSubcommand::Fork { common, broker, confirmation } => {
            let result = fork(&common.connect().await?, broker, confirmation).await;
            result.map_err(|error| common.with_hint(error))
        }
        TierSubcommand::Verify { store, branch } => {
            let config = settings::load(store)?;
            Box::pin(verify(&config, branch.as_deref())).await
        }
    }
}

const STATUS_COLUMNS: [&str; 18] = [
    "broker",
    "address",
    "state",
    "oldest",
    "start",
    "local start",
    "uploaded end",
    "pending bytes",
    "pending ms",
    "gaps",
    "damaged reads",
    "branch",
    "bucket",
    "encrypted",
    "gets",
    "downloaded bytes",
    "kept because",
    "error",
];

async fn status(admin: &Admin, wanted: Option<&str>) -> Result<OutputTable> {
    let mut nodes: Vec<(String, String)> = readiness::names_by_address(admin).await?.into_iter().collect();
    nodes.retain(|(address, name)| wanted.is_none_or(|wanted| wanted == name || wanted == address));
    ensure!(!nodes.is_empty(), "the name servers know no broker {}", wanted.unwrap_or("at all"));
    nodes.sort_by(|one, other| one.1.cmp(&other.1));
    let mut table = OutputTable::new(&STATUS_COLUMNS)
        .times(&["oldest"])
        .optional(&["start", "local start", "uploaded end"])
        .json_only(&["bucket", "encrypted", "gets", "downloaded bytes", "kept because", "error"]);
    let mut buckets = Vec::new();
    let mut kept = Vec::new();
    let mut failures = Vec::new();
    for (address, name) in nodes {
        let mut row: Vec<Value> = vec![name.as_str().into(), address.as_str().into()];
        let error = match admin.tier_status_at(&address).await {
            Ok(status) => {
                row.extend(status_cells(&status));
                if status.enabled {
                    let encryption = if status.is_encrypted { "encrypted" } else { "not encrypted" };
                    buckets.push(format!("{name}: {}, {encryption}", status.bucket));
                }
                if let Some(reason) = &status.kept_because {
                    kept.push(format!("{name} at {address} keeps its oldest file: {reason}"));
                }
                status.error
            }
            Err(error) => {
                row.push("unknown".into());
                Some(error.to_string())
            }
        };
        failures.extend(error.as_ref().map(|error| format!("{name} at {address}: {error}")));
        row.resize(STATUS_COLUMNS.len() - 1, Value::Null);
        row.push(error.into());
        table.row(row);
    }
    buckets.dedup();
    Ok(table.remarks([buckets, kept].concat()).failures(failures))
}

/// Returns the cells from the state on, without the error. A broker without a tier has only the state.
fn status_cells(status: &TierStatus) -> Vec<Value> {
    let state = match status {
        TierStatus { enabled: false, .. } => return vec!["off".into()],
        TierStatus { is_conflict: true, .. } => "conflict",
        TierStatus { error: Some(_), .. } => "error",
        TierStatus { is_leader: true, .. } => "uploading",
        _ => "following",
    };
    vec![
        state.into(),
        status.oldest_time.map_or(Value::Null, timestamp::format),
        status.start.0.into(),
        status.local_start.0.into(),
        status.uploaded_end.0.into(),
        status.committed_end.0.saturating_sub(status.uploaded_end.0).into(),
        status.pending_ms.into(),
        status.gaps.into(),
        status.damaged_reads.into(),
        status.branch.clone().into(),
        status.bucket.as_str().into(),
        status.is_encrypted.into(),
        status.gets.into(),
        status.downloaded_bytes.into(),
        status.kept_because.clone().into(),
    ]
}

async fn fork(admin: &Admin, broker: &str, confirmation: &ConfirmationFlag) -> Result<OutputTable> {
    let master = admin.masters_named(Some(broker)).await?.remove(0);
    let name = &master.name;
    let before = admin.tier_status_at(&master.address).await?;
    ensure!(before.enabled, "{name} has no tier: nothing was done");
    let Some(conflict) = before.error.filter(|_| before.is_conflict) else {
        anyhow::bail!("{name} has no conflict with {}: nothing was done", before.bucket);
    };
    let consequence = format!(
        "{name} reports: {conflict}\nAfter a fork, consumers and restores follow the log of this broker. Messages that only the \
         bucket has stay in the old branch until it expires, and only `mq store restore --branch` reaches them. If another broker \
         uses this archive, do not fork: give it another brokerName or bucket"
    );
    confirmation.wait_for(&consequence, name)?;
    let branch = admin.fork_tier_branch(&master).await?.branch.unwrap_or_default();
    Ok(OutputTable::done(format!("{name} has begun the branch {branch}")))
}

async fn verify(config: &BrokerConfig, branch: Option<&str>) -> Result<OutputTable> {
    let bucket = config.bucket()?.context(
        "the settings name no archive: give the broker's file with -c, which needs objectStoreBucket or tieredStoreFilePath",
    )?;
    let url = bucket.to_string();
    let backup = Backup::open(bucket, branch).await?;
    let report = backup.verify().await?;
    let log = backup.range();
    let errors: Vec<String> = report.errors.iter().map(ToString::to_string).collect();
    let mut lines = errors.clone();
    for gap in &report.gaps {
        lines.push(format!("log offsets {}..{} were removed before they were archived", gap.start, gap.end));
    }
    lines.push(format!(
        "branch {} in {url}: {} records in log offsets {}..{}; {} parts and {} tails with {} bytes",
        backup.branch(),
        report.records,
        log.start,
        log.end,
        report.parts,
        report.tails,
        report.stored_bytes
    ));
    lines.push(if errors.is_empty() { "no damage" } else { "damaged" }.to_owned());
    let gaps: Vec<Value> = report.gaps.iter().map(|gap| json!({"from": gap.start, "to": gap.end})).collect();
    let document = json!({
        "damaged": !errors.is_empty(),
        "errors": errors,
        "gaps": gaps,
        "bucket": url,
        "branch": backup.branch(),
        "logFrom": log.start,
        "logTo": log.end,
        "records": report.records,
        "parts": report.parts,
        "tails": report.tails,
        "storedBytes": report.stored_bytes,
        "logBytes": report.log_bytes,
    });
    let failure = (!errors.is_empty()).then(|| format!("{url} is damaged: {} findings", errors.len()));
    Ok(OutputTable::done_lines(lines).document(document).failures(failure.into_iter().collect()))
}
