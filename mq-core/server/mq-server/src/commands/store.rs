//! `mq store`: verifies and repairs the store of a stopped broker, and restores one from its archive.

use anyhow::{Context, Result, ensure};
use clap::{Args, Subcommand};
use jiff::Timestamp;
use mq_broker::{BrokerConfig, LogRepairError, RestoreOptions, RestoreReport, Security, StoreDirectoryError};
use mq_client::UnixMillis;
use mq_store::{RebuildReport, RepairAdvice, Severity, VerifyFinding, VerifyReport};
use serde_json::{Value, json};

use crate::options::security::ServerSecurityFlags;
use crate::options::settings::{self, BrokerConfigOptions};
use crate::options::time::parse_time;
use crate::output::{OutputTable, print_line};
use crate::runtime::block_on;
use crate::store_directory::make_new_files_private;

/// The advice for a replica whose log is damaged. It must not get a file from a backup, or skip messages that its group has.
const REPAIR_ADVICE: &str = "run `mq store repair`, which fetches damaged bytes from the other replicas; if damage remains and another \
    replica is in sync, start this one with an empty directory";

#[derive(Debug, Args)]
pub(crate) struct StoreCommand {
    #[command(subcommand)]
    command: StoreSubcommand,
}

impl StoreCommand {
    pub(crate) fn is_restore(&self) -> bool {
        matches!(self.command, StoreSubcommand::Restore { .. })
    }
}

#[derive(Debug, Subcommand)]
enum StoreSubcommand {
    /// Reads every file and reports what is damaged, which messages it affects and what to do. Writes nothing.
    Verify {
        #[command(flatten)]
        store: BrokerConfigOptions,
    },
    /// Corrects single wrong bytes of the log. The broker's next start derives all queues, the index and the timers from the log
    /// again.
    Rebuild {
        #[command(flatten)]
        store: BrokerConfigOptions,
        /// Skip damaged ranges that cannot be corrected. Their messages are lost, and all others can be read.
        #[arg(long)]
        skip_damaged: bool,
    },
    /// Fetches the damaged ranges of a replica's log from the other replicas of its group, and then verifies the store.
    ///
    /// One run fetches at most 256 MiB and takes at most a minute, so run it again to continue. It cannot repair a
    /// missing or short file, or bytes without a checksum. A replica also repairs itself at its start, but does not
    /// read older files then.
    Repair {
        #[command(flatten)]
        store: BrokerConfigOptions,
        /// Name servers, `host:port` each, separated by `;`. Overrides namesrvAddr of broker.conf.
        #[arg(short, long, value_name = "ADDRESSES", env = "NAMESRV_ADDR")]
        namesrv: Option<String>,
        #[command(flatten)]
        security: ServerSecurityFlags,
    },
    /// Rebuilds a broker from its archive in an empty directory, with its topics, groups, offsets, users, timers and open
    /// transactions. Writes nothing to the bucket.
    ///
    /// Offsets, offset ids and receipt handles from after the restore point will refer to other messages. A self-signed
    /// certificate is not restored, so give clients the new config/tls/certificate.pem. A surviving controller repeats
    /// later changes to users, topics and groups, but deletes no topic or group.
    Restore {
        #[command(flatten)]
        store: BrokerConfigOptions,
        /// Leave out what was stored after this time: `30m` (ago), or a time such as "2026-11-21 12:00:00".
        #[arg(long, value_name = "TIME", value_parser = parse_time)]
        until: Option<UnixMillis>,
        /// The branch to restore, instead of the newest one. Each restore and each fork begins a branch.
        #[arg(long, value_name = "ID")]
        branch: Option<String>,
        /// Download the whole unexpired log, and not only the part that the broker had on its disk.
        #[arg(long)]
        whole_log: bool,
    },
}

