//! Waits for a condition by polling it. No test has a deadline loop of its own.

use std::fmt::{self, Debug, Display};
use std::panic::Location;
use std::sync::LazyLock;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

/// Longer than any step of a test takes on a starved machine. Only a failing test waits this long.
pub const TIMEOUT: Duration = Duration::from_secs(180);
/// The pause between two polls is a quarter of the time that has passed, within these limits.
const MIN_PAUSE: Duration = Duration::from_millis(5);
const MAX_PAUSE: Duration = Duration::from_millis(50);

/// `TEST_TIMEOUT_SECONDS` replaces [`TIMEOUT`] for polling. A short time helps if many seeds are expected to fail.
static POLL_TIMEOUT: LazyLock<Duration> = LazyLock::new(|| {
    let Ok(seconds) = std::env::var("TEST_TIMEOUT_SECONDS") else { return TIMEOUT };
    Duration::from_secs(seconds.parse().expect("TEST_TIMEOUT_SECONDS is a number"))
});

/// The result of one poll. `true`, `Some` and `Ok` end the wait. An `Err` says what was observed instead.
pub trait ConditionOutcome {
    type Value;

    fn into_result(self) -> Result<Self::Value, String>;
}

impl ConditionOutcome for bool {
    type Value = ();

    fn into_result(self) -> Result<(), String> {
        if self { Ok(()) } else { Err("false".into()) }
    }
}

impl<T> ConditionOutcome for Option<T> {
    type Value = T;

    fn into_result(self) -> Result<T, String> {
        self.ok_or_else(|| "None".into())
    }
}

impl<T, E: Display> ConditionOutcome for Result<T, E> {
    type Value = T;

    fn into_result(self) -> Result<T, String> {
        self.map_err(|error| format!("{error:#}"))
    }
}

/// Ends a wait with `value` if it is expected. A timeout shows the value.
pub fn matching<T: Debug>(value: T, is_expected: impl FnOnce(&T) -> bool) -> Result<T, String> {
    if is_expected(&value) { Ok(value) } else { Err(format!("{value:?}")) }
}

/// Ends a wait if both values are equal. A timeout shows both.
pub fn equal<A: PartialEq<B> + Debug, B: Debug>(actual: A, expected: B) -> Result<(), String> {
    if actual == expected { Ok(()) } else { Err(format!("{actual:?} instead of {expected:?}")) }
}

/// A condition did not hold in time.
#[derive(Debug)]
pub struct TimeoutError {
    location: &'static Location<'static>,
    condition: String,
    last_observed: String,
}

impl Display for TimeoutError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { location, condition, last_observed } = self;
        write!(formatter, "{location}: timed out waiting for \"{condition}\"; last observed: {last_observed}")
    }
}

impl std::error::Error for TimeoutError {}

/// Polls until the condition holds, and returns the value of that poll.
///
/// # Panics
/// After [`TIMEOUT`], with the caller's location, `condition` and the last observation.
#[track_caller]
pub fn eventually<O: ConditionOutcome>(
    condition: impl Display,
    poll: impl AsyncFnMut() -> O,
) -> impl Future<Output = O::Value> {
    let wait = ConditionWait::start(condition);
    async move { wait.run(poll).await.unwrap_or_else(|error| panic!("{error}")) }
}

/// Like [`eventually`], but returns the timeout, so that the caller can add a log to it.
#[track_caller]
pub fn try_eventually<O: ConditionOutcome>(
    condition: impl Display,
    poll: impl AsyncFnMut() -> O,
) -> impl Future<Output = Result<O::Value, TimeoutError>> {
    ConditionWait::start(condition).run(poll)
}

/// Like [`eventually`], but blocks the thread.
#[track_caller]
pub fn eventually_blocking<O: ConditionOutcome>(condition: impl Display, poll: impl FnMut() -> O) -> O::Value {
    try_eventually_blocking(condition, poll).unwrap_or_else(|error| panic!("{error}"))
}

/// Like [`try_eventually`], but blocks the thread.
#[track_caller]
pub fn try_eventually_blocking<O: ConditionOutcome>(
    condition: impl Display,
    mut poll: impl FnMut() -> O,
) -> Result<O::Value, TimeoutError> {
    let wait = ConditionWait::start(condition);
    let started = std::time::Instant::now();
    loop {
        match poll().into_result() {
            Ok(value) => return Ok(value),
            Err(observed) => std::thread::sleep(wait.pause(started.elapsed(), observed)?),
        }
    }
}

struct ConditionWait {
    location: &'static Location<'static>,
    condition: String,
}

impl ConditionWait {
    #[track_caller]
    fn start(condition: impl Display) -> Self {
        Self { location: Location::caller(), condition: condition.to_string() }
    }

    async fn run<O: ConditionOutcome>(self, mut poll: impl AsyncFnMut() -> O) -> Result<O::Value, TimeoutError> {
        let started = Instant::now();
        loop {
            // A poll may wait itself. It gets more time, so that its own, more exact error comes first.
            let Ok(polled) = timeout(2 * TIMEOUT, poll()).await.map(O::into_result) else {
                return Err(self.error("a poll that did not return".into()));
            };
            let pause = match polled {
                Ok(value) => return Ok(value),
                Err(observed) => self.pause(started.elapsed(), observed)?,
            };
            sleep(pause).await;
        }
    }

    /// Returns the pause before the next poll, or the error if the time is over.
    fn pause(&self, elapsed: Duration, observed: String) -> Result<Duration, TimeoutError> {
        if elapsed < *POLL_TIMEOUT { Ok((elapsed / 4).clamp(MIN_PAUSE, MAX_PAUSE)) } else { Err(self.error(observed)) }
    }

    fn error(&self, last_observed: String) -> TimeoutError {
        TimeoutError { location: self.location, condition: self.condition.clone(), last_observed }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_returns_value_of_first_matching_poll() {
        let mut numbers = 0..;
        assert_eq!(eventually_blocking("three", || matching(numbers.next(), |number| *number == Some(3))), Some(3));
    }

    #[test]
    fn timeout_names_caller_condition_and_last_observation() {
        let line = line!() + 1;
        let wait = ConditionWait::start("two");
        assert_eq!(wait.pause(Duration::ZERO, String::new()).unwrap(), MIN_PAUSE);
        let error = wait.pause(*POLL_TIMEOUT, equal(1, 2).unwrap_err()).unwrap_err().to_string();
        assert!(error.starts_with(&format!("{}:{line}:", file!())), "{error}");
        assert!(error.ends_with("timed out waiting for \"two\"; last observed: 1 instead of 2"), "{error}");
    }
}
