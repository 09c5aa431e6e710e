//! The broker of a run: the real store on the crash backend, the real coordinator, and the order of steps in which a
//! broker drives them.

use std::sync::Arc;
use std::time::Duration;

use mq_client::{HalfReceipt, Message as ClientMessage, Verdict as ClientVerdict};
use mq_protocol::ids::{LogOffset, QueueId};
use mq_protocol::record::{Message, StoredMessage};
use mq_store::backend::{CrashMode, InjectedFault};
use mq_store::{Clock, DispatchRules, FlushMode, Store, StoreOptions};
use rand::RngExt;
use rand::seq::IndexedRandom;
use txn_coordinator::{
    CheckSendResult, CheckSettingsAndLimits, Coordinator, CoordinatorOptions, DueCheck, EndError, EndRequest,
    EndResponse, HalfOffset, StoredHalf, Verdict, VerdictEffect, VerdictRejection, followers, make_half,
};

use super::audit::{AuditedLogContents, check_key, id_of};
use super::features::TimerPlacementPolicy;
use super::mutants::is_active;
use super::points::{FaultPoint, ProcessRole};
use super::process::RequestFailure;
use super::simulator::{ProcessKilledError, Simulator, StepFaultDecision};

pub(crate) const GROUP: &str = "order-service";
pub(crate) const TOPIC: &str = "ORDER_PAID";
pub(crate) const QUEUE: QueueId = QueueId(0);
/// One check comes while a transaction is young, two may be lost with their processes, and one decides.
pub(crate) const CHECK_MAX: u32 = 4;
/// The coordinator retries a failed append once, on its own.
const APPEND_ATTEMPTS: u64 = 2;

pub(crate) struct BrokerInstance {
    pub(crate) store: Store,
    pub(crate) coordinator: Coordinator,
}

impl BrokerInstance {
    /// Hands verdicts to the coordinator, as a broker has parsed them.
    fn end(&self, requests: &[EndRequest]) -> Vec<Result<EndResponse, EndError>> {
        let to_request = |request: &EndRequest| EndRequest {
            transaction_id: request.transaction_id.clone().filter(|_| !is_active("AnyTransaction")),
            ..request.clone()
        };
        self.coordinator.end(&requests.iter().map(to_request).collect::<Vec<_>>())
    }
}

/// The position of a half message in its queue and in the log.
#[derive(Clone, Copy, Debug)]
struct HalfLocation {
    half: HalfOffset,
    log: LogOffset,
}

/// Tells the store which records belong together, as the broker does.
struct TransactionRecordRules;

impl DispatchRules for TransactionRecordRules {
    fn followers(&self, record: &StoredMessage) -> usize {
        followers(record)
    }
}

impl Simulator {
    pub(crate) fn broker(&self) -> &BrokerInstance {
        self.broker.as_ref().expect("it is started again at once")
    }

    pub(crate) fn start_broker(&mut self) {
        let options = StoreOptions {
            segment_bytes: 64 << 10,
            queue_file_entries: 100,
            flush: FlushMode::Manual,
            rules: Arc::new(TransactionRecordRules),
            ..StoreOptions::default()
        };
        let (store, _) =
            Store::open(Arc::new(self.disk.clone()), options, self.clock.clone()).expect("the store opens");
        let host = "127.0.0.1:10911".parse().expect("an address");
        let rules = CheckSettingsAndLimits {
            check_max: CHECK_MAX,
            retention: Duration::from_secs(24 * 3600),
            ..CheckSettingsAndLimits::default()
        };
        let options = CoordinatorOptions {
            rules,
            checkpoint_timeout: Duration::ZERO,
            placement: Arc::new(TimerPlacementPolicy),
            ..CoordinatorOptions::new("broker-a", host)
        };
        let coordinator = Coordinator::open(store.clone(), Arc::new(self.disk.clone()), options, self.clock.clone());
        self.broker = Some(BrokerInstance { store, coordinator: coordinator.expect("the coordinator opens") });
        self.broker_starts += 1;
    }

