//! The service of a run: the real SDK with orders in its database, and the network between it and the broker.

use std::sync::Arc;
use std::time::Duration;

use mq_client::{CheckResponse, HalfReceipt, Message, MessageQueue, ReceivedMessage, TransactionCheck, Verdict};
use mq_protocol::properties::{Properties, name};
use mq_protocol::record::StoredMessage;
use txn_coordinator::DueCheck;
use txn_sdk::simulation::BackgroundTasks;
use txn_sdk::{MarkerOptions, PublishMode, TxnProducer};

use super::broker::{GROUP, TOPIC};
use super::database::Database;
use super::features::PACKETS_GROUP;
use super::orders::{OrderFailure, TransactionScenario};
use super::points::{FaultPoint, ProcessRole, WorkloadKind};
use super::process::{RequestFailure, SimulatedProcess};
use super::simulator::{ProcessKilledError, Producer, ServiceInstance, Simulator, StepFaultDecision};

/// A checkback rolls back a transaction of this age. It lies between the first check and the second.
const DEADLINE: Duration = Duration::from_secs(10);

/// Markers are kept for less time than a process may be down. The outcome is unknown then, and the invariants must
/// still hold.
const MARKER_RETENTION: Duration = Duration::from_secs(100);

impl Simulator {
    pub(crate) async fn start_service(&mut self) {
        let process = self.new_process(ProcessRole::Service);
        let database = self.orders.used_by(&process);
        let service = self.sender(process, database, GROUP, TOPIC).await;
        self.service = Some(service);
        self.note("the service starts");
        self.clean().await;
    }

    /// Starts a process that sends transactions, with its background tasks.
    pub(crate) async fn sender(
        &mut self,
        process: SimulatedProcess,
        database: Database,
        group: &str,
        topic: &str,
    ) -> ServiceInstance {
        let options = MarkerOptions {
            deadline: DEADLINE,
            lock_timeout: Duration::ZERO,
            retention: MARKER_RETENTION,
            ..Default::default()
        };
        let mode =
            if self.plan.workload == WorkloadKind::Outbox { PublishMode::Outbox } else { PublishMode::HalfMessages };
        let topics = [topic];
        let starts = TxnProducer::simulated(Arc::new(process.clone()), group, &topics, database.clone(), options, mode);
        let producer = self.start(starts).await;
        let beside = (self.plan.workload != WorkloadKind::Basic).then(|| producer.background_tasks());
        ServiceInstance { process, database, producer, beside }
    }

    pub(crate) async fn clean(&mut self) {
        let Some(ServiceInstance { producer, beside, .. }) = &self.service else { return };
        let (producer, by_the_clock) =
            (producer.clone(), beside.clone().filter(|_| self.plan.workload == WorkloadKind::ClockJumps));
        let cleans = async move {
            match by_the_clock {
                Some(beside) => beside.run_cleanup().await.ok(),
                None => producer.run_cleanup().await.ok(),
            }
        };
        let cleaned = self.drive(ProcessRole::Service, cleans).await;
        self.note(format!("cleaned: {cleaned:?}"));
        self.audit();
    }

    /// Places the workload's next order, which is the one that a duplicate repeats.
    pub(crate) async fn submit_order(&mut self, order: String, work: TransactionScenario) {
        self.facts.order = order.clone();
        self.place_order(&order, work).await;
    }

    /// Plays one call of one caller.
    pub(crate) async fn place_order(&mut self, order: &str, work: TransactionScenario) {
        let Some(ServiceInstance { producer, database, .. }) = &self.service else { return };
        let call = Box::pin(work.play(producer.clone(), database.clone(), order.to_owned()));
        self.note(format!("{order} {work:?}"));
        let reported = match self.drive_cancellable(ProcessRole::Service, call).await {
            None => "nothing",
            Some(Ok(())) => "committed",
            Some(Err(OrderFailure::InDoubt)) => "in doubt",
            Some(Err(OrderFailure::RolledBack(reason))) => {
                self.note(format!("{order}: {reason}"));
                "rolled back"
            }
        };
        self.note(format!("{order}: {reported}"));
        for key in work.keys(order) {
            if reported == "committed" && !self.orders.committed().rows.contains(&key) {
                self.violation("T4", &format!("the SDK reported {key} as committed, and it has no row"));
            }
            let before = self.facts.reported.insert(key.clone(), reported);
            if before.is_some() {
                self.facts.reported.insert(key, "several things");
            }
        }
        self.let_tasks_run().await;
        self.run_watcher().await;
        self.audit();
    }

