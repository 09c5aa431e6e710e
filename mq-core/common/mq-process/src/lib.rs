//! What every program needs of its process: panics that end it, crash points, tasks and blocking work. The feature
//! `program` adds the log and child processes. Nothing here knows what a task or a child does.

#[cfg(feature = "program")]
mod child;
#[cfg(feature = "program")]
mod crash_driver;
pub mod failpoints;
#[cfg(feature = "program")]
pub mod log;
mod panic;
#[cfg(feature = "program")]
pub mod printable;
mod supervisor;
mod task;

#[cfg(feature = "program")]
pub use self::child::{Process, Signal};
#[cfg(feature = "program")]
pub use self::crash_driver::{CrashDriver, ProcessStart};
pub use self::panic::{EXIT_STATUS, ExitOnPanicGuard, PanicError, catch, catch_async, exit_on_panic};
pub use self::supervisor::{Supervisor, TaskPanicError};
pub use self::task::{BoxFuture, join, run_blocking, spawn, spawn_blocking};