    /// Ends the broker's process. The disk loses all or some of its unsynced data.
    pub(crate) fn cut_power(&mut self) {
        let mode = *CrashMode::ALL.choose(&mut self.rng).expect("some modes");
        let disk = self.disk.crash(mode, self.rng.random());
        let BrokerInstance { store, .. } = self.broker.take().expect("it runs");
        self.note(format!("{mode:?}: the log ended at {}, durable to {}", store.end(), store.durable()));
        drop(store);
        self.view = AuditedLogContents::default();
        self.disk = disk;
        self.facts.delivered.clear();
        self.facts.features.unread.clear();
        self.facts.consumed = self.facts.consumed_saved;
        self.start_broker();
        self.audit();
    }

    /// The next writes or syncs fail.
    pub(crate) fn disk_fails(&mut self, times: u64) {
        let next = self.disk.operations();
        (next..next + times).for_each(|at| self.disk.plan(at, InjectedFault::Fails(std::io::ErrorKind::StorageFull)));
    }

    /// A failed sync of the log ends the process.
    pub(crate) fn flush(&mut self) -> Result<(), ProcessKilledError> {
        if self.broker().store.flush().is_ok() {
            return Ok(());
        }
        self.kill(ProcessRole::Broker);
        Err(ProcessKilledError)
    }

    /// Handles a parsed SEND_MESSAGE with a half message.
    pub(crate) async fn receive_half(
        &mut self,
        group: &str,
        sent: &ClientMessage,
        unique_key: &str,
    ) -> Result<Result<HalfReceipt, RequestFailure>, ProcessKilledError> {
        let directive = self.enter(FaultPoint::HalfParsed).await?;
        if directive == StepFaultDecision::Fail {
            return Ok(Err(RequestFailure::Rejected));
        }
        self.leave(FaultPoint::HalfParsed)?;
        let Some(location) = self.store_half(group, sent, unique_key).await? else {
            return Ok(Err(RequestFailure::Rejected));
        };
        if directive == StepFaultDecision::Repeat {
            self.store_half(group, sent, unique_key).await?;
        }
        if self.enter(FaultPoint::HalfReplied).await? == StepFaultDecision::Fail {
            return Ok(Err(RequestFailure::Lost));
        }
        self.leave(FaultPoint::HalfReplied)?;
        Ok(Ok(HalfReceipt {
            group: group.into(),
            topic: sent.topic().into(),
            message_id: unique_key.into(),
            transaction_id: unique_key.into(),
            broker_name: "broker-a".into(),
            half_offset: location.half.into(),
            log_offset: location.log,
        }))
    }

    async fn store_half(
        &mut self,
        group: &str,
        sent: &ClientMessage,
        unique_key: &str,
    ) -> Result<Option<HalfLocation>, ProcessKilledError> {
        let (half, new) = make_half(self.message(group, sent, unique_key)).expect("it is a half message");
        let directive = self.enter(FaultPoint::HalfAppended).await?;
        if directive == StepFaultDecision::Fail {
            self.disk_fails(1);
        }
        let mut appended = Vec::new();
        for _ in 0..if directive == StepFaultDecision::Repeat { 2 } else { 1 } {
            // The first half message of a set in an empty log is admitted only after a write, which may fail.
            if let Err(error) = self.broker().coordinator.admit([&new]).remove(0) {
                assert_eq!(directive, StepFaultDecision::Fail, "a half message is rejected without a fault: {error}");
                self.note(format!("half message {unique_key}: {error}"));
                return Ok(None);
            }
            match self.broker().store.append(&[[half.clone()]]) {
                Ok(mut group) => appended.push(group.remove(0)),
                Err(error) => {
                    self.note(format!("half message {unique_key}: {error}"));
                    return Ok(None);
                }
            }
        }
        self.leave(FaultPoint::HalfAppended)?;
        let (log, at) = appended[0].records[0];
        let location = HalfLocation { half: at.into(), log };
        self.assert_foreign_verdict_rejected(
            group,
            location,
            unique_key,
            "T6",
            &[VerdictRejection::NotDurable, VerdictRejection::NoSuchHalf],
        );
        match self.enter(FaultPoint::HalfDurable).await? {
            StepFaultDecision::Fail => self.disk_fails(1),
            StepFaultDecision::Repeat => self.flush()?,
            StepFaultDecision::Proceed => {}
        }
        self.flush()?;
        let stored = appended.iter().map(|appended| StoredHalf::new(new.clone(), appended, Some(group.into())));
        self.broker().coordinator.stored(stored.collect::<Vec<_>>());
        self.leave(FaultPoint::HalfDurable)?;
        self.note(format!("half message {} of {unique_key} at {log}", location.half));
        self.assert_foreign_verdict_rejected(group, location, "another", "T2", &[VerdictRejection::WrongTransaction]);
        Ok(Some(location))
    }

