//! The recall of a delayed message: request 370 and its response.

use bytestring::ByteString;

use super::headers;

headers! {
    /// RECALL_MESSAGE (370).
    RecallMessage {
        producer_group: Option<ByteString> = "producerGroup",
        topic: ByteString = "topic",
        /// See [`crate::recall::RecallHandle`].
        recall_handle: ByteString = "recallHandle",
        bname: Option<ByteString> = "bname",
    }

    /// The response to 370.
    RecallMessageResponse {
        /// The unique key of the recalled message.
        msg_id: ByteString = "msgId",
        region: Option<ByteString> = "MSG_REGION",
    }
}
