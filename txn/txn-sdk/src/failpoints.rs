//! Crash points of the protocol, for replays and `mq crash-test`. They exist only with the feature `failpoints`.
//!
//! A service can add a point of its own, for example `txn_sdk::failpoints::reach("after-the-charge")`. The crash test then aborts
//! the service there, too.

pub(crate) use mq_process::failpoints::is_crash_test;
pub use mq_process::failpoints::reach;
#[cfg(feature = "failpoints")]
use mq_process::failpoints::{abort, is_armed, visit};

/// Whether this program was built with crash points.
pub const ARE_BUILT: bool = cfg!(feature = "failpoints");

/// Time for a request that was just handed over to leave the process.
#[cfg(feature = "failpoints")]
const ABORT_DELAY: std::time::Duration = std::time::Duration::from_millis(30);

/// Aborts the process if this point is armed, [`ABORT_DELAY`] after `work` has begun its request. The caller sees no response.
#[cfg(feature = "failpoints")]
pub(crate) async fn during<T>(point: &'static str, work: impl Future<Output = T>) -> T {
    // Pinned on the stack, `work` would be in this future twice, and in that of each caller.
    let work = Box::pin(work);
    if is_armed(point) { withhold_response_if(|| reach_soon(point), work).await } else { work.await }
}

/// Runs `work` to its end. Never returns if `will_abort` says so, which is asked after the first poll.
#[cfg(feature = "failpoints")]
async fn withhold_response_if<T>(will_abort: impl FnOnce() -> bool, work: impl Future<Output = T> + Unpin) -> T {
    // This poll usually sends the request. A client without a connection needs more, and a fast server responds within it.
    let mut work = futures_util::future::maybe_done(work);
    let _ = futures_util::poll!(&mut work);
    let is_withheld = will_abort();
    (&mut work).await;
    if is_withheld {
        return std::future::pending().await;
    }
    std::pin::Pin::new(&mut work).take_output().expect("the work is done")
}

#[cfg(not(feature = "failpoints"))]
pub(crate) fn during<F: Future>(_point: &'static str, work: F) -> F {
    work
}

/// Aborts the process a moment later if this point is armed. Returns whether it will.
#[cfg(feature = "failpoints")]
pub(crate) fn reach_soon(point: &'static str) -> bool {
    let will_abort = visit(point);
    if will_abort {
        std::thread::spawn(move || {
            std::thread::sleep(ABORT_DELAY);
            abort(point)
        });
    }
    will_abort
}

#[cfg(not(feature = "failpoints"))]
#[inline]
pub(crate) fn reach_soon(_point: &'static str) -> bool {
    false
}

#[cfg(all(test, feature = "failpoints"))]
mod tests {
    use std::pin::pin;
    use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

    use futures_util::poll;

    use super::{during, withhold_response_if};

    const PENDING_POLLS: [usize; 3] = [0, 1, 3];

    async fn request(pending_polls: usize, is_sent: &AtomicBool) {
        for _ in 0..pending_polls {
            tokio::task::yield_now().await;
        }
        is_sent.store(true, Ordering::Relaxed);
    }

    #[tokio::test]
    async fn request_visits_its_point_once_however_soon_it_has_a_response() {
        static VISITS: AtomicUsize = AtomicUsize::new(0);
        fail::cfg_callback("request-sent", || _ = VISITS.fetch_add(1, Ordering::Relaxed)).unwrap();
        for pending_polls in PENDING_POLLS {
            during("request-sent", request(pending_polls, &AtomicBool::new(false))).await;
            assert_eq!(VISITS.swap(0, Ordering::Relaxed), 1, "{pending_polls} pending polls");
        }
    }

    #[tokio::test]
    async fn request_before_an_abort_is_sent_and_its_caller_sees_no_response() {
        for pending_polls in PENDING_POLLS {
            let is_sent = AtomicBool::new(false);
            let mut call = pin!(withhold_response_if(|| true, Box::pin(request(pending_polls, &is_sent))));
            for _ in 0..=pending_polls {
                assert!(poll!(&mut call).is_pending(), "{pending_polls} pending polls");
            }
            assert!(is_sent.load(Ordering::Relaxed), "{pending_polls} pending polls");
        }
    }
}
