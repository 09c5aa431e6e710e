//! The requests by which tools read lite topics, and the notification of a consumer that has lost one.

use bytestring::ByteString;

use super::headers;
use crate::ids::UnixMillis;

headers! {
    /// NOTIFY_UNSUBSCRIBE_LITE (200073).
    NotifyUnsubscribeLite {
        lite_topic: ByteString = "liteTopic",
        consumer_group: ByteString = "consumerGroup",
        client_id: ByteString = "clientId",
    }

    /// GET_LITE_TOPIC_INFO (200076).
    GetLiteTopicInfo {
        parent_topic: ByteString = "parentTopic",
        lite_topic: ByteString = "liteTopic",
    }

    /// GET_LITE_CLIENT_INFO (200077).
    GetLiteClientInfo {
        parent_topic: ByteString = "parentTopic",
        group: ByteString = "group",
        client_id: ByteString = "clientId",
        max_count: Option<i32> = "maxCount",
    }

    /// GET_LITE_GROUP_INFO (200078). Without a lite topic it asks for the `top_k` with the largest lag.
    GetLiteGroupInfo {
        group: ByteString = "group",
        lite_topic: Option<ByteString> = "liteTopic",
        top_k: Option<i32> = "topK",
        /// Checkback's addition: the timestamp of a reset, for its dry run.
        reset_to: Option<UnixMillis> = "checkbackResetTo",
    }
}
