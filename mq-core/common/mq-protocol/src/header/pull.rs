//! Pull requests 11 and 361 with their response, and queries by key (12).

use bytestring::ByteString;

use super::headers;
use crate::ids::{LogOffset, QueueId, QueueOffset, UnixMillis};
use crate::sys_flag::pull;

headers! {
    /// PULL_MESSAGE (11) and LITE_PULL_MESSAGE (361).
    PullMessage {
        consumer_group: ByteString = "consumerGroup",
        topic: ByteString = "topic",
        queue_id: QueueId = "queueId",
        /// Signed, because tools send offsets below zero.
        queue_offset: i64 = "queueOffset",
        max_msg_nums: i32 = "maxMsgNums",
        /// Bits of `sys_flag::pull`.
        sys_flag: i32 = "sysFlag",
        /// Used if the commit bit is set.
        commit_offset: i64 = "commitOffset" or 0,
        suspend_timeout_millis: i64 = "suspendTimeoutMillis" or 0,
        subscription: Option<ByteString> = "subscription",
        sub_version: i64 = "subVersion" or 0,
        /// `TAG` if absent.
        expression_type: Option<ByteString> = "expressionType",
        max_msg_bytes: Option<i32> = "maxMsgBytes",
        request_source: Option<i32> = "requestSource",
        /// The spelling is Apache's.
        proxy_forward_client_id: Option<ByteString> = "proxyFrowardClientId",
        bname: Option<ByteString> = "bname",
    }

    /// The response to a pull. Java reads the first four fields in every response with the codes 0, 19, 20 and 21, and
    /// fails without them.
    PullMessageResponse {
        suggest_which_broker_id: u64 = "suggestWhichBrokerId",
        next_begin_offset: QueueOffset = "nextBeginOffset",
        min_offset: QueueOffset = "minOffset",
        max_offset: QueueOffset = "maxOffset",
        offset_delta: Option<i64> = "offsetDelta",
        topic_sys_flag: Option<i32> = "topicSysFlag",
        group_sys_flag: Option<i32> = "groupSysFlag",
        forbidden_type: Option<i32> = "forbiddenType",
    }

    /// QUERY_MESSAGE (12).
    QueryMessage {
        topic: ByteString = "topic",
        key: ByteString = "key",
        max_num: i32 = "maxNum",
        begin_timestamp: UnixMillis = "beginTimestamp",
        end_timestamp: UnixMillis = "endTimestamp",
        unique_key_query: Option<bool> = "_UNIQUE_KEY_QUERY",
        index_type: Option<ByteString> = "indexType",
    }

    /// The response to 12. The body contains the messages.
    QueryMessageResponse {
        index_last_update_timestamp: UnixMillis = "indexLastUpdateTimestamp",
        index_last_update_phyoffset: LogOffset = "indexLastUpdatePhyoffset",
    }
}

impl PullMessage {
    /// A pull of all tags that carries its own subscription. It neither waits nor commits an offset.
    #[must_use]
    pub fn new(consumer_group: ByteString, topic: ByteString, queue_id: QueueId, queue_offset: i64) -> Self {
        Self {
            consumer_group,
            topic,
            queue_id,
            queue_offset,
            max_msg_nums: 32,
            sys_flag: pull::SUBSCRIPTION,
            commit_offset: 0,
            suspend_timeout_millis: 0,
            subscription: Some(ByteString::from_static("*")),
            sub_version: 0,
            expression_type: None,
            max_msg_bytes: None,
            request_source: None,
            proxy_forward_client_id: None,
            bname: None,
        }
    }
}
