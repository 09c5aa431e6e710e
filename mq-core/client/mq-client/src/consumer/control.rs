//! Handles requests of brokers and operators' tools to a running consumer: rebalance, reset offsets, report the state,
//! handle one message.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Instant, UNIX_EPOCH};

use mq_protocol::body::{
    self, ConsumeDirectlyResult, ConsumeType, ConsumerData, ConsumerOffsetsByClient, DirectResult, INBOX_PROPERTY,
    InboxStatus, JsonObjectKey, MAX_STUCK_KEYS, MessageModel, QueueKey, ResetOffsetBody,
};
use mq_protocol::ids::QueueOffset;
use serde_json::json;

use super::assigned_queue::AssignedQueue;
use super::handler::ConsumeAction;
use super::inbox::InboxLookupFn;
use super::push_consumer::{ConsumeMode, PushConsumerInner};
use crate::client::{ConsumeDirectlyFuture, RegisteredConsumer};
use crate::message::ReceivedMessage;

impl RegisteredConsumer for PushConsumerInner {
    fn heartbeat(&self) -> ConsumerData {
        ConsumerData {
            consume_from_where: self.options.consume_from.to_wire(),
            consume_type: ConsumeType::ConsumePassively,
            group_name: self.name.to_string(),
            message_model: match self.broadcast {
                Some(_) => MessageModel::Broadcasting,
                None => MessageModel::Clustering,
            },
            subscription_data_set: self.subscriptions.values().cloned().collect(),
            unit_mode: false,
            checkback_receives: self.options.scheduled.is_some() && self.broadcast.is_none(),
        }
    }

    fn members_changed(&self) {
        self.group_changed.store(true, Ordering::Relaxed);
        self.rebalance_requested.notify_one();
    }

    fn capabilities_changed(&self) {
        if self.options.scheduled.is_some() {
            self.rebalance_requested.notify_one();
        }
    }

    fn master_changed(self: Arc<Self>) {
        self.delay_rebalance();
        let group = self.clone();
        self.spawn("the update of a new master", async move {
            let synced = async { tokio::join!(group.renew_locks(), group.commit_all(false)) };
            group.stop.run_until_cancelled(synced).await;
        });
    }

    fn reset(self: Arc<Self>, offsets: ResetOffsetBody) {
        let assigned = self.assigned.lock().clone();
        for (JsonObjectKey(queue), offset) in offsets.offset_table {
            let (Some(assigned), Ok(offset)) = (assigned.get(&queue).cloned(), u64::try_from(offset)) else { continue };
            tracing::info!(group = %self.name, %queue, offset, "an operator reset the offset");
            let group = self.clone();
            self.spawn("an offset reset", async move { group.seek(&assigned, QueueOffset(offset)).await });
        }
    }

    fn positions(&self, topic: &str) -> ConsumerOffsetsByClient {
        let assigned = self.assigned.lock();
        let topic_queues = assigned.values().filter(|assigned| assigned.queue.topic == topic);
        let position = |assigned: &Arc<AssignedQueue>| {
            let offset = i64::try_from(assigned.committable().0).unwrap_or(i64::MAX);
            (JsonObjectKey((*assigned.queue).clone()), offset)
        };
        ConsumerOffsetsByClient {
            message_queue_table: topic_queues.map(position).collect(),
            ..ConsumerOffsetsByClient::default()
        }
    }

    fn consume_directly(self: Arc<Self>, message: ReceivedMessage) -> ConsumeDirectlyFuture {
        Box::pin(async move {
            let began = Instant::now();
            let action = self.call_handler(vec![message], None).await;
            let consume_result = if action == ConsumeAction::Ack { DirectResult::Success } else { DirectResult::Later };
            ConsumeDirectlyResult {
                auto_commit: true,
                consume_result,
                order: self.mode == ConsumeMode::Orderly,
                remark: action.error().map(str::to_owned),
                spent_time_mills: began.elapsed().as_millis() as u64,
            }
        })
    }

    fn inbox(&self) -> Option<InboxLookupFn> {
        self.inbox.clone()
    }

    fn running_info(&self, inbox: Option<&InboxStatus>) -> bytes::Bytes {
        let started = self.started.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        let mut stuck_keys = self.stuck_keys();
        stuck_keys.truncate(MAX_STUCK_KEYS);
        let assigned = self.assigned.lock();
        let queues: BTreeMap<QueueKey, serde_json::Value> = assigned
            .values()
            .map(|assigned| (JsonObjectKey((*assigned.queue).clone()), queue_info(assigned)))
            .collect();
        let mut properties = json!({
            "PROP_CONSUME_TYPE": "CONSUME_PASSIVELY",
            "PROP_CONSUMEORDERLY": (self.mode == ConsumeMode::Orderly).to_string(),
            "PROP_CONSUMER_START_TIMESTAMP": started.to_string(),
            "PROP_CLIENT_VERSION": "V5_3_3",
        });
        if let Some(inbox) = inbox {
            properties[INBOX_PROPERTY] = json!(json!(inbox).to_string());
        }
        body::to_json_with_object_keys(&json!({
            "mqPopTable": {},
            "mqTable": queues,
            "properties": properties,
            "statusTable": self.stats.status(),
            "stuckKeys": stuck_keys,
            "subscriptionSet": self.subscriptions.values().collect::<Vec<_>>(),
        }))
    }
}

/// Describes a queue under Java's names, one of which is misspelt.
fn queue_info(assigned: &AssignedQueue) -> serde_json::Value {
    json!({
        "cachedMsgMaxOffset": assigned.next().0,
        "commitOffset": assigned.committable().0,
        "droped": false,
        "locked": assigned.is_locked(),
    })
}
