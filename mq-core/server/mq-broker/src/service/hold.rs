//! How a pull or pop that has found nothing continues once it is woken.

use std::sync::Arc;

use tokio::sync::oneshot::{self, Receiver, Sender};

use super::{Completion, CompletionResult};
use crate::broker::Broker;
use crate::error::BrokerError;
use crate::peers::connection::{Connection, PollResumeTarget};

/// Tries a woken poll `P` again.
type ResumeFn<P, T> = fn(&Arc<Broker>, &Connection, P) -> CompletionResult<T>;

/// The way by which a held poll returns to the task that awaits it. A session's poll needs none.
pub(super) struct HeldPollReceiver<P>(Option<Receiver<Box<P>>>);

impl<P: Send + 'static> HeldPollReceiver<P> {
    /// Also returns the sender that goes into the table of held polls.
    pub(super) fn new(waiter: PollResumeTarget) -> (Self, Option<Sender<Box<P>>>) {
        let (task, woken) = (waiter == PollResumeTarget::Task).then(oneshot::channel::<Box<P>>).unzip();
        (Self(woken), task)
    }

    /// Returns the operation's outcome while the poll is held. `cancel` runs if it is not resumed, so that a client
    /// that has hung up does not count toward the limits of held polls.
    pub(super) fn into_completion<T: Send + 'static>(
        self,
        broker: &Arc<Broker>,
        from: &Connection,
        resume: ResumeFn<P, T>,
        cancel: impl FnOnce(&Broker) + Send + 'static,
    ) -> Completion<T> {
        let Some(woken) = self.0 else { return Completion::Held };
        let guard = CancelGuard { broker: broker.clone(), cancel: Some(cancel) };
        Completion::from_future(resume_when_woken(guard, from.clone(), woken, resume))
    }
}

async fn resume_when_woken<P, T, F: FnOnce(&Broker)>(
    mut guard: CancelGuard<F>,
    from: Connection,
    woken: Receiver<Box<P>>,
    resume: ResumeFn<P, T>,
) -> CompletionResult<T> {
    let broker = guard.broker.clone();
    let poll = tokio::select! {
        biased;
        () = broker.peers.held.revoked.cancelled() => return Err(BrokerError::stops_serving()),
        poll = woken => poll.map_err(|_| BrokerError::connection_closed())?,
    };
    guard.cancel.take();
    resume(&broker, &from, *poll)
}

struct CancelGuard<F: FnOnce(&Broker)> {
    broker: Arc<Broker>,
    cancel: Option<F>,
}

impl<F: FnOnce(&Broker)> Drop for CancelGuard<F> {
    fn drop(&mut self) {
        if let Some(cancel) = self.cancel.take() {
            cancel(&self.broker);
        }
    }
}
