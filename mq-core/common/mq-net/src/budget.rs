//! The limit for the memory of all unfinished frames in a process.
//!
//! The budget has two halves. Frames take the first one in steps, as their bytes arrive. If it is used up, a frame
//! waits and its connection is not read, until either half has room for its whole rest. The second half is reserved for
//! such frames. They never wait again, so they arrive completely and release their memory. Without the second half,
//! many frames could each hold a part of the memory and wait for one another.

use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};

use mq_protocol::frame::MAX_FRAME_BYTES;
use tokio::sync::{Semaphore, SemaphorePermit};

/// Four of the largest frames. Usual messages arrive with one read and need none of it.
const BUDGET_BYTES: usize = 64 << 20;
/// Every connection has a buffer of this size, which does not count. Frames that fit into it never wait.
pub(crate) const OWN_BYTES: usize = 16 << 10;

/// The budget of this process.
pub(crate) static PROCESS: FrameMemoryBudget = FrameMemoryBudget::new(BUDGET_BYTES);

/// The budget of peers that have not authenticated yet, so that they cannot use up the memory of the others.
pub(crate) static UNAUTHENTICATED: FrameMemoryBudget = FrameMemoryBudget::new(BUDGET_BYTES);

/// A budget, whose semaphores count bytes.
pub(crate) struct FrameMemoryBudget {
    steps: Semaphore,
    whole_frames: Semaphore,
    /// The number of frames that wait for room.
    waiting: AtomicUsize,
}

impl FrameMemoryBudget {
    pub(crate) const fn new(bytes: usize) -> Self {
        assert!(bytes / 2 >= MAX_FRAME_BYTES, "a frame that waits for more than there is would wait for ever");
        Self {
            steps: Semaphore::const_new(bytes / 2),
            whole_frames: Semaphore::const_new(bytes / 2),
            waiting: AtomicUsize::new(0),
        }
    }

    /// Waits for room for `bytes` at once, after all earlier waiters.
    async fn acquire(&'static self, bytes: u32) -> SemaphorePermit<'static> {
        self.waiting.fetch_add(1, Ordering::Relaxed);
        let _waiting = WaiterCountGuard(&self.waiting);
        let permit = tokio::select! {
            permit = self.steps.acquire_many(bytes) => permit,
            permit = self.whole_frames.acquire_many(bytes) => permit,
        };
        permit.expect("the semaphores are never closed")
    }
}

struct WaiterCountGuard<'b>(&'b AtomicUsize);

impl Drop for WaiterCountGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

type AcquireFuture = Pin<Box<dyn Future<Output = SemaphorePermit<'static>> + Send + Sync>>;

/// One connection's share of the budget.
pub(crate) struct MemoryBudgetShare {
    budget: &'static FrameMemoryBudget,
    steps: Option<SemaphorePermit<'static>>,
    /// The room for the whole rest of a frame that waited.
    whole_frame: Option<SemaphorePermit<'static>>,
    /// A pending request for room. It is kept during other work, because a new one would start at the end of the
    /// queue.
    acquiring: Option<AcquireFuture>,
}

impl MemoryBudgetShare {
    pub(crate) fn new(budget: &'static FrameMemoryBudget) -> Self {
        Self { budget, steps: None, whole_frame: None, acquiring: None }
    }

    /// Takes room for a buffer of `bytes`, including what the connection has already. Returns false if there is none.
    pub(crate) fn grow(&mut self, bytes: usize) -> bool {
        let held = self.held();
        if bytes <= OWN_BYTES || bytes <= held || self.whole_frame.is_some() {
            return true;
        }
        let Some(more) =
            u32::try_from(bytes - held).ok().and_then(|more| self.budget.steps.try_acquire_many(more).ok())
        else {
            return false;
        };
        match &mut self.steps {
            Some(steps) => steps.merge(more),
            None => self.steps = Some(more),
        }
        true
    }

    fn held(&self) -> usize {
        self.steps.as_ref().map_or(0, SemaphorePermit::num_permits)
    }

    /// Returns true if there is room for a read of this size, which may begin a frame.
    pub(crate) fn has_room(&self, bytes: usize) -> bool {
        bytes <= OWN_BYTES || self.budget.steps.available_permits() >= bytes
    }

    /// Requests room for a whole frame of `bytes`.
    pub(crate) fn queue(&mut self, bytes: usize) {
        if self.acquiring.is_none() {
            let rest = u32::try_from(bytes.saturating_sub(self.held())).unwrap_or(u32::MAX);
            self.acquiring = Some(Box::pin(self.budget.acquire(rest)));
        }
    }

    /// Completes when the frame need not wait any more. Returns true if it had to.
    pub(crate) async fn ready(&mut self) -> bool {
        let Some(acquiring) = &mut self.acquiring else { return false };
        self.whole_frame = Some(acquiring.await);
        self.acquiring = None;
        true
    }

    pub(crate) fn has_whole_frame(&self) -> bool {
        self.whole_frame.is_some()
    }

    pub(crate) fn release(&mut self) {
        self.steps = None;
        self.whole_frame = None;
        self.acquiring = None;
    }

    /// Returns true if any frame of the process waits for room.
    pub(crate) fn is_under_pressure(&self) -> bool {
        self.budget.waiting.load(Ordering::Relaxed) > 0
    }
}
