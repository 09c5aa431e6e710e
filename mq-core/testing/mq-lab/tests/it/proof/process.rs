//! The requests of a simulated process to the simulator: one before and one after each step, and one for each network
//! call. The process waits for the response. A dead process waits for ever.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use mq_client::{ClientError, HalfReceipt, Message, MessageQueue, RequestError, SendError, SendFailure, Verdict};
use tokio::sync::{mpsc, oneshot};
use txn_sdk::simulation::{InjectedFailure, SimulatedBroker, StepFuture, StepObserver, TransactionStep};

use super::points::{FaultPoint, ProcessRole};

/// A process is dead as soon as another one has replaced it as its actor.
#[derive(Clone, Debug)]
pub(crate) struct SimulatedProcess {
    pub(crate) actor: ProcessRole,
    pub(crate) number: u64,
    requests: mpsc::UnboundedSender<PendingRequest>,
}

pub(crate) enum SimulatorRequest {
    Enter(FaultPoint),
    Leave(FaultPoint),
    Half(Message),
    End(HalfReceipt, Verdict),
}

pub(crate) enum SimulatorResponse {
    Proceed,
    Fail,
    Half(Result<HalfReceipt, RequestFailure>),
    End(Result<(), RequestFailure>),
}

/// Why a request failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestFailure {
    /// The request certainly did not arrive, or was rejected.
    Rejected,
    Lost,
}

pub(crate) struct PendingRequest {
    pub(crate) process: u64,
    pub(crate) actor: ProcessRole,
    pub(crate) request: SimulatorRequest,
    pub(crate) response: oneshot::Sender<SimulatorResponse>,
}

impl SimulatedProcess {
    pub(crate) fn new(actor: ProcessRole, number: u64, requests: mpsc::UnboundedSender<PendingRequest>) -> Self {
        Self { actor, number, requests }
    }

    fn request(&self, request: SimulatorRequest) -> StepFuture<SimulatorResponse> {
        let (response, receiver) = oneshot::channel();
        let _ = self.requests.send(PendingRequest { process: self.number, actor: self.actor, request, response });
        Box::pin(async move {
            match receiver.await {
                Ok(response) => response,
                // A dead process gets no response.
                Err(_) => std::future::pending().await,
            }
        })
    }
}

impl RequestFailure {
    fn reason(self) -> RequestError {
        let address = "simulated".into();
        match self {
            Self::Rejected => RequestError::Connect { address, reason: "as the simulation wants".into() },
            Self::Lost => RequestError::ConnectionLost { address, code: 0 },
        }
    }
}

impl SimulatedBroker for SimulatedProcess {
    fn queues(&self, topic: &str) -> Vec<MessageQueue> {
        vec![MessageQueue { topic: topic.to_owned(), broker_name: "broker-a".into(), queue_id: 0 }]
    }

    fn send_half(&self, message: Message) -> StepFuture<Result<HalfReceipt, SendError>> {
        let process = self.clone();
        Box::pin(async move {
            let topic = message.topic().into();
            let response = match process.request(SimulatorRequest::Enter(FaultPoint::BeforeHalf)).await {
                SimulatorResponse::Fail => SimulatorResponse::Half(Err(RequestFailure::Rejected)),
                _ => process.request(SimulatorRequest::Half(message)).await,
            };
            let SimulatorResponse::Half(sent) = response else { unreachable!("the response matches the request") };
            sent.map_err(|why| SendError::new(topic, "".into(), 1, SendFailure::Call(why.reason().into())))
        })
    }

    fn end(&self, half: HalfReceipt, verdict: Verdict) -> StepFuture<Result<(), ClientError>> {
        let response = self.request(SimulatorRequest::End(half, verdict));
        Box::pin(async move {
            let SimulatorResponse::End(ended) = response.await else {
                unreachable!("the response matches the request")
            };
            ended.map_err(|why| why.reason().into())
        })
    }
}

/// Turns the steps of a database transaction into the points of its process.
pub(crate) struct DatabaseStepObserver {
    process: SimulatedProcess,
    /// The response to the running commit will be lost.
    loses_response: Arc<AtomicBool>,
}

impl DatabaseStepObserver {
    pub(crate) fn new(process: &SimulatedProcess) -> Arc<Self> {
        Arc::new(Self { process: process.clone(), loses_response: Arc::default() })
    }

    fn point(&self, step: TransactionStep) -> Option<FaultPoint> {
        Some(match (self.process.actor, step) {
            (ProcessRole::Service, TransactionStep::Begin) => FaultPoint::TxBegun,
            (_, TransactionStep::OutboxDelete) => FaultPoint::TxBegun,
            (_, TransactionStep::Marker) => FaultPoint::MarkerWritten,
            (ProcessRole::Service | ProcessRole::Relay, TransactionStep::Commit) => FaultPoint::Committed,
            (ProcessRole::Consumer, TransactionStep::InboxRow) => FaultPoint::InboxRow,
            (ProcessRole::Consumer, TransactionStep::Effect) => FaultPoint::EffectWritten,
            (ProcessRole::Consumer, TransactionStep::Commit) => FaultPoint::EffectCommitted,
            _ => return None,
        })
    }
}

impl StepObserver for DatabaseStepObserver {
    fn before(&self, step: TransactionStep) -> StepFuture<Result<(), InjectedFailure>> {
        let (process, point, loses_response) = (self.process.clone(), self.point(step), self.loses_response.clone());
        Box::pin(async move {
            if point == Some(FaultPoint::Committed) {
                if let SimulatorResponse::Fail = process.request(SimulatorRequest::Enter(FaultPoint::CommitSent)).await
                {
                    return Err(InjectedFailure);
                }
                process.request(SimulatorRequest::Leave(FaultPoint::CommitSent)).await;
            }
            let Some(point) = point else { return Ok(()) };
            match process.request(SimulatorRequest::Enter(point)).await {
                // The database commits anyway, and only its response is lost.
                SimulatorResponse::Fail if point == FaultPoint::Committed => {
                    loses_response.store(true, Ordering::Relaxed)
                }
                SimulatorResponse::Fail => return Err(InjectedFailure),
                _ => {}
            }
            Ok(())
        })
    }

    fn after(&self, step: TransactionStep) -> StepFuture<Result<(), InjectedFailure>> {
        let (process, point, loses_response) = (self.process.clone(), self.point(step), self.loses_response.clone());
        Box::pin(async move {
            if let Some(point) = point {
                process.request(SimulatorRequest::Leave(point)).await;
            }
            if loses_response.swap(false, Ordering::Relaxed) { Err(InjectedFailure) } else { Ok(()) }
        })
    }
}