    /// Checks that a verdict which must not end this half message is rejected.
    fn assert_foreign_verdict_rejected(
        &self,
        group: &str,
        location: HalfLocation,
        transaction: &str,
        claim: &str,
        due: &[VerdictRejection],
    ) {
        let end = end_request(group, location, transaction, Verdict::Rollback);
        match self.broker().end(&[end]).remove(0) {
            Err(EndError::Rejected(rejection)) if due.contains(&rejection) => {}
            // The sender was delayed, and a checkback has ended the transaction meanwhile.
            Ok(ended) if matches!(ended.effect, VerdictEffect::Repeated(_)) => {}
            Err(EndError::Rejected(VerdictRejection::Contrary(_))) => {}
            other => {
                self.violation(claim, &format!("got {other:?}, expected {due:?}, for half message {}", location.half))
            }
        }
    }

    fn message(&self, group: &str, sent: &ClientMessage, unique_key: &str) -> Message {
        let mut properties = sent.properties().clone();
        properties.set("UNIQ_KEY", unique_key.to_owned());
        properties.set("PGROUP", group.to_owned());
        properties.set("TRAN_MSG", "true");
        // The padding of a large row would not fit into the small segments.
        let body_bytes = sent.body().iter().take_while(|byte| **byte != 0).count();
        Message {
            topic: sent.topic().into(),
            queue_id: QUEUE,
            flag: 0,
            sys_flag: 4,
            born_timestamp: self.clock.now(),
            born_host: "10.1.1.1:1234".parse().expect("an address"),
            store_host: "127.0.0.1:10911".parse().expect("an address"),
            reconsume_times: 0,
            prepared_transaction_offset: LogOffset::ZERO,
            properties: properties.encode(),
            body: sent.body().slice(..body_bytes),
        }
    }

    /// Handles END_TRANSACTION from any process.
    pub(crate) async fn receive_end(
        &mut self,
        half: &HalfReceipt,
        client_verdict: ClientVerdict,
    ) -> Result<Result<(), RequestFailure>, ProcessKilledError> {
        if self.facts.loses_commits && client_verdict == ClientVerdict::Commit {
            self.note(format!("the commit of {} is lost", half.message_id));
            return Ok(Err(RequestFailure::Lost));
        }
        let verdict = match client_verdict {
            ClientVerdict::Commit => Verdict::Commit,
            ClientVerdict::Rollback => Verdict::Rollback,
            ClientVerdict::Unknown => Verdict::Unknown,
        };
        let request = EndRequest {
            half: half.half_offset.into(),
            log_offset: half.log_offset,
            producer_group: half.group.clone(),
            topic: None,
            transaction_id: Some(half.transaction_id.clone()),
            verdict,
        };
        let directive = self.enter(FaultPoint::EndParsed).await?;
        if directive == StepFaultDecision::Fail {
            return Ok(Err(RequestFailure::Rejected));
        }
        self.leave(FaultPoint::EndParsed)?;
        if self.facts.features.next_end_is_unread.take_if(|id| **id == *half.message_id).is_some() {
            self.note("it is not read yet");
            self.facts.features.unread.push(request);
            return Ok(Err(RequestFailure::Lost));
        }
        let mut requests = std::mem::take(&mut self.facts.features.unread);
        requests.push(request);
        if directive == StepFaultDecision::Repeat {
            let _ = self.decide(&requests).await?;
        }
        self.decide(&requests).await
    }

    /// Handles a producer's response that it cannot decide yet, and that its checks must not count.
    pub(crate) fn restart_checks(&mut self, half: &HalfReceipt) {
        let location = HalfLocation { half: half.half_offset.into(), log: half.log_offset };
        let request = end_request(&half.group, location, &half.transaction_id, Verdict::Unknown);
        self.broker().coordinator.restart_checks(&request, None);
        self.facts.delivered.remove(&location.half);
    }

