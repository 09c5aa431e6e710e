//! What a result waits for besides its own records: the name servers, or the other replicas of a group.

use std::sync::Arc;

use tokio::time::timeout;

use super::{Completion, CompletionResult, Service};
use crate::broker::{Broker, ReplicationState};
use crate::config::BrokerConfig;
use crate::error::BrokerError;

/// What the master of a group verifies before it returns a result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PreResponseCheck {
    None,
    /// The master has no successor. A deposed master would report that something is missing which its successor has.
    Leadership,
    /// The replicas have the tables as the operation has left them.
    Tables,
    Both,
}

impl PreResponseCheck {
    pub(super) fn apply<T: Send + 'static>(
        self,
        broker: &Arc<Broker>,
        outcome: CompletionResult<T>,
    ) -> CompletionResult<T> {
        match self {
            Self::None => outcome,
            Self::Leadership => once_confirmed(&broker.settings.config, &broker.replication, outcome),
            Self::Tables => once_recorded(broker, outcome),
            Self::Both => {
                once_confirmed(&broker.settings.config, &broker.replication, Ok(once_recorded(broker, outcome)?))
            }
        }
    }
}

/// Continues once this master knows that it had no successor when the request came.
fn once_confirmed<T: Send + 'static>(
    config: &BrokerConfig,
    replication: &ReplicationState,
    outcome: CompletionResult<T>,
) -> CompletionResult<T> {
    let Some(leader) = replication.leading_replica().and_then(|replica| replica.leader.get()).cloned() else {
        return outcome;
    };
    let limit = config.replication.slave_timeout;
    Ok(Completion::from_future(async move {
        timeout(limit, leader.confirm()).await.map_err(|_| BrokerError::unconfirmed_master(limit))?;
        outcome
    }))
}

/// Completes once the tables are committed as the operation has left them.
fn once_recorded<T: Send + 'static>(broker: &Arc<Broker>, outcome: CompletionResult<T>) -> CompletionResult<T> {
    if broker.replication.leading_replica().is_none() {
        return outcome;
    }
    Ok(match outcome? {
        Completion::Ready(value) => {
            Completion::blocking(broker, |broker| Ok(Completion::after_commit(Some(broker.record_changes()?), value)))
        }
        Completion::Blocking(job) => Completion::blocking(broker, |broker| once_recorded(broker, job())),
        Completion::Async(task) => {
            let broker = broker.clone();
            Completion::from_future(async move {
                let outcome = task.await;
                once_recorded(&broker, outcome)
            })
        }
        other => other,
    })
}

/// Continues once clients can find the topics as they are now.
pub(super) fn once_routed<T: Send + 'static>(broker: &Arc<Broker>, completion: Completion<T>) -> Completion<T> {
    let broker = broker.clone();
    Completion::from_future(async move {
        broker.wait_for_routes().await;
        Ok(completion)
    })
}

impl Service {
    /// Holds back the receipt of a send that has created its topic. Later sends do not wait for it.
    pub(crate) fn once_routed<T: Send + 'static>(&self, receipt: Completion<T>) -> Completion<T> {
        once_routed(&self.broker, receipt)
    }
}
