//! Bodies that brokers and consumers exchange on behalf of tools: new offsets, positions, and results of single
//! messages.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::QueueKey;
use crate::coercion::java_enum;

/// The response to INVOKE_BROKER_TO_RESET_OFFSET (222), and the body of RESET_CONSUMER_CLIENT_OFFSET (220).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ResetOffsetBody {
    pub offset_table: BTreeMap<QueueKey, i64>,
}

/// The body of 220 for C++ clients, which cannot read maps with objects as keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ResetOffsetBodyForC {
    pub offset_table: Vec<ResetOffsetEntry>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ResetOffsetEntry {
    pub broker_name: String,
    pub offset: i64,
    pub queue_id: u32,
    pub topic: String,
}

impl From<&ResetOffsetBody> for ResetOffsetBodyForC {
    fn from(offsets: &ResetOffsetBody) -> Self {
        let entry = |(QueueKey { 0: queue }, offset): (&QueueKey, &i64)| ResetOffsetEntry {
            broker_name: queue.broker_name.clone(),
            offset: *offset,
            queue_id: queue.queue_id,
            topic: queue.topic.clone(),
        };
        Self { offset_table: offsets.offset_table.iter().map(entry).collect() }
    }
}

/// The response to 221 (positions of one consumer) and to 223 (positions of each member, by client id).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ConsumerOffsetsByClient {
    pub consumer_table: BTreeMap<String, BTreeMap<QueueKey, i64>>,
    pub message_queue_table: BTreeMap<QueueKey, i64>,
}

/// The response to CONSUME_MESSAGE_DIRECTLY (309).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ConsumeDirectlyResult {
    pub auto_commit: bool,
    pub consume_result: DirectResult,
    pub order: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remark: Option<String>,
    /// The spelling is Java's.
    pub spent_time_mills: u64,
}

java_enum! {
    DirectResult else Nothing {
        Success = "CR_SUCCESS",
        Later = "CR_LATER",
        Rollback = "CR_ROLLBACK",
        Commit = "CR_COMMIT",
        Threw = "CR_THROW_EXCEPTION",
        Nothing = "CR_RETURN_NULL",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::body::{from_json, to_json, to_json_with_object_keys};

    #[test]
    fn offsets_travel_as_fastjson_prints_maps_by_queue_and_as_a_list_for_cpp() {
        let text = r#"{"offsetTable":{{"brokerName":"b","queueId":1,"topic":"t"}:2}}"#;
        let offsets: ResetOffsetBody = from_json("offsets", text.as_bytes()).expect("readable");
        assert_eq!(to_json_with_object_keys(&offsets), text);
        assert_eq!(
            to_json(&ResetOffsetBodyForC::from(&offsets)),
            r#"{"offsetTable":[{"brokerName":"b","offset":2,"queueId":1,"topic":"t"}]}"#
        );
        let text = r#"{"consumerTable":{"c@1":{{"brokerName":"b","queueId":1,"topic":"t"}:2}},"messageQueueTable":{}}"#;
        let positions: ConsumerOffsetsByClient = from_json("positions", text.as_bytes()).expect("readable");
        assert_eq!(to_json_with_object_keys(&positions), text);
    }
}
