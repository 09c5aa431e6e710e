//! The threads that move a store's marks and maintain its files. [`StoreCore`] has the work that they do.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle, Thread};
use std::time::{Duration, Instant};

use crate::core::StoreCore;
use crate::flush_pacer::FlushPacer;
use crate::options::{
    CHECKPOINT_INTERVAL, CHECKSUM_INTERVAL, CHECKSUM_PAUSE, FlushMode, INDEX_IDLE_INTERVAL, INDEX_INTERVAL,
    WRITE_OUT_INTERVAL,
};
use crate::queue::WriteOutScope;

#[derive(Default)]
pub(crate) struct StoreThreads {
    stop: Arc<AtomicBool>,
    handles: Vec<JoinHandle<()>>,
}

impl StoreThreads {
    /// Starts the threads. Also returns the one that flushes.
    pub(crate) fn start(core: &Arc<StoreCore>) -> (Self, Option<Thread>) {
        let mut threads = Self::default();
        let flusher = match core.flush_mode {
            FlushMode::Manual => return (threads, None),
            FlushMode::Sync => threads.spawn("store-flush", core, flush_on_append),
            FlushMode::Async { interval } => {
                threads.spawn("store-flush", core, move |core, stop| flush_periodically(interval, core, stop))
            }
        };
        threads.spawn("store-keep", core, maintain);
        threads.spawn("store-seal", core, seal);
        if core.index.is_some() {
            threads.spawn("store-index", core, index);
        }
        (threads, Some(flusher))
    }

    fn spawn(
        &mut self,
        name: &str,
        core: &Arc<StoreCore>,
        run: impl FnOnce(&StoreCore, &AtomicBool) + Send + 'static,
    ) -> Thread {
        let core = core.clone();
        let stop = self.stop.clone();
        let spawned = thread::Builder::new().name(name.into()).spawn(move || run(&core, &stop));
        let handle = spawned.expect("the system gives a thread at start");
        let thread = handle.thread().clone();
        self.handles.push(handle);
        thread
    }

    /// Stops the threads and waits for their end.
    pub(crate) fn stop(&mut self) {
        self.stop.store(true, Ordering::Release);
        for handle in self.handles.drain(..) {
            handle.thread().unpark();
            // A listener may drop the last handle, on one of these threads.
            if handle.thread().id() != thread::current().id() && handle.join().is_err() {
                tracing::error!("a thread of the store panicked");
            }
        }
    }
}

fn flush_on_append(core: &StoreCore, stop: &AtomicBool) {
    let mut pacer = FlushPacer::default();
    let mut ended = Instant::now();
    while !stop.load(Ordering::Acquire) {
        let from = core.marks.durable();
        if core.marks.written() == from {
            thread::park();
            continue;
        }
        if let Some(pause) = pacer.pause(core.appender.waiting(), ended.elapsed()) {
            thread::sleep(pause);
        }
        let waiting = core.appender.waiting();
        let began = Instant::now();
        if core.flush().is_err() {
            return;
        }
        ended = Instant::now();
        let zeros = pacer.synced(from..core.marks.durable(), waiting, ended - began);
        // A listener may have dropped the store's last handle on this thread. Then the log may have another owner.
        if let Some(range) = zeros
            && !stop.load(Ordering::Acquire)
        {
            // Writing zeros ahead is optional. An error that matters returns at the next append.
            pacer.zeroed(core.appender.write_zeros(range.clone()).unwrap_or(range.end));
        }
    }
}

fn flush_periodically(interval: Duration, core: &StoreCore, stop: &AtomicBool) {
    while !stop.load(Ordering::Acquire) {
        thread::park_timeout(interval);
        if core.flush().is_err() {
            return;
        }
    }
}

/// Maintains queue files, the checkpoint and the next segment. Retries after errors: these files are derived or made in
/// advance.
fn maintain(core: &StoreCore, stop: &AtomicBool) {
    let mut settle_at = Instant::now() + CHECKPOINT_INTERVAL;
    loop {
        thread::park_timeout(WRITE_OUT_INTERVAL);
        if stop.load(Ordering::Acquire) || core.poison.get().is_some() {
            return;
        }
        let mut work = core.write_out(WriteOutScope::Oldest);
        if core.wants_spare() {
            work = work.and(core.segments.prepare_spare());
        }
        if Instant::now() >= settle_at {
            work = work.and(core.flush_index()).and(core.settle().map(drop));
            settle_at = Instant::now() + CHECKPOINT_INTERVAL;
        }
        if let Err(error) = work {
            tracing::warn!(%error, "the store's maintenance failed; retrying");
        }
    }
}

/// Computes checksums behind the durable mark. Retries after errors.
fn seal(core: &StoreCore, stop: &AtomicBool) {
    let mut rest = CHECKSUM_INTERVAL;
    loop {
        thread::park_timeout(rest);
        if stop.load(Ordering::Acquire) {
            return;
        }
        rest = match core.seal() {
            Ok(true) => CHECKSUM_PAUSE,
            Ok(false) => CHECKSUM_INTERVAL,
            Err(error) => {
                tracing::warn!(%error, "the newest messages are without checksums; retrying");
                CHECKPOINT_INTERVAL
            }
        };
    }
}

/// Indexes the visible log in batches and by the clock. New messages do not wake it.
fn index(core: &StoreCore, stop: &AtomicBool) {
    let mut seen = core.marks.visible();
    let mut pause = INDEX_INTERVAL;
    while !stop.load(Ordering::Acquire) {
        match core.advance_index() {
            Ok(true) => continue,
            Ok(false) => {}
            Err(error) => tracing::warn!(%error, "messages could not be indexed; retrying"),
        }
        let visible = core.marks.visible();
        pause = if visible == seen { (pause * 2).min(INDEX_IDLE_INTERVAL) } else { INDEX_INTERVAL };
        seen = visible;
        thread::park_timeout(pause);
    }
}