/// `verify` and `repair` fail if the store is damaged.
pub(crate) fn run(command: &StoreCommand) -> Result<OutputTable> {
    make_new_files_private();
    match &command.command {
        StoreSubcommand::Verify { store } => verify(&settings::load(store)?),
        StoreSubcommand::Rebuild { store, skip_damaged } => rebuild(&settings::load(store)?, *skip_damaged),
        StoreSubcommand::Repair { store, namesrv, security } => repair(store, namesrv.as_deref(), security),
        StoreSubcommand::Restore { store, until, branch, whole_log } => {
            let options = RestoreOptions { until: *until, branch: branch.clone(), whole_log: *whole_log };
            restore(&settings::load(store)?, options)
        }
    }
}

fn verify(config: &BrokerConfig) -> Result<OutputTable> {
    let report = mq_broker::verify_store(config)?;
    let is_replica = mq_broker::is_replica(config);
    let damages = report.findings.iter().filter(|finding| finding.severity > Severity::Doubt).count();
    let failure =
        report.has_damage().then(|| format!("{} is damaged: {damages} findings", config.store_root.display()));
    let table = OutputTable::report(text(&report, is_replica), as_json(&report, is_replica));
    Ok(table.failures(failure.into_iter().collect()))
}

fn rebuild(config: &BrokerConfig, skip_damaged: bool) -> Result<OutputTable> {
    let RebuildReport { corrected_bytes, skipped_ranges } = mq_broker::rebuild_store(config, skip_damaged)?;
    let mut lines = Vec::new();
    if corrected_bytes > 0 {
        lines.push(format!("{corrected_bytes} wrong bytes of the log are corrected"));
    }
    let mut skipped = Vec::new();
    for log in skipped_ranges {
        lines.push(format!("the messages in log offsets {}..{} are lost", log.start, log.end));
        skipped.push(json!({"from": log.start, "to": log.end}));
    }
    lines.push(
        "the next start of the broker reads the whole log and writes all queues, the index and the timers again".into(),
    );
    Ok(OutputTable::report(lines.join("\n"), json!({"correctedBytes": corrected_bytes, "skippedRanges": skipped})))
}

fn repair(
    store: &BrokerConfigOptions,
    name_servers: Option<&str>,
    security: &ServerSecurityFlags,
) -> Result<OutputTable> {
    let mut config = settings::load_with_name_servers(store, name_servers)?;
    security.apply(&mut config.security_settings);
    // Without a CA no other replica takes this one for a node.
    if config.security_settings.ca.is_some() {
        config.security = Security::resolve(&config)?;
    }
    ensure!(
        !config.name_servers.is_empty(),
        "a repair looks up the other replicas at the name servers; give their addresses with -n or namesrvAddr"
    );
    let outcome = mq_broker::repair_replica(&config);
    if let Ok(repaired) | Err(StoreDirectoryError::Fetch(LogRepairError::Incomplete { repaired, .. })) = &outcome {
        repaired.iter().for_each(print_line);
    }
    if outcome.with_context(|| format!("{} is not repaired", config.store_root.display()))?.is_empty() {
        print_line("no checksum shows a damaged range of the log, so nothing was fetched");
    }
    // A repair does not see missing files, or damage that no trusted checksum covers.
    verify(&config)
}

fn restore(config: &BrokerConfig, options: RestoreOptions) -> Result<OutputTable> {
    let directory = config.store_root.display();
    let restoring = async { Ok(Box::pin(mq_broker::restore(config, options)).await?) };
    let RestoreReport { branch, start, end, last_store_time, warnings } =
        block_on(restoring).with_context(|| format!("{directory} is not restored"))?;
    config.save_names();
    let time = Timestamp::from_millisecond(last_store_time.0).unwrap_or_default();
    let warnings: Vec<String> = warnings.iter().map(ToString::to_string).collect();
    let mut lines = vec![
        format!("{directory} has log offsets {start}..{end} of branch {branch}"),
        format!("the last restored record was stored at {time}; anything later is not in this store"),
    ];
    lines.extend(warnings.iter().map(|warning| format!("warning: {warning}")));
    lines.push(format!("make sure that no other broker runs as {}", config.broker_name));
    let next_step = if config.replication.in_group {
        "then run `mq cluster init` on this directory and start it, and start the other replicas on empty directories"
    } else {
        "then start the broker with the same settings; a slave starts on an empty directory"
    };
    lines.push(next_step.to_owned());
    let document = json!({
        "store": directory.to_string(),
        "branch": branch,
        "logFrom": start,
        "logTo": end,
        "lastStoredAt": last_store_time,
        "warnings": warnings,
    });
    Ok(OutputTable::report(lines.join("\n"), document))
}