    /// Decides all verdicts of one read, and returns the response to the last one.
    async fn decide(&mut self, requests: &[EndRequest]) -> Result<Result<(), RequestFailure>, ProcessKilledError> {
        let directive = self.enter(FaultPoint::DecisionAppended).await?;
        if directive == StepFaultDecision::Fail && requests.iter().any(|request| request.verdict != Verdict::Unknown) {
            self.disk_fails(APPEND_ATTEMPTS);
        }
        let mut ended = self.broker().end(requests);
        if directive == StepFaultDecision::Repeat {
            ended = self.broker().end(requests);
        }
        for (request, ended) in requests.iter().zip(&ended) {
            let result = ended.as_ref().map(|ended| ended.effect).map_err(ToString::to_string);
            self.note(format!("{:?} {}: {result:?}", request.verdict, request.half));
        }
        if self.rng.random_ratio(1, 3) {
            // The periodic checkpoint may happen right now.
            let _ = self.broker().coordinator.checkpoint();
        }
        self.leave(FaultPoint::DecisionAppended)?;
        match self.enter(FaultPoint::DecisionDurable).await? {
            StepFaultDecision::Fail if self.broker().store.durable() < self.broker().store.end() => self.disk_fails(1),
            StepFaultDecision::Repeat => self.flush()?,
            _ => {}
        }
        let waits_until = ended.iter().flatten().map(|ended| ended.required_offset).max();
        if waits_until.unwrap_or_default() > self.broker().store.durable() && !is_active("AcknowledgeEarly") {
            self.flush()?;
        }
        self.leave(FaultPoint::DecisionDurable)?;
        self.becomes_visible().await?;
        let mut response = Ok(Err(RequestFailure::Rejected));
        for (request, ended) in requests.iter().zip(ended) {
            response = Ok(ended
                .map(|ended| self.record_response(request, ended.effect))
                .map_err(|_| RequestFailure::Rejected));
        }
        self.audit();
        response
    }

    fn record_response(&mut self, request: &EndRequest, effect: VerdictEffect) {
        let (VerdictEffect::Decided(outcome) | VerdictEffect::Repeated(outcome)) = effect else { return };
        let half = self.broker().store.read(request.log_offset).expect("the log can be read");
        let id = id_of(&half.expect("a half message with an outcome is durable"));
        let first = *self.facts.acknowledged_outcomes.entry(id.clone()).or_insert(outcome);
        if first != outcome {
            self.violation("T2", &format!("{id} was acknowledged as {first}, then as {outcome}"));
        }
        if self.rng.random_bool(0.5) {
            self.assert_contrary_verdict_rejected(request);
        }
    }

    /// Wakes consumers, and saves a checkpoint for the next start.
    async fn becomes_visible(&mut self) -> Result<(), ProcessKilledError> {
        if self.enter(FaultPoint::Visible).await? == StepFaultDecision::Repeat {
            Box::pin(self.consume()).await;
        }
        self.leave(FaultPoint::Visible)?;
        if self.enter(FaultPoint::OpNoted).await? == StepFaultDecision::Fail {
            self.disk_fails(1);
        }
        let noted = self.broker().coordinator.checkpoint().is_ok();
        let _ = self.broker().coordinator.progress();
        self.note(format!("checkpoint: {noted}"));
        self.leave(FaultPoint::OpNoted)
    }

    fn assert_contrary_verdict_rejected(&mut self, request: &EndRequest) {
        let contrary = match request.verdict {
            Verdict::Commit => Verdict::Rollback,
            _ => Verdict::Commit,
        };
        let contrary = EndRequest { verdict: contrary, ..request.clone() };
        let (before, end) = (self.broker().store.end(), |simulator: &Self| simulator.broker().store.end());
        match self.broker().end(&[contrary]).remove(0) {
            Err(EndError::Rejected(VerdictRejection::Contrary(_))) if end(self) == before => {}
            other => self.violation("T2", &format!("a second, contrary verdict for {}: {other:?}", request.half)),
        }
    }