    /// The caller retries while its first call is still running.
    pub(crate) async fn retry_order(&mut self) {
        let order = self.facts.order.clone();
        self.place_order(&order, TransactionScenario::Pays).await;
    }

    /// Sends a half message of this group outside the SDK, so that no producer knows its outcome.
    pub(crate) async fn send_orphan(&mut self) {
        let unique_key = self.next_unique_key();
        self.note(format!("orphan {unique_key}"));
        let sent = Message::new(TOPIC, "orphan");
        if let Ok(Ok(_)) = self.receive_half(GROUP, &sent, &unique_key).await {
            self.facts.orphans.insert(unique_key);
        }
        self.audit();
    }

    pub(crate) fn next_unique_key(&mut self) -> String {
        self.facts.messages += 1;
        format!("m{:04}", self.facts.messages)
    }

    /// Carries a half message from the service to the broker, and the response back.
    pub(crate) async fn half_from(
        &mut self,
        actor: ProcessRole,
        message: &Message,
    ) -> Result<Result<HalfReceipt, RequestFailure>, ProcessKilledError> {
        self.leave_as(actor, FaultPoint::BeforeHalf)?;
        let property = |name: &str| message.properties().get(name).map(ToString::to_string);
        if let Some(key) = self.facts.loses_half.take_if(|key| property(name::KEYS).as_deref() == Some(key.as_str())) {
            self.note(format!("the half message of {key} is lost"));
            return Ok(Err(RequestFailure::Lost));
        }
        let group = group_of(actor);
        let unique_key = property(name::UNIQ_KEY).unwrap_or_else(|| self.next_unique_key());
        let receives = async |simulator: &mut Self| simulator.receive_half(group, message, &unique_key).await;
        let response = self.exchange(actor, [FaultPoint::HalfSent, FaultPoint::HalfAcked], receives).await?;
        Box::pin(self.pause_relay(actor)).await;
        Ok(response)
    }

    pub(crate) async fn end_from(
        &mut self,
        actor: ProcessRole,
        half: &HalfReceipt,
        verdict: Verdict,
    ) -> Result<Result<(), RequestFailure>, ProcessKilledError> {
        if std::mem::take(&mut self.facts.loses_end) {
            self.note(format!("the END of {} is lost", half.message_id));
            return Ok(Err(RequestFailure::Lost));
        }
        let receives = async |simulator: &mut Self| simulator.receive_end(half, verdict).await;
        self.exchange(actor, [FaultPoint::EndSent, FaultPoint::EndAcked], receives).await
    }

    /// Carries a request to the broker, where it may arrive twice, and the last response back.
    pub(crate) async fn exchange<T>(
        &mut self,
        actor: ProcessRole,
        [sent, acknowledged]: [FaultPoint; 2],
        receives: impl AsyncFn(&mut Self) -> Result<Result<T, RequestFailure>, ProcessKilledError>,
    ) -> Result<Result<T, RequestFailure>, ProcessKilledError> {
        let directive = self.enter_as(actor, sent).await?;
        if directive == StepFaultDecision::Fail {
            return Ok(Err(RequestFailure::Rejected));
        }
        if directive == StepFaultDecision::Repeat {
            let _ = receives(self).await;
        }
        let response = receives(self).await.unwrap_or(Err(RequestFailure::Lost));
        self.leave_as(actor, sent)?;
        match self.enter_as(actor, acknowledged).await? {
            StepFaultDecision::Fail => return Ok(Err(RequestFailure::Lost)),
            StepFaultDecision::Repeat => self.repeat_current_work(actor).await,
            StepFaultDecision::Proceed => {}
        }
        self.leave_as(actor, acknowledged)?;
        Ok(response)
    }

    /// Delivers a check to the service, which decides from its database and sends the verdict back.
    pub(crate) async fn deliver_check(&mut self, check: &DueCheck) {
        // If a process crashes on the way, the broker checks again later.
        let _ = self.respond_to_check(check).await;
    }

