//! The command `shop-lab soak`.

use std::io::Write;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use tokio_util::sync::CancellationToken;

use super::checker::{self, InvariantResult};
use super::{SoakOptions, SoakReport, run};
use crate::config::SoakArgs;

/// Two weeks. The tables of a longer soak fill the disk.
const MAX_MINUTES: f64 = 20_160.0;

pub async fn execute(args: SoakArgs, shutdown: CancellationToken) -> Result<ExitCode> {
    let mut out = std::io::stdout();
    let seed = args.seed.unwrap_or_else(|| fastrand::u64(..u64::from(u32::MAX)));
    let temporary = tempfile::Builder::new().prefix("checkback-soak-").tempdir()?;
    let data = args.data.as_deref().unwrap_or(temporary.path());
    let SoakArgs { minutes, settle_minutes, database, name_server, .. } = args;
    writeln!(out, "soaking for {minutes} min with --seed {seed}; the tables and the log are in {}", data.display())?;
    let [time, settle_timeout] = [minutes, settle_minutes].map(|minutes| Duration::from_secs_f64(minutes * 60.0));
    let stop_load = if args.until_eof { cancelled_at_eof() } else { CancellationToken::new() };
    let options = SoakOptions { time, stop_load, settle_timeout, seed, database, name_server };
    let report = run(data, options, &shutdown).await;
    let holds = report.as_ref().is_ok_and(|report| report.results.iter().all(InvariantResult::holds));
    if !holds && args.data.is_none() {
        // They are needed to find the cause.
        let kept = temporary.keep();
        writeln!(out, "the tables and the log are kept in {}", kept.display())?;
    }
    let SoakReport { kills, gateway_faults, settled_in, results } = report?;
    let kills: Vec<_> = kills.iter().map(|(part, times)| format!("{part} {times}")).collect();
    writeln!(out, "killed: {}", kills.join(", "))?;
    for (fault, times) in gateway_faults {
        writeln!(out, "{fault}: {times}")?;
    }
    writeln!(out, "settled after {:.0} s", settled_in.as_secs_f64())?;
    writeln!(out, "{}", checker::report(&results))?;
    Ok(if holds { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Reads standard input in a thread of its own, because a runtime waits for its blocking tasks when it shuts down.
fn cancelled_at_eof() -> CancellationToken {
    let token = CancellationToken::new();
    let guard = token.clone().drop_guard();
    std::thread::spawn(move || {
        // An unreadable input counts as closed.
        let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
        drop(guard);
    });
    token
}

/// Reads a number of minutes, for example 5 or 0.5.
pub fn minutes(text: &str) -> Result<f64, String> {
    let minutes = text.parse().ok().filter(|minutes| (0.0..=MAX_MINUTES).contains(minutes));
    minutes.ok_or_else(|| format!("write a number of minutes up to {MAX_MINUTES}, for example 5 or 0.5"))
}
