//! Wakes a thread of the broker when it has work, or when it must stop.

use std::time::Duration;

use parking_lot::{Condvar, Mutex};

/// A wake-up before the wait counts, so none is missed.
#[derive(Default)]
pub(crate) struct Notifier {
    state: Mutex<NotifierState>,
    changed: Condvar,
}

#[derive(Default)]
struct NotifierState {
    notified: bool,
    stopped: bool,
    abandoned: bool,
}

impl Notifier {
    pub(crate) fn notify(&self) {
        self.state.lock().notified = true;
        self.changed.notify_one();
    }

    pub(crate) fn stop(&self) {
        self.state.lock().stopped = true;
        self.changed.notify_one();
    }

    /// Stops a thread for whose end nobody waits. It must not save, because its directory may be gone by then.
    pub(crate) fn abandon(&self) {
        self.state.lock().abandoned = true;
        self.stop();
    }

    pub(crate) fn is_abandoned(&self) -> bool {
        self.state.lock().abandoned
    }

    /// Waits for a wake-up, at most `timeout`. Returns false when the thread must stop.
    pub(crate) fn wait(&self, timeout: Option<Duration>) -> bool {
        let mut state = self.state.lock();
        if !state.notified && !state.stopped {
            match timeout {
                Some(timeout) => drop(self.changed.wait_for(&mut state, timeout)),
                None => self.changed.wait(&mut state),
            }
        }
        state.notified = false;
        !state.stopped
    }
}
