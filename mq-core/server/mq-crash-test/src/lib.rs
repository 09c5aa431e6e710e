//! The library behind `mq crash-test`: does to a user's service what the guarantees allow, and then checks its data. [`run`] takes a
//! [`CrashTest`] and returns a [`Report`]. The library prints nothing.
//!
//! `plan` decides which rounds to run, and `round` runs one of them on a `broker` of its own. That broker's `interceptor` withholds
//! messages, so that the round can deliver them in any order. `service` runs the user's commands.

mod broker;
mod environment;
mod hint;
mod interceptor;
mod message;
mod options;
mod pending;
mod plan;
mod progress;
mod report;
mod round;
mod runner;
mod service;
mod timers;

pub use interceptor::Subscription;
pub use options::{CrashTest, DatabaseOpener};
pub use plan::{Crash, Scenario};
pub use progress::Progress;
pub use report::{FailedRound, Report};
pub use round::Omission;
pub use runner::run;
