//! Reads from /proc what server processes of this machine cost: CPU time and anonymous memory.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use anyhow::{Context, Result};

/// The unit of CPU times in /proc/PID/stat; fixed for user space on Linux.
const TICKS_PER_SECOND: f64 = 100.0;
/// Fields of /proc/PID/stat behind the command's name: user and system time.
const OWN_TIMES: [usize; 2] = [11, 12];
/// The fields with the user and system time of the children that the process has waited for.
const EXITED_CHILDREN_TIMES: [usize; 2] = [13, 14];
/// The kernel keeps no peak of anonymous memory, so it is sampled.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);

pub fn cpu(pids: &[u32]) -> Result<Duration> {
    pids.iter().map(|pid| process_cpu(*pid, OWN_TIMES)).sum()
}

/// Returns the CPU time of a process and of its main thread's children, running or exited, such as PostgreSQL's backends.
pub fn cpu_with_children(pid: u32) -> Result<Duration> {
    let path = format!("/proc/{pid}/task/{pid}/children");
    let list_children = || std::fs::read_to_string(&path).with_context(|| format!("{path} is not readable"));
    loop {
        let children = list_children()?;
        let pids: Vec<u32> = children.split_ascii_whitespace().flat_map(str::parse::<u32>).chain([pid]).collect();
        let running = cpu(&pids);
        let exited = process_cpu(pid, EXITED_CHILDREN_TIMES)?;
        // A child that has exited meanwhile could be counted twice.
        if list_children()? == children {
            return Ok(running? + exited);
        }
    }
}

fn process_cpu(pid: u32, times: [usize; 2]) -> Result<Duration> {
    let path = format!("/proc/{pid}/stat");
    let stat = std::fs::read_to_string(&path).with_context(|| format!("no process {pid} on this machine"))?;
    let ticks = parse_ticks(&stat, times).with_context(|| format!("{path} is not readable"))?;
    Ok(Duration::from_secs_f64(ticks as f64 / TICKS_PER_SECOND))
}

fn parse_ticks(stat: &str, [user, system]: [usize; 2]) -> Option<u64> {
    let behind_name = &stat[stat.rfind(')')? + 1..];
    let fields: Vec<&str> = behind_name.split_ascii_whitespace().collect();
    let field = |index: usize| fields.get(index)?.parse::<u64>().ok();
    Some(field(user)? + field(system)?)
}

/// Memory that belongs to no file.
pub fn anonymous_mib(pids: &[u32]) -> Result<f64> {
    pids.iter().map(|pid| process_anonymous_mib(*pid)).sum()
}

/// Runs `work`, and returns its result with the peak of the process's anonymous MiB during that time.
pub fn with_peak_memory<T>(pid: u32, work: impl FnOnce() -> Result<T>) -> Result<(T, f64)> {
    let (working, ended) = mpsc::channel::<()>();
    let sampler = std::thread::spawn(move || {
        let mut peak = process_anonymous_mib(pid)?;
        while ended.recv_timeout(SAMPLE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            peak = peak.max(process_anonymous_mib(pid)?);
        }
        anyhow::Ok(peak)
    });
    let result = work();
    drop(working);
    let peak = sampler.join().expect("the sampler only reads files");
    Ok((result?, peak?))
}

fn process_anonymous_mib(pid: u32) -> Result<f64> {
    let path = format!("/proc/{pid}/status");
    let status = std::fs::read_to_string(&path).with_context(|| format!("no process {pid} on this machine"))?;
    let kib = status.lines().find_map(|line| line.strip_prefix("RssAnon:"));
    let kib = kib.and_then(|rest| rest.split_ascii_whitespace().next()?.parse::<f64>().ok());
    Ok(kib.with_context(|| format!("{path} has no RssAnon"))? / 1024.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_name_with_blanks_and_brackets_does_not_shift_the_fields() {
        let stat = "7 (a) b c) S 1 2 3 4 5 6 7 8 9 10 400 23 50 6";
        assert_eq!(parse_ticks(stat, OWN_TIMES), Some(423));
        assert_eq!(parse_ticks(stat, EXITED_CHILDREN_TIMES), Some(56));
        assert_eq!(parse_ticks("7 (a) S 1", OWN_TIMES), None);
    }

    #[test]
    fn this_process_has_memory_and_a_missing_one_is_an_error() {
        let me = std::process::id();
        assert!(anonymous_mib(&[me]).expect("readable") > 0.0);
        assert!(cpu(&[me]).is_ok() && cpu(&[u32::MAX]).is_err());
    }
}
