//! The producer's transport: a real client, or a simulated broker.

use std::future::Future;
use std::ops::Deref;
use std::pin::Pin;
use std::sync::Arc;

use mq_client::{ClientError, HalfReceipt, Message, MessageQueue, RouteError, SendError, Verdict};

/// The future of a step that the simulation completes when it chooses.
pub type StepFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Receives a producer's requests. It may leave them without a response.
pub trait SimulatedBroker: Send + Sync + 'static {
    /// Stands in for [`mq_client::Producer::home_queues`], from which a new order key gets its home.
    fn queues(&self, topic: &str) -> Vec<MessageQueue>;
    /// Stands in for [`mq_client::Producer::send_half`].
    fn send_half(&self, message: Message) -> StepFuture<Result<HalfReceipt, SendError>>;
    /// Stands in for [`mq_client::Producer::end`].
    fn end(&self, half: HalfReceipt, verdict: Verdict) -> StepFuture<Result<(), ClientError>>;
}

#[derive(Clone)]
pub(crate) enum Producer {
    Client(mq_client::Producer),
    Simulated { group: String, broker: Arc<dyn SimulatedBroker> },
}

impl Producer {
    pub(crate) fn group(&self) -> &str {
        match self {
            Self::Client(client) => client.group(),
            Self::Simulated { group, .. } => group,
        }
    }

    pub(crate) async fn home_queues(&self, topic: &str, broker: Option<&str>) -> Result<Vec<MessageQueue>, RouteError> {
        match self {
            Self::Client(client) => client.home_queues(topic, broker).await,
            Self::Simulated { broker, .. } => Ok(broker.queues(topic)),
        }
    }

    pub(crate) fn successor_of(&self, broker: &str) -> Option<String> {
        match self {
            Self::Client(client) => client.successor_of(broker),
            Self::Simulated { .. } => None,
        }
    }

    pub(crate) async fn refresh_successors(&self, topic: &str) {
        if let Self::Client(client) = self {
            client.refresh_successors(topic).await;
        }
    }

    pub(crate) fn lacks_shared_verdicts(&self, topic: &str) -> bool {
        matches!(self, Self::Client(client) if client.lacks_shared_verdicts(topic))
    }

    pub(crate) fn is_waiting_for_move(&self) -> bool {
        matches!(self, Self::Client(client) if client.is_waiting_for_move())
    }

    pub(crate) async fn send_half(&self, message: Message) -> Result<HalfReceipt, SendError> {
        match self {
            Self::Client(client) => client.send_half(message).await,
            Self::Simulated { broker, .. } => broker.send_half(message).await,
        }
    }

    pub(crate) async fn send_half_at(&self, message: Message, broker: &str) -> Result<HalfReceipt, SendError> {
        match self {
            Self::Client(client) => client.send_half_at(message, broker).await,
            Self::Simulated { broker, .. } => broker.send_half(message).await,
        }
    }

    pub(crate) fn check_half(&self, message: &Message) -> Result<(), SendError> {
        match self {
            Self::Client(client) => client.check_half(message),
            Self::Simulated { .. } => Ok(()),
        }
    }

    pub(crate) async fn end(&self, half: &HalfReceipt, verdict: Verdict) -> Result<(), ClientError> {
        match self {
            Self::Client(client) => client.end(half, verdict).await,
            Self::Simulated { broker, .. } => broker.end(half.clone(), verdict).await,
        }
    }
}

/// Everything else is a client's.
impl Deref for Producer {
    type Target = mq_client::Producer;

    fn deref(&self) -> &mq_client::Producer {
        match self {
            Self::Client(client) => client,
            Self::Simulated { .. } => panic!("a simulated broker accepts only half messages and verdicts"),
        }
    }
}
