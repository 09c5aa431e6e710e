//! Recalls a waiting message, by another message that waits for the same slot.

use std::net::SocketAddr;

use mq_protocol::cluster::BrokerState;
use mq_protocol::ids::{LogOffset, QueueId};
use mq_protocol::properties::Properties;
use mq_protocol::recall::RecallHandle;
use mq_protocol::record::Message;
use mq_protocol::{ByteString, topic};

use super::append::append_delivery;
use super::{Completion, Operation, PendingResult, Service};
use crate::background::drain::timers::wait_exported;
use crate::broker::{Broker, Target};
use crate::delivery::timers::{self, DeliveryTime};
use crate::error::BrokerError;
use crate::peers::connection::Connection;

/// Names a delayed message that its producer takes back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecallRequest {
    pub producer_group: Option<ByteString>,
    pub topic: ByteString,
    /// The handle of the message's receipt.
    pub recall_handle: ByteString,
}

impl Service {
    /// Recalls a delayed message before it is due, and returns its unique key. It also works if the broker or the topic
    /// is read-only, because no other broker can stop the delivery.
    pub fn recall(&self, from: &Connection, request: RecallRequest) -> PendingResult<'_, ByteString> {
        let caller = from.clone();
        self.begin(from, Operation::Recall, [Target::Topic(&request.topic)]).run_blocking(move |broker| {
            let (handle, message) = prepare(broker, &request, caller.peer())?;
            // A recall has its content in its properties.
            let bytes = message.properties.len();
            let end = append_delivery(broker, Some(&caller), bytes, &[message], None)?;
            let recalled = Completion::appended(&broker.log, end, handle.unique_key);
            // An export that begins after this check finds the recall together with its message.
            if broker.timer_export().is_none_or(|export| handle.deliver_ms <= export.cutoff.0) {
                return Ok(recalled);
            }
            let queue_end = broker.log.store.queue_end(topic::TIMER, timers::QUEUE);
            let deliver_ms = handle.deliver_ms;
            let broker = broker.clone();
            Ok(Completion::from_future(async move {
                wait_exported(&broker, queue_end).await?;
                if broker.clock.now().0 >= deliver_ms {
                    return Err(BrokerError::not_recallable("its delivery time has passed"));
                }
                Ok(recalled)
            }))
        })
    }
}

/// A drained broker passes recalls on until it is removed. From then on its successor takes them.
fn has_timers_of(broker: &Broker, name: &str) -> bool {
    let view = broker.metadata.cluster.view();
    let successor_of = |name: &&str| {
        let record = view.brokers.get(*name)?;
        if record.state == BrokerState::Removed { record.successor.as_deref() } else { None }
    };
    // The bound ends a cycle, which only wrong records can form.
    let mut owners = std::iter::successors(Some(name), successor_of).take(view.brokers.len() + 1);
    owners.any(|owner| owner == broker.settings.config.broker_name)
}

fn prepare(broker: &Broker, request: &RecallRequest, peer: SocketAddr) -> Result<(RecallHandle, Message), BrokerError> {
    if !broker.settings.config.recall {
        return Err(BrokerError::recall_forbidden());
    }
    broker.metadata.topic(&request.topic)?;
    let handle = RecallHandle::decode(&request.recall_handle)?;
    // Both become properties. A separator in them would add a `REAL_TOPIC` before the authorized one.
    if Properties::has_separator(&handle.unique_key)
        || request.producer_group.as_deref().is_some_and(Properties::has_separator)
    {
        return Err(BrokerError::not_recallable("its key or producer group has a character that separates properties"));
    }
    if handle.topic != request.topic {
        return Err(BrokerError::not_recallable(format!("the handle is of topic[{}]", handle.topic)));
    }
    if !has_timers_of(broker, &handle.broker_name) {
        return Err(BrokerError::not_recallable(format!("the message waits at broker {}", handle.broker_name)));
    }
    let now = broker.clock.now();
    let deliver_ms = handle.deliver_ms.to_string();
    let rules = broker.delivery.timer_rules(&broker.settings);
    let slot =
        rules.slot(DeliveryTime::At(&deliver_ms), true, now).ok().flatten().ok_or_else(|| {
            BrokerError::not_recallable("its delivery time has passed, or is beyond the maximum delay")
        })?;
    let template = Message {
        topic: handle.topic.clone(),
        queue_id: QueueId(0),
        flag: 0,
        sys_flag: 0,
        born_timestamp: now,
        born_host: peer,
        store_host: broker.log.store_host,
        reconsume_times: 0,
        prepared_transaction_offset: LogOffset::ZERO,
        properties: ByteString::new(),
        body: bytes::Bytes::new(),
    };
    let message =
        timers::recall(&handle, request.producer_group.as_deref(), slot, template, &broker.delivery.timer_state.window);
    Ok((handle, message))
}