    /// Returns the running producer that handles a group's checks.
    pub(crate) fn checker_for(&self, group: &str) -> Option<(ProcessRole, Producer)> {
        let actors: &[ProcessRole] =
            if group == GROUP { &[ProcessRole::Service, ProcessRole::Relay] } else { &[ProcessRole::Consumer] };
        actors.iter().find_map(|&actor| Some((actor, self.sender_of(actor)?.producer.clone())))
    }

    fn sender_of(&self, actor: ProcessRole) -> Option<&ServiceInstance> {
        match actor {
            ProcessRole::Service => self.service.as_ref(),
            ProcessRole::Relay => self.relay.as_ref(),
            ProcessRole::Consumer => self.consumer.as_ref()?.sender.as_ref(),
            ProcessRole::Broker => None,
        }
    }

    pub(crate) fn beside(&self, actor: ProcessRole) -> Option<BackgroundTasks> {
        self.sender_of(actor)?.beside.clone()
    }

    async fn respond_to_check(&mut self, check: &DueCheck) -> Result<(), ProcessKilledError> {
        let (actor, _) = self.checker_for(&check.producer_group).ok_or(ProcessKilledError)?;
        let half = checked(check);
        let directive = self.enter_as(actor, FaultPoint::CheckReceived).await?;
        if directive == StepFaultDecision::Fail {
            return Ok(());
        }
        let mut response = CheckResponse::from(Verdict::Unknown);
        for _ in 0..if directive == StepFaultDecision::Repeat { 2 } else { 1 } {
            let (_, producer) = self.checker_for(&check.producer_group).ok_or(ProcessKilledError)?;
            let half = half.clone();
            let decides = async move { producer.on_check(half).await };
            response = self.drive(actor, decides).await.ok_or(ProcessKilledError)?;
        }
        self.note(format!("{} gets the response {response:?}", half.half.message_id));
        self.leave_as(actor, FaultPoint::CheckReceived)?;
        let directive = self.enter_as(actor, FaultPoint::CheckResponded).await?;
        if directive == StepFaultDecision::Fail {
            return Ok(());
        }
        if matches!(response, CheckResponse::StillOpen | CheckResponse::Unavailable) {
            self.restart_checks(&half.half);
        }
        let verdict = response.verdict();
        if directive == StepFaultDecision::Repeat {
            let _ = self.receive_end(&half.half, verdict).await;
        }
        let _ = self.receive_end(&half.half, verdict).await;
        self.leave_as(actor, FaultPoint::CheckResponded)
    }
}

/// The producer group of an actor.
fn group_of(actor: ProcessRole) -> &'static str {
    if actor == ProcessRole::Consumer { PACKETS_GROUP } else { GROUP }
}

/// Decodes a check as a client does.
pub(crate) fn checked(check: &DueCheck) -> TransactionCheck {
    let stored = StoredMessage::decode(&check.request.body).expect("a check holds its half message");
    let message = received(&stored);
    let half = HalfReceipt {
        group: check.producer_group.clone(),
        topic: message.topic.clone(),
        message_id: message.message_id.clone(),
        transaction_id: message.message_id.clone(),
        broker_name: "broker-a".into(),
        half_offset: stored.queue_offset,
        log_offset: stored.log_offset,
    };
    TransactionCheck { half, message, checked_times: check.attempt }
}

pub(crate) fn received(stored: &StoredMessage) -> ReceivedMessage {
    let message = &stored.message;
    let properties = Properties::parse(&message.properties);
    let queue =
        MessageQueue { topic: message.topic.to_string(), broker_name: "broker-a".into(), queue_id: message.queue_id.0 };
    ReceivedMessage {
        topic: message.topic.clone(),
        body: message.body.clone(),
        message_id: properties.get(name::UNIQ_KEY).cloned().unwrap_or_default(),
        properties,
        queue: Arc::new(queue),
        queue_offset: stored.queue_offset,
        reconsume_times: message.reconsume_times,
        born_timestamp: message.born_timestamp,
        store_timestamp: stored.store_timestamp,
        flag: message.flag,
        repeats: false,
        sys_flag: message.sys_flag,
        log_offset: stored.log_offset,
        offset_message_id: "".into(),
    }
}
