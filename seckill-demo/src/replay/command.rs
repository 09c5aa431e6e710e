//! The command `seckill-demo replay`.

use std::fmt::Display;
use std::io::{IsTerminal, Write};
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Result, bail};
use serde::Serialize;
use tokio_util::sync::CancellationToken;
use txn_sdk::failpoints;

use super::commit_order::refunded_before_paid;
use super::outcome::Claim;
use super::{CrashReplayOptions, ReplayProgress, paid_no_red_packet};
use crate::config::{ReplayArgs, ReplayScenario};

pub async fn run(args: ReplayArgs, shutdown: CancellationToken) -> Result<ExitCode> {
    if !failpoints::ARE_BUILT {
        bail!("this program was built without crash points: run `make replay`, or build with --features failpoints");
    }
    let temporary = tempfile::tempdir()?;
    let data = args.data.clone().unwrap_or_else(|| temporary.path().to_owned());
    let result = tokio::select! {
        result = Box::pin(replay_and_print(&args, data)) => result,
        () = shutdown.cancelled() => return Ok(ExitCode::FAILURE),
    };
    match result {
        Ok(holds) => Ok(if holds { ExitCode::SUCCESS } else { ExitCode::FAILURE }),
        Err(error) if args.data.is_none() => {
            // Keep the logs that the error names, because they are needed to find the cause.
            let kept = temporary.keep();
            Err(error.context(format!("files and logs are kept in {}", kept.display())))
        }
        Err(error) => Err(error),
    }
}

/// Returns true if the scenario's claims hold.
async fn replay_and_print(args: &ReplayArgs, data: PathBuf) -> Result<bool> {
    match args.scenario {
        ReplayScenario::PaidNoRedPacket => {
            let options = CrashReplayOptions { points: args.points.clone(), orders: args.orders, data };
            let report = paid_no_red_packet(options, show_progress).await;
            eprint(&format!("\r{:20}\r", ""));
            let report = report?;
            print_report(&report, &report.claims, args.json)
        }
        ReplayScenario::RefundedBeforePaid => {
            let report = Box::pin(refunded_before_paid(&data)).await?;
            print_report(&report, &report.claims, args.json)
        }
    }
}

fn print_report(report: &(impl Display + Serialize), claims: &[Claim], as_json: bool) -> Result<bool> {
    let text = if as_json { serde_json::to_string_pretty(report)? } else { report.to_string() };
    writeln!(std::io::stdout(), "{text}")?;
    Ok(claims.iter().all(|claim| claim.holds))
}

fn show_progress(ReplayProgress { rows, .. }: &ReplayProgress) {
    let done = rows.iter().filter(|row| row.results.iter().all(|result| result.audit.is_some())).count();
    eprint(&format!("\r{done}/{} crash points", rows.len()));
}

/// Prints progress for people. Errors are ignored.
fn eprint(text: &str) {
    let mut err = std::io::stderr();
    if err.is_terminal() {
        let _ = write!(err, "{text}").and_then(|()| err.flush());
    }
}
