//! One run: a service, a broker, a consumer and their databases, in one thread and on a simulated clock.
//!
//! The processes' own code runs until all of its tasks have made a request. The simulator serves the requests one after
//! the other. A fault that delays a step lets time pass while its task waits. A fault that kills a process drops its
//! running work.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_util::future::{AbortHandle, abortable};
use mq_protocol::ids::{QueueOffset, UnixMillis};
use mq_protocol::record::StoredMessage;
use mq_store::backend::CrashBackend;
use mq_store::{Clock, ManualClock};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tempfile::TempDir;
use tokio::sync::mpsc;
use tokio::task::yield_now;
use txn_coordinator::{HalfOffset, Outcome};
use txn_sdk::TxnProducer;
use txn_sdk::simulation::{BackgroundTasks, SimulatedTime, is_beginning_transaction, set_time};

use super::audit::AuditedLogContents;
use super::broker::BrokerInstance;
use super::consumer::ConsumerInstance;
use super::database::{Database, DatabaseFile, directory};
use super::features::TxnScenarioState;
use super::outbox::RelayPause;
use super::points::{FaultKind, FaultPlan, FaultPoint, ProcessRole, WorkloadKind};
use super::process::{PendingRequest, SimulatedProcess, SimulatorRequest, SimulatorResponse};

/// The process was killed during this operation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ProcessKilledError;

/// What a process that survived a point does with its step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StepFaultDecision {
    Proceed,
    Fail,
    Repeat,
}

pub(crate) type Producer = TxnProducer<Database>;

pub(crate) struct ServiceInstance {
    pub(crate) process: SimulatedProcess,
    pub(crate) database: Database,
    pub(crate) producer: Producer,
    /// Its background tasks, in the workloads that use them.
    pub(crate) beside: Option<BackgroundTasks>,
}

pub(crate) struct Simulator {
    pub(crate) plan: FaultPlan,
    pub(crate) rng: StdRng,
    pub(crate) clock: Arc<ManualClock>,
    pub(crate) disk: CrashBackend,
    pub(crate) broker: Option<BrokerInstance>,
    /// How often the broker was started.
    pub(crate) broker_starts: u64,
    pub(crate) orders: DatabaseFile,
    pub(crate) service: Option<ServiceInstance>,
    /// A second instance on the same database, which waits for its turn.
    pub(crate) paused_service: Option<ServiceInstance>,
    /// A process that only relays the service's outbox, and responds to checks while the service is down.
    pub(crate) relay: Option<ServiceInstance>,
    pub(crate) packets: DatabaseFile,
    pub(crate) consumer: Option<ConsumerInstance>,
    pub(crate) facts: InvariantObservations,
    pub(crate) view: AuditedLogContents,
    pub(crate) visits: BTreeMap<FaultPoint, u32>,
    pub(crate) history: Vec<String>,
    /// The broker's checks are on their way.
    pub(crate) checking: bool,
    /// Where a `CrashAfter` is under way.
    dies_after: Option<(ProcessRole, FaultPoint)>,
    /// Where a `CancelAfter` is under way.
    cancels_after: Option<(ProcessRole, FaultPoint)>,
    /// Drops the future of the last order or delivery, if that is still running.
    cancellable: Option<AbortHandle>,
    /// Measured on the monotonic clock.
    down_until: [Duration; 4],
    /// How far the services' wall clock is ahead of the broker's.
    pub(crate) services_ahead_ms: i64,
    processes: u64,
    starting: bool,
    /// Requests of other processes that wait while one starts.
    deferred: Vec<PendingRequest>,
    requests: (mpsc::UnboundedSender<PendingRequest>, mpsc::UnboundedReceiver<PendingRequest>),
    /// Dead processes are kept. Their connections hold no locks, and a file that is being closed cannot be opened.
    dead: Vec<Box<dyn Any>>,
    _directory: TempDir,
}

