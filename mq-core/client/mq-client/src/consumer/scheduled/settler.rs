//! Reports the outcomes of a source's messages, and renews their leases.
//!
//! It has one request in flight, which takes whatever has come up since the one before. So outcomes arrive in their order,
//! and each uses the receipt of the last renewal.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use mq_protocol::body::{DeliveryOutcome, MAX_RECEIPTS, SettleRequest, SettleResponse, SettleStep};
use mq_protocol::codes::response;
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, sleep_until};

use super::{Lease, Source, millis};
use crate::consumer::push_consumer::PushConsumerInner;
use crate::error::ClientError;

/// The shortest time between two reports, because each costs the broker a sync. A lone outcome does not wait.
const REPORT_INTERVAL: Duration = Duration::from_millis(10);
const FAILURE_BACKOFF: Duration = Duration::from_millis(200);
/// How long an outcome is repeated. An acknowledgement still counts after its lease, unless another member has the message.
const MAX_REPORT_TIME: Duration = Duration::from_secs(120);
/// A lease is renewed after a third of its time, which leaves room for a failover.
const CHECKS_PER_LEASE: u32 = 6;

struct Settlement {
    lease: Arc<Lease>,
    indexes: Range<usize>,
    outcome: DeliveryOutcome,
}

impl Settlement {
    fn is_renewal(&self) -> bool {
        matches!(self.outcome, DeliveryOutcome::Renewed { .. })
    }
}

enum Task {
    Settle(Settlement),
    Renew(Weak<Lease>),
}

/// The settler ends after the last handle, and after it has reported everything.
#[derive(Clone)]
pub(super) struct SettlerHandle(mpsc::UnboundedSender<Task>);

impl SettlerHandle {
    pub(super) fn settle(&self, lease: &Arc<Lease>, indexes: Range<usize>, outcome: DeliveryOutcome) {
        // Only a failed client has no settler. Its messages come again.
        let _ = self.0.send(Task::Settle(Settlement { lease: lease.clone(), indexes, outcome }));
    }

    /// Has the lease renewed for as long as it exists.
    pub(super) fn renew(&self, lease: &Arc<Lease>) {
        let _ = self.0.send(Task::Renew(Arc::downgrade(lease)));
    }
}

pub(super) struct Settler {
    consumer: Arc<PushConsumerInner>,
    source: Arc<Source>,
    tasks: mpsc::UnboundedReceiver<Task>,
    leases: Vec<Weak<Lease>>,
    pending: VecDeque<Settlement>,
}

impl Settler {
    pub(super) fn new(consumer: Arc<PushConsumerInner>, source: Arc<Source>) -> (Self, SettlerHandle) {
        let (sender, tasks) = mpsc::unbounded_channel();
        (Self { consumer, source, tasks, leases: Vec::new(), pending: VecDeque::new() }, SettlerHandle(sender))
    }

    pub(super) async fn run(mut self) {
        let mut checks = interval(self.source.options.invisible_time / CHECKS_PER_LEASE);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut tasks = Vec::new();
        loop {
            tokio::select! {
                biased;
                _ = checks.tick(), if !self.leases.is_empty() => self.plan_renewals(),
                count = self.tasks.recv_many(&mut tasks, usize::MAX) => if count == 0 { return },
            }
            for task in tasks.drain(..) {
                match task {
                    Task::Settle(settlement) => self.pending.push_back(settlement),
                    Task::Renew(lease) => self.leases.push(lease),
                }
            }
            let next_report = Instant::now() + REPORT_INTERVAL;
            let has_reported = !self.pending.is_empty();
            while !self.pending.is_empty() {
                let settlements = self.take_request();
                self.report(&settlements).await;
            }
            if has_reported {
                self.consumer.stop.run_until_cancelled(sleep_until(next_report)).await;
            }
        }
    }

    fn plan_renewals(&mut self) {
        let time = self.source.options.invisible_time;
        let due = Instant::now() + time * 2 / 3;
        self.leases.retain(|lease| lease.strong_count() > 0);
        for lease in self.leases.iter().filter_map(Weak::upgrade).filter(|lease| lease.until() <= due) {
            let outcome = DeliveryOutcome::Renewed { time: millis(time) };
            self.pending.push_back(Settlement { indexes: lease.all(), lease, outcome });
        }
    }

    /// Renewals share no request with outcomes, because they are planned only while nothing else is pending.
    fn take_request(&mut self) -> Vec<Settlement> {
        let mut receipts = 0;
        let fits = |settlement: &&Settlement| {
            receipts += settlement.indexes.len();
            receipts <= MAX_RECEIPTS
        };
        let count = self.pending.iter().take_while(fits).count().max(1);
        self.pending.drain(..count).collect()
    }

    async fn report(&self, settlements: &[Settlement]) {
        let (request, places) = self.request(settlements);
        let began = Instant::now();
        while !places.is_empty() {
            let sent_at = Instant::now();
            let error = match self.consumer.inner().settle(&self.source, &request).await {
                Ok(response) => return self.apply(&places, response, sent_at),
                Err(error) => error,
            };
            if !is_temporary(&error) || self.consumer.stop.is_cancelled() || began.elapsed() > MAX_REPORT_TIME {
                if self.consumer.inner().record_failure(error.clone()) {
                    tracing::warn!(group = %self.consumer.name, %error, "outcomes were not reported, so their messages come again");
                }
                return;
            }
            sleep(FAILURE_BACKOFF).await;
        }
    }

    /// Also returns to which settlement and message each of its receipts belongs.
    fn request<'s>(&self, settlements: &'s [Settlement]) -> (SettleRequest, Vec<(&'s Settlement, usize)>) {
        let (mut steps, mut places) = (Vec::<SettleStep>::new(), Vec::new());
        for settlement in settlements {
            for (index, receipt) in settlement.lease.receipts(settlement.indexes.clone()) {
                places.push((settlement, index));
                match steps.last_mut() {
                    Some(step) if step.outcome == settlement.outcome => step.receipts.push(receipt),
                    _ => steps.push(SettleStep { outcome: settlement.outcome.clone(), receipts: vec![receipt] }),
                }
            }
        }
        let (group, topic) = (self.consumer.name.to_string(), self.source.queue.topic.clone());
        (SettleRequest { group, topic, steps }, places)
    }

    fn apply(&self, places: &[(&Settlement, usize)], response: SettleResponse, sent_at: Instant) {
        self.source.stuck_keys.store(response.stuck_keys, Ordering::Relaxed);
        let rejected = response.receipts.iter().filter(|receipt| receipt.is_none()).count();
        if rejected > 0 {
            tracing::warn!(
                group = %self.consumer.name, topic = self.source.queue.topic, messages = rejected,
                "the broker has taken messages back, for example because this process has paused; they may come again"
            );
        }
        for ((settlement, index), receipt) in places.iter().zip(response.receipts) {
            if settlement.is_renewal() {
                settlement.lease.extend(sent_at + self.source.options.invisible_time);
                settlement.lease.replace(*index, receipt);
            } else {
                settlement.lease.replace(*index, None);
            }
        }
    }
}

fn is_temporary(error: &ClientError) -> bool {
    let ClientError::Call(call) = error else { return true };
    call.code().is_none_or(|code| matches!(code, response::SERVICE_NOT_AVAILABLE | response::SYSTEM_BUSY))
}