fn advice(finding: &VerifyFinding, is_replica: bool) -> String {
    match finding.advice {
        RepairAdvice::RestoreLog | RepairAdvice::Correct if is_replica => REPAIR_ADVICE.to_owned(),
        advice => advice.to_string(),
    }
}

fn text(report: &VerifyReport, is_replica: bool) -> String {
    let VerifyReport {
        records, queues, queue_entries, index_entries, unprotected_bytes, records_without_queue, ..
    } = report;
    let mut lines: Vec<String> = report.findings.iter().map(|finding| finding_text(finding, is_replica)).collect();
    if report.more_findings > 0 {
        lines.push(format!("and {} more findings", report.more_findings));
    }
    lines.push(format!(
        "{records} records in log offsets {}..{}, {unprotected_bytes} bytes without a checksum; {queue_entries} \
         entries of {queues} queues, {index_entries} of the index",
        report.log.start, report.log.end
    ));
    if *records_without_queue > 0 {
        lines.push(format!("{records_without_queue} records belong to topics that were deleted"));
    }
    let verdict = match report.findings.iter().map(|finding| finding.severity).max() {
        None => "no damage",
        Some(Severity::Doubt) => "no certain damage",
        Some(Severity::Derived) => "damaged, but no message is lost",
        Some(Severity::Lost) => "damaged",
    };
    lines.push(verdict.into());
    lines.join("\n")
}

fn finding_text(finding: &VerifyFinding, is_replica: bool) -> String {
    let mut text = format!("{} {}", severity(finding), finding.path);
    if let Some(bytes) = &finding.bytes {
        text += &format!(" bytes {}..{}", bytes.start, bytes.end);
    }
    text += &format!(": {}", finding.what);
    for run in &finding.affects {
        let first = run.offsets.start;
        let last = run.offsets.end - 1;
        text += &format!("\n    affects topic {} queue {} offsets {first} to {last}", run.topic, run.queue_id);
    }
    text + &format!("\n    {}", advice(finding, is_replica))
}

fn severity(finding: &VerifyFinding) -> &'static str {
    match finding.severity {
        Severity::Doubt => "DOUBT",
        Severity::Derived => "DERIVED",
        Severity::Lost => "LOST",
    }
}

fn as_json(report: &VerifyReport, is_replica: bool) -> Value {
    let finding = |finding: &VerifyFinding| {
        let affects: Vec<_> = finding
            .affects
            .iter()
            .map(|run| json!({"topic": run.topic, "queueId": run.queue_id.0, "from": run.offsets.start, "to": run.offsets.end}))
            .collect();
        json!({
            "severity": severity(finding),
            "path": finding.path,
            "from": finding.bytes.as_ref().map(|bytes| bytes.start),
            "to": finding.bytes.as_ref().map(|bytes| bytes.end),
            "what": finding.what,
            "affects": affects,
            "advice": advice(finding, is_replica),
        })
    };
    json!({
        "damaged": report.has_damage(),
        "findings": report.findings.iter().map(finding).collect::<Vec<_>>(),
        "moreFindings": report.more_findings,
        "records": report.records,
        "logFrom": report.log.start,
        "logTo": report.log.end,
        "unprotectedBytes": report.unprotected_bytes,
        "queues": report.queues,
        "queueEntries": report.queue_entries,
        "indexEntries": report.index_entries,
        "recordsWithoutQueue": report.records_without_queue,
    })
}