/// The observations so far, for the invariants.
#[derive(Default)]
pub(crate) struct InvariantObservations {
    pub(crate) messages: u64,
    pub(crate) effects: u64,
    /// The outcomes that END_TRANSACTION was acknowledged with, by transaction.
    pub(crate) acknowledged_outcomes: BTreeMap<String, Outcome>,
    /// Outcomes that were durable once, by half message.
    pub(crate) outcomes: BTreeMap<u64, Outcome>,
    /// Checks that reached a process since the broker's start.
    pub(crate) delivered: BTreeMap<HalfOffset, u32>,
    /// Checks that reached a process ever, by transaction.
    pub(crate) ever_delivered: BTreeMap<String, u32>,
    /// Half messages whose outcome no producer knows.
    pub(crate) orphans: BTreeSet<String>,
    /// Orders that were placed once, and the outcome that the SDK reported.
    pub(crate) reported: BTreeMap<String, &'static str>,
    /// The consumer's offset, and its saved value, which survives a crash of the broker.
    pub(crate) consumed: QueueOffset,
    pub(crate) consumed_saved: QueueOffset,
    /// The order that is being placed.
    pub(crate) order: String,
    /// The batch that is being delivered.
    pub(crate) delivering: Option<Vec<StoredMessage>>,
    /// The next END is lost on the way. That is part of the workload, and not a planned fault.
    pub(crate) loses_end: bool,
    /// The workload loses each commit verdict on the way, also in the response to a check.
    pub(crate) loses_commits: bool,
    /// The workload loses the next half message with this key on the way.
    pub(crate) loses_half: Option<String>,
    /// This relay pauses after its next half messages.
    pub(crate) relay_pause: Option<(ProcessRole, RelayPause)>,
    pub(crate) features: TxnScenarioState,
}

const START: UnixMillis = UnixMillis(1_700_000_000_000);

impl Simulator {
    pub(crate) fn new(plan: FaultPlan) -> Self {
        let seed = plan.seed;
        let clock = Arc::new(ManualClock::at(START));
        let directory = directory();
        set_time(None);
        let mut simulator = Self {
            plan,
            rng: StdRng::seed_from_u64(seed),
            clock,
            disk: CrashBackend::new(),
            broker: None,
            broker_starts: 0,
            orders: DatabaseFile::new(&directory.path().join("orders")),
            service: None,
            paused_service: None,
            relay: None,
            packets: DatabaseFile::new(&directory.path().join("packets")),
            consumer: None,
            facts: InvariantObservations::default(),
            view: AuditedLogContents::default(),
            visits: BTreeMap::new(),
            history: Vec::new(),
            checking: false,
            dies_after: None,
            cancels_after: None,
            cancellable: None,
            down_until: [Duration::ZERO; 4],
            services_ahead_ms: 0,
            processes: 0,
            starting: false,
            deferred: Vec::new(),
            requests: mpsc::unbounded_channel(),
            dead: Vec::new(),
            _directory: directory,
        };
        simulator.set_service_time();
        simulator.start_broker();
        simulator
    }

    /// Sets the clocks of the services.
    fn set_service_time(&self) {
        let wall = UnixMillis(self.clock.now().0 + self.services_ahead_ms);
        set_time(Some(SimulatedTime { wall, uptime: self.clock.uptime() }));
    }

    pub(crate) fn note(&mut self, line: impl AsRef<str>) {
        self.history.push(format!("{:>9} {}", self.clock.uptime().as_millis(), line.as_ref()));
    }

    pub(crate) fn violation(&self, claim: &str, what: &str) -> ! {
        panic!("{claim}: {what}");
    }

    pub(crate) fn number_of(&self, actor: ProcessRole) -> u64 {
        match actor {
            ProcessRole::Service => self.service.as_ref().map_or(0, |service| service.process.number),
            ProcessRole::Consumer => self.consumer.as_ref().map_or(0, |consumer| consumer.process.number),
            ProcessRole::Relay => self.relay.as_ref().map_or(0, |relay| relay.process.number),
            ProcessRole::Broker => self.broker_starts,
        }
    }

    pub(crate) fn new_process(&mut self, actor: ProcessRole) -> SimulatedProcess {
        self.processes += 1;
        SimulatedProcess::new(actor, self.processes, self.requests.0.clone())
    }

    /// Counts the visit of a point, and applies the fault that the plan has for it.
    pub(crate) async fn enter(&mut self, point: FaultPoint) -> Result<StepFaultDecision, ProcessKilledError> {
        self.enter_as(point.actor(), point).await
    }

    /// Like `enter`, for a point that other actors pass, too: consumers and relays send half messages.
    pub(crate) async fn enter_as(
        &mut self,
        actor: ProcessRole,
        point: FaultPoint,
    ) -> Result<StepFaultDecision, ProcessKilledError> {
        *self.visits.entry(point).or_default() += 1;
        let Some(kind) = self.plan.reach(point) else { return Ok(StepFaultDecision::Proceed) };
        self.note(format!("-- {point:?}: {kind:?}"));
        match kind {
            FaultKind::CrashBefore => {
                self.kill(actor);
                Err(ProcessKilledError)
            }
            FaultKind::CrashAfter => {
                self.dies_after = Some((actor, point));
                Ok(StepFaultDecision::Proceed)
            }
            FaultKind::Error => Ok(StepFaultDecision::Fail),
            FaultKind::Duplicate => Ok(StepFaultDecision::Repeat),
            FaultKind::Delay => {
                let number = self.number_of(actor);
                let seconds = [8, 45, 300][(self.plan.seed % 3) as usize];
                Box::pin(self.pass_time(Duration::from_secs(seconds))).await;
                if self.number_of(actor) == number { Ok(StepFaultDecision::Proceed) } else { Err(ProcessKilledError) }
            }
            FaultKind::JumpBack | FaultKind::JumpAhead | FaultKind::JumpFar => {
                self.jump(kind.hours());
                Ok(StepFaultDecision::Proceed)
            }
            FaultKind::CancelBefore => {
                self.cancel();
                Ok(StepFaultDecision::Proceed)
            }
            FaultKind::CancelAfter => {
                self.cancels_after = Some((actor, point));
                Ok(StepFaultDecision::Proceed)
            }
        }
    }

