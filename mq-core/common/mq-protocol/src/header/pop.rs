//! Pop consumption: 200050–200055, our own 7050 and 7051, and their responses.

use bytestring::ByteString;

use super::headers;
use crate::ids::{QueueId, UnixMillis};

headers! {
    /// POP_MESSAGE (200050).
    PopMessage {
        consumer_group: ByteString = "consumerGroup",
        topic: ByteString = "topic",
        /// -1 means any queue.
        queue_id: i32 = "queueId" or 0,
        max_msg_nums: i32 = "maxMsgNums",
        invisible_time: i64 = "invisibleTime",
        poll_time: i64 = "pollTime" or 0,
        /// The client's time of the request. If it is 0 or absent, the broker's time counts.
        born_time: Option<i64> = "bornTime",
        /// Where a new group starts: 0 at the first message, 1 at the last.
        init_mode: i32 = "initMode" or 0,
        exp_type: Option<ByteString> = "expType",
        exp: Option<ByteString> = "exp",
        order: Option<bool> = "order",
        attempt_id: Option<ByteString> = "attemptId",
        bname: Option<ByteString> = "bname",
    }

    /// The response to 200050, with or without messages, and to 200052. [`crate::pop`] explains the three texts.
    PopMessageResponse {
        pop_time: UnixMillis = "popTime",
        invisible_time: i64 = "invisibleTime",
        revive_qid: u32 = "reviveQid",
        /// The number of remaining messages.
        rest_num: u64 = "restNum",
        start_offset_info: Option<ByteString> = "startOffsetInfo",
        msg_offset_info: Option<ByteString> = "msgOffsetInfo",
        order_count_info: Option<ByteString> = "orderCountInfo",
    }

    /// RECEIVE_MESSAGES (7050), which never waits, and AWAIT_MESSAGE (7051), which takes nothing. Times are in milliseconds.
    ReceiveMessages {
        consumer_group: ByteString = "consumerGroup",
        topic: ByteString = "topic",
        exp_type: ByteString = "expType",
        exp: ByteString = "exp",
        max_messages: u32 = "maxMsgNums",
        invisible_time: u64 = "invisibleTime",
        poll_time: u64 = "pollTime",
        /// A new group starts at the oldest message instead of the end.
        from_first: bool = "fromFirst",
        /// The messages of a queue that lack an order key count as one key.
        order: bool = "order",
        /// It replaces the group's limit.
        max_retries: Option<u32> = "maxRetries",
    }

    /// The response to 7050. Its body begins with [`ReceivedRuns`](crate::body::ReceivedRuns).
    ReceiveMessagesResponse {
        records_at: u64 = "recordsAt",
    }

    /// ACK_MESSAGE (200051). `topic` contains the message, so it may be a retry topic.
    AckMessage {
        consumer_group: ByteString = "consumerGroup",
        topic: ByteString = "topic",
        queue_id: i32 = "queueId",
        extra_info: ByteString = "extraInfo",
        offset: i64 = "offset",
        bname: Option<ByteString> = "bname",
    }

    /// CHANGE_MESSAGE_INVISIBLETIME (200053).
    ChangeInvisibleTime {
        consumer_group: ByteString = "consumerGroup",
        topic: ByteString = "topic",
        queue_id: i32 = "queueId",
        extra_info: ByteString = "extraInfo",
        offset: i64 = "offset",
        invisible_time: i64 = "invisibleTime",
        bname: Option<ByteString> = "bname",
    }

    /// The response to 200053: the parts of the message's new handle.
    ChangeInvisibleTimeResponse {
        pop_time: UnixMillis = "popTime",
        invisible_time: i64 = "invisibleTime",
        revive_qid: u32 = "reviveQid",
    }

    /// NOTIFICATION (200054). The broker responds as soon as a pop would find a message.
    Notification {
        consumer_group: ByteString = "consumerGroup",
        topic: ByteString = "topic",
        queue_id: i32 = "queueId" or 0,
        poll_time: i64 = "pollTime" or 0,
        born_time: Option<i64> = "bornTime",
        order: Option<bool> = "order",
        attempt_id: Option<ByteString> = "attemptId",
        bname: Option<ByteString> = "bname",
    }

    NotificationResponse {
        has_msg: bool = "hasMsg",
        polling_full: bool = "pollingFull",
    }

    /// PEEK_MESSAGE (200052).
    PeekMessage {
        consumer_group: ByteString = "consumerGroup",
        topic: ByteString = "topic",
        queue_id: i32 = "queueId" or 0,
        max_msg_nums: i32 = "maxMsgNums",
        bname: Option<ByteString> = "bname",
    }

    /// POLLING_INFO (200055).
    PollingInfo {
        consumer_group: ByteString = "consumerGroup",
        topic: ByteString = "topic",
        queue_id: i32 = "queueId" or 0,
        bname: Option<ByteString> = "bname",
    }

    PollingInfoResponse {
        polling_num: u32 = "pollingNum",
    }
}

impl PopMessage {
    pub const INIT_AT_FIRST: i32 = 0;
    pub const INIT_AT_LAST: i32 = 1;
    pub const ANY_QUEUE: i32 = -1;

    /// A request for all tags and queues, from the first message on, without waiting. `invisible_time` is in
    /// milliseconds.
    #[must_use]
    pub fn new(consumer_group: ByteString, topic: ByteString, invisible_time: i64) -> Self {
        Self {
            consumer_group,
            topic,
            queue_id: Self::ANY_QUEUE,
            max_msg_nums: 32,
            invisible_time,
            poll_time: 0,
            born_time: None,
            init_mode: Self::INIT_AT_FIRST,
            exp_type: None,
            exp: None,
            order: None,
            attempt_id: None,
            bname: None,
        }
    }

    /// The requested queue. `None` if any queue is allowed.
    #[must_use]
    pub fn queue(queue_id: i32) -> Option<QueueId> {
        u32::try_from(queue_id).ok().map(QueueId)
    }
}