    /// Runs the coordinator's due work, and sends its checks.
    pub(crate) async fn tick(&mut self) {
        if self.checking {
            // One task does this, and it is already running, perhaps delayed.
            return;
        }
        while self.broker().coordinator.next_due().is_some_and(|due| due <= self.clock.now()) {
            let before = self.broker().coordinator.next_due();
            if self.run_checks().await.is_err() || self.broker().coordinator.next_due() == before {
                break;
            }
        }
        self.let_tasks_run().await;
        self.audit();
    }

    async fn run_checks(&mut self) -> Result<(), ProcessKilledError> {
        self.checking = true;
        let sent = self.check_round().await;
        self.checking = false;
        let starts = self.broker_starts;
        for check in sent? {
            self.deliver_check(&check).await;
        }
        if self.broker_starts == starts { Ok(()) } else { Err(ProcessKilledError) }
    }

    /// Returns the checks that reached the service.
    async fn check_round(&mut self) -> Result<Vec<DueCheck>, ProcessKilledError> {
        let directive = self.enter(FaultPoint::CheckScanned).await?;
        if directive == StepFaultDecision::Fail {
            return Ok(Vec::new());
        }
        let parks = self
            .facts
            .delivered
            .iter()
            .any(|(half, checks)| *checks >= CHECK_MAX && self.broker().coordinator.outcome(*half).is_none());
        let park = if parks { self.enter(FaultPoint::ParkWritten).await? } else { StepFaultDecision::Proceed };
        if park == StepFaultDecision::Fail {
            self.disk_fails(APPEND_ATTEMPTS);
        }
        let mut checks = self.broker().coordinator.tick(self.clock.now());
        if directive == StepFaultDecision::Repeat || park == StepFaultDecision::Repeat {
            checks.extend(self.broker().coordinator.tick(self.clock.now()));
        }
        if self.broker().store.durable() < self.broker().store.end() {
            self.flush()?;
        }
        if parks {
            self.leave(FaultPoint::ParkWritten)?;
        }
        self.leave(FaultPoint::CheckScanned)?;
        let mut sent = Vec::new();
        for check in checks {
            let times = self.send_check(&check).await?;
            sent.extend(std::iter::repeat_n(check, times));
        }
        Ok(sent)
    }

    /// Returns how often the check reached the service.
    async fn send_check(&mut self, check: &DueCheck) -> Result<usize, ProcessKilledError> {
        let half = StoredMessage::decode(&check.request.body).expect("a check holds its half message");
        let group = half.message.property("PGROUP").unwrap_or_default();
        if *check.producer_group != *group {
            self.violation("T1", &format!("the check goes to {} instead of {group}", check.producer_group));
        }
        let directive = self.enter(FaultPoint::CheckSent).await?;
        if directive == StepFaultDecision::Fail || self.checker_for(&check.producer_group).is_none() {
            self.note(format!("check of {}: no producer is connected", check.half));
            let result =
                if is_active("CountUnsentCheck") { CheckSendResult::Delivered } else { CheckSendResult::NoProducer };
            self.broker().coordinator.check_result(check.half, result);
            return Ok(0);
        }
        self.note(format!("check {} of {}", check.attempt, check.half));
        let result = if is_active("ForgetCheck") { CheckSendResult::NoProducer } else { CheckSendResult::Delivered };
        self.broker().coordinator.check_result(check.half, result);
        *self.facts.ever_delivered.entry(check_key(&half)).or_default() += 1;
        let delivered = self.facts.delivered.entry(check.half).or_default();
        *delivered += 1;
        if *delivered > CHECK_MAX || check.attempt > CHECK_MAX {
            let text = format!("half message {} is checked {delivered} times, attempt {}", check.half, check.attempt);
            self.violation("T5", &text);
        }
        self.leave(FaultPoint::CheckSent)?;
        Ok(if directive == StepFaultDecision::Repeat { 2 } else { 1 })
    }
}

fn end_request(group: &str, location: HalfLocation, transaction: &str, verdict: Verdict) -> EndRequest {
    EndRequest {
        half: location.half,
        log_offset: location.log,
        producer_group: group.into(),
        topic: None,
        transaction_id: Some(transaction.into()),
        verdict,
    }
}