    fn cancel(&mut self) {
        if let Some(work) = self.cancellable.take() {
            work.abort();
        }
    }

    /// Sets the clock of all processes, of the broker, or of the services.
    fn jump(&mut self, hours: i64) {
        let by_ms = hours * 3_600_000;
        if self.plan.seed % 3 != 2 {
            self.clock.set(UnixMillis(self.clock.now().0 + by_ms));
        }
        match self.plan.seed % 3 {
            1 => self.services_ahead_ms -= by_ms,
            2 => self.services_ahead_ms += by_ms,
            _ => {}
        }
        self.set_service_time();
    }

    /// Ends the step of this point, and applies a pending crash or cancellation.
    pub(crate) fn leave(&mut self, point: FaultPoint) -> Result<(), ProcessKilledError> {
        self.leave_as(point.actor(), point)
    }

    pub(crate) fn leave_as(&mut self, actor: ProcessRole, point: FaultPoint) -> Result<(), ProcessKilledError> {
        if self.cancels_after.take_if(|cancels| *cancels == (actor, point)).is_some() {
            self.cancel();
        }
        if self.dies_after.take_if(|dies| *dies == (actor, point)).is_none() {
            return Ok(());
        }
        self.kill(actor);
        Err(ProcessKilledError)
    }

    pub(crate) fn kill(&mut self, actor: ProcessRole) {
        let seconds = [0, 40, 200][self.rng.random_range(0..3)];
        self.note(format!("{actor:?} dies, for {seconds} s"));
        self.down_until[actor as usize] = self.clock.uptime() + Duration::from_secs(seconds);
        match actor {
            ProcessRole::Service | ProcessRole::Relay => {
                let instance = if actor == ProcessRole::Relay { &mut self.relay } else { &mut self.service };
                let service = instance.take().expect("the process was running");
                service.database.crash();
                self.dead.push(Box::new(service));
            }
            ProcessRole::Consumer => {
                let consumer = self.consumer.take().expect("the process was running");
                consumer.database.crash();
                self.dead.push(Box::new(consumer));
            }
            ProcessRole::Broker => self.cut_power(),
        }
    }

    fn may_start(&self, actor: ProcessRole) -> bool {
        self.clock.uptime() >= self.down_until[actor as usize]
    }

    pub(crate) async fn start_what_is_down(&mut self) {
        if self.service.is_none() && self.may_start(ProcessRole::Service) {
            self.start_service().await;
        }
        if self.consumer.is_none() && self.may_start(ProcessRole::Consumer) {
            self.start_consumer().await;
        }
        if self.plan.workload == WorkloadKind::Outbox && self.relay.is_none() && self.may_start(ProcessRole::Relay) {
            Box::pin(self.start_relay()).await;
        }
    }

    /// Runs the start of a process, during which no fault happens.
    pub(crate) async fn start<T, E: Debug>(&mut self, work: impl Future<Output = Result<T, E>>) -> T {
        self.starting = true;
        let started = self.drive(ProcessRole::Broker, work).await;
        self.starting = false;
        // The requests keep their order.
        self.deferred.extend(std::iter::from_fn(|| self.requests.1.try_recv().ok()));
        self.deferred.drain(..).for_each(|pending| drop(self.requests.0.send(pending)));
        started.expect("nothing fails while it starts").expect("it starts")
    }

    /// Runs a process's work to its end. Returns `None` if the process dies.
    pub(crate) async fn drive<T>(&mut self, actor: ProcessRole, work: impl Future<Output = T>) -> Option<T> {
        let number = self.number_of(actor);
        let mut work = pin!(work);
        while self.number_of(actor) == number {
            if let Poll::Ready(done) = poll_fn(|context| Poll::Ready(work.as_mut().poll(context))).await {
                return Some(done);
            }
            // The spawned tasks run before the next request is chosen, so that the choice does not depend on real time.
            yield_now().await;
            let next = poll_fn(|context| match work.as_mut().poll(context) {
                Poll::Ready(done) => Poll::Ready(Ok(done)),
                Poll::Pending if is_beginning_transaction() => Poll::Pending,
                Poll::Pending => self.requests.1.poll_recv(context).map(Err),
            });
            match next.await {
                Ok(done) => return Some(done),
                Err(pending) => Box::pin(self.serve(pending.expect("the simulator holds a sender itself"))).await,
            }
        }
        None
    }

