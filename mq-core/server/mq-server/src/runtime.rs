//! Runs a command on a runtime of tokio.

use std::pin::Pin;

use anyhow::{Context, Result};
use tokio::runtime::Builder;

pub(crate) fn block_on<T>(part: impl Future<Output = Result<T>>) -> Result<T> {
    block_on_runtime(Builder::new_multi_thread(), part)
}

pub(crate) fn block_on_runtime<T>(mut builder: Builder, part: impl Future<Output = Result<T>>) -> Result<T> {
    let runtime = builder.enable_all().build().context("cannot start the runtime")?;
    let _guard = mq_process::exit_on_panic();
    // Boxed, so that the commands share one copy of the runtime's code.
    let part: Pin<Box<dyn Future<Output = Result<T>> + '_>> = Box::pin(part);
    runtime.block_on(part)
}
