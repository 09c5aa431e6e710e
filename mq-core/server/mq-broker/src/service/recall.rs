//! Recalls a waiting message, by another message that waits for the same slot.

use std::net::SocketAddr;

use mq_protocol::ByteString;
use mq_protocol::header::{RecallMessage, RecallMessageResponse};
use mq_protocol::ids::{LogOffset, QueueId};
use mq_protocol::properties::Properties;
use mq_protocol::recall::RecallHandle;
use mq_protocol::record::Message;

use super::access::charge_send;
use super::{Completion, Operation, PendingResult, Service};
use crate::broker::{Broker, REGION, Target};
use crate::delivery::timers::{self, DeliveryTime};
use crate::error::BrokerError;
use crate::peers::connection::Connection;

impl Service {
    /// Recalls a delayed message before it is due.
    pub fn recall(&self, from: &Connection, header: RecallMessage) -> PendingResult<'_, RecallMessageResponse> {
        let caller = from.clone();
        self.begin(from, Operation::Recall, [Target::Topic(&header.topic)]).run_blocking(move |broker| {
            let (handle, message) = prepare(broker, &header, caller.peer())?;
            // A recall has its content in its properties.
            charge_send(broker, &caller, 1, message.properties.len())?;
            let appended = broker.log.store.append_deliveries(&[[message]], || None)?;
            let region = Some(ByteString::from_static(REGION));
            Ok(Completion::appended(
                &broker.log,
                appended[0].end,
                RecallMessageResponse { msg_id: handle.unique_key, region },
            ))
        })
    }
}

fn prepare(broker: &Broker, header: &RecallMessage, peer: SocketAddr) -> Result<(RecallHandle, Message), BrokerError> {
    if !broker.settings.config.recall {
        return Err(BrokerError::recall_forbidden());
    }
    broker.metadata.topic(&header.topic)?;
    let handle = RecallHandle::decode(&header.recall_handle)?;
    // Both become properties. A separator in them would add a `REAL_TOPIC` before the authorized one.
    if Properties::has_separator(&handle.unique_key)
        || header.producer_group.as_deref().is_some_and(Properties::has_separator)
    {
        return Err(BrokerError::not_recallable("its key or producer group has a character that separates properties"));
    }
    if handle.topic != header.topic {
        return Err(BrokerError::not_recallable(format!("the handle is of topic[{}]", handle.topic)));
    }
    if handle.broker_name != broker.settings.config.broker_name.as_str() {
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
        timers::recall(&handle, header.producer_group.as_deref(), slot, template, &broker.delivery.timer_state.window);
    Ok((handle, message))
}
