//! The clocks of a thread that runs a simulation. They stand still until the simulation sets them.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::pin;
use std::sync::OnceLock;
use std::task::{Poll, Waker};
use std::time::Duration;

use fastrand::Rng;
use mq_protocol::ids::UnixMillis;
use tokio::time::Instant;

/// Each run of a simulation starts with this seed, so that two runs are equal.
const JITTER_SEED: u64 = 0;

thread_local! {
    static NOW: Cell<Option<SimulatedTime>> = const { Cell::new(None) };
    static IDS: Cell<u64> = const { Cell::new(0) };
    static JITTER: RefCell<Option<Rng>> = const { RefCell::new(None) };
    /// The tasks that wait with a [`timeout`].
    static SLEEPERS: RefCell<Vec<Waker>> = const { RefCell::new(Vec::new()) };
}

/// The simulated wall clock and monotonic clock.
#[derive(Clone, Copy, Debug)]
pub struct SimulatedTime {
    /// The time of the wall clock, which may jump.
    pub wall: UnixMillis,
    /// The time of the monotonic clock since the simulation began.
    pub uptime: Duration,
}

/// The time of this thread's SDK from now on. `None`: the system's.
pub fn set_time(now: Option<SimulatedTime>) {
    NOW.set(now);
    SLEEPERS.take().into_iter().for_each(Waker::wake);
    if now.is_none() {
        IDS.set(0);
        JITTER.set(None);
    }
}

pub(crate) fn time() -> Option<UnixMillis> {
    Some(NOW.get()?.wall)
}

pub(crate) fn instant() -> Option<Instant> {
    static ZERO: OnceLock<Instant> = OnceLock::new();
    Some(*ZERO.get_or_init(Instant::now) + NOW.get()?.uptime)
}

/// Returns the next number between 0 and 1 for a jitter. `None`: this thread runs no simulation.
pub(crate) fn fraction() -> Option<f64> {
    NOW.get()?;
    Some(JITTER.with_borrow_mut(|random| random.get_or_insert_with(|| Rng::with_seed(JITTER_SEED)).f64()))
}

/// The limit of a [`timeout`] has passed.
pub(crate) struct TimeoutError;

/// Works like tokio's timeout, on the simulated clock if this thread has one.
pub(crate) async fn timeout<F: Future>(limit: Duration, work: F) -> Result<F::Output, TimeoutError> {
    let Some(deadline) = instant().map(|now| now + limit) else {
        return tokio::time::timeout(limit, work).await.map_err(|_| TimeoutError);
    };
    let mut work = pin!(work);
    poll_fn(|context| match work.as_mut().poll(context) {
        Poll::Ready(done) => Poll::Ready(Ok(done)),
        Poll::Pending if instant().is_some_and(|now| now >= deadline) => Poll::Ready(Err(TimeoutError)),
        Poll::Pending => {
            SLEEPERS.with_borrow_mut(|sleepers| sleepers.push(context.waker().clone()));
            Poll::Pending
        }
    })
    .await
}

/// Returns consecutive numbers for ids, so that two runs are equal.
pub(crate) fn next_id_number() -> u64 {
    IDS.set(IDS.get() + 1);
    IDS.get()
}