    /// Runs work that a fault may cancel. Returns `None` if that happens, or if the process dies.
    pub(crate) async fn drive_cancellable<T>(
        &mut self,
        actor: ProcessRole,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let (work, handle) = abortable(work);
        self.cancellable = Some(handle);
        self.drive(actor, work).await?.ok()
    }

    /// Runs the processes' spawned tasks until none has a request: half messages, commits and verdicts.
    pub(crate) async fn let_tasks_run(&mut self) {
        loop {
            yield_now().await;
            let Ok(pending) = self.requests.1.try_recv() else { return };
            Box::pin(self.serve(pending)).await;
        }
    }

    async fn serve(&mut self, pending: PendingRequest) {
        if self.starting {
            // The newest process prepares its schema without faults, and the others wait.
            match pending.process == self.processes {
                true => drop(pending.response.send(SimulatorResponse::Proceed)),
                false => self.deferred.push(pending),
            }
            return;
        }
        if self.number_of(pending.actor) != pending.process {
            return;
        }
        let response = match pending.request {
            SimulatorRequest::Enter(point) => self.step_begins(pending.actor, point).await,
            SimulatorRequest::Leave(point) => self.leave_as(pending.actor, point).map(|()| SimulatorResponse::Proceed),
            SimulatorRequest::Half(message) => {
                self.half_from(pending.actor, &message).await.map(SimulatorResponse::Half)
            }
            SimulatorRequest::End(half, verdict) => {
                self.end_from(pending.actor, &half, verdict).await.map(SimulatorResponse::End)
            }
        };
        if let (Ok(response), true) = (response, self.number_of(pending.actor) == pending.process) {
            let _ = pending.response.send(response);
        }
    }

    async fn step_begins(
        &mut self,
        actor: ProcessRole,
        point: FaultPoint,
    ) -> Result<SimulatorResponse, ProcessKilledError> {
        let number = self.number_of(actor);
        if (actor, point) == (ProcessRole::Service, FaultPoint::TxBegun) {
            if self.plan.workload != WorkloadKind::Publishing {
                // The half messages of `begin_with` are faster than its BEGIN, so a checkback can come between them.
                Box::pin(self.let_tasks_run()).await;
            }
            if self.number_of(actor) == number {
                Box::pin(self.before_begin()).await;
            }
            if self.number_of(actor) != number {
                return Err(ProcessKilledError);
            }
        }
        match self.enter_as(actor, point).await? {
            StepFaultDecision::Proceed => Ok(SimulatorResponse::Proceed),
            StepFaultDecision::Fail => Ok(SimulatorResponse::Fail),
            StepFaultDecision::Repeat => {
                self.repeat_current_work(actor).await;
                if self.number_of(actor) == number { Ok(SimulatorResponse::Proceed) } else { Err(ProcessKilledError) }
            }
        }
    }

    /// Gives an actor's current work to it, or to another instance, a second time.
    pub(crate) async fn repeat_current_work(&mut self, actor: ProcessRole) {
        match actor {
            ProcessRole::Service => {
                Box::pin(self.retry_order()).await;
                Box::pin(self.run_other_relay(actor)).await;
            }
            ProcessRole::Relay => Box::pin(self.run_other_relay(actor)).await,
            _ => Box::pin(self.redeliver_elsewhere()).await,
        }
    }

    /// Advances the time from one due check to the next, and restarts the processes whose downtime is over.
    pub(crate) async fn pass_time(&mut self, total: Duration) {
        let until = self.clock.uptime() + total;
        loop {
            self.start_what_is_down().await;
            self.run_watcher().await;
            self.run_watcher_fence().await;
            self.tick().await;
            if self.plan.workload == WorkloadKind::Features {
                self.tick_features();
            }
            let left = until.saturating_sub(self.clock.uptime());
            if left.is_zero() {
                return;
            }
            let now = self.clock.now();
            let due = self.broker().coordinator.next_due().into_iter().chain(self.next_delivery()).min();
            let next = due.map_or(left, |due| due.max(now).since(now));
            self.clock.advance(next.min(left).max(Duration::from_secs(1)));
            self.set_service_time();
            // A commit may have waited too long for its half message.
            self.let_tasks_run().await;
        }
    }
}
