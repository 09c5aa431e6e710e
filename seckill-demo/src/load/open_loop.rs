//! An open loop: calls begin by the clock, whatever earlier ones take. A call's time runs from the moment at which it was due, so
//! a stall counts for every call that it delayed.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use tokio::sync::mpsc;
use tokio::task::{JoinSet, spawn_blocking};

/// How much later than asked the kernel may wake the clock, in nanoseconds.
#[cfg(target_os = "linux")]
const TIMER_SLACK_NS: u64 = 1_000;
/// Each running call may hold a connection. Once this many run, a call that is due waits, and the wait counts as its time.
const MAX_IN_FLIGHT: usize = 4_096;

/// A call that has ended.
#[derive(Debug)]
pub struct CompletedCall<T> {
    pub took: Duration,
    pub outcome: T,
}

/// Starts each call when it is due, and passes on each call that has ended. Returns once all have ended.
pub async fn at_rate<C>(
    rate: u32,
    calls: impl ExactSizeIterator<Item = C>,
    mut on_completed: impl FnMut(CompletedCall<C::Output>) -> Result<()>,
) -> Result<()>
where
    C: Future<Output: Send + 'static> + Send + 'static,
{
    let (due, mut dues) = mpsc::unbounded_channel();
    let count = calls.len();
    // The runtime's timers count in milliseconds, as long as the times that are measured. So a thread sleeps.
    let clock = spawn_blocking(move || {
        #[cfg(target_os = "linux")]
        let _ = rustix::thread::set_current_timer_slack(std::num::NonZeroU64::new(TIMER_SLACK_NS));
        let start = Instant::now();
        for number in 0..count {
            let after = Duration::from_secs_f64(number as f64 / f64::from(rate));
            thread::sleep((start + after).saturating_duration_since(Instant::now()));
            if due.send((start, after)).is_err() {
                return;
            }
        }
    });
    let mut running = JoinSet::new();
    for call in calls {
        let Some((start, due)) = dues.recv().await else { break };
        if running.len() >= MAX_IN_FLIGHT
            && let Some(call) = running.join_next().await
        {
            on_completed(call?)?;
        }
        running.spawn(async move {
            let outcome = call.await;
            CompletedCall { took: start.elapsed().saturating_sub(due), outcome }
        });
        while let Some(call) = running.try_join_next() {
            on_completed(call?)?;
        }
    }
    while let Some(call) = running.join_next().await {
        on_completed(call?)?;
    }
    Ok(clock.await?)
}
