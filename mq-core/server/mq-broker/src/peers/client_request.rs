//! The requests that the broker sends to its clients, and their responses. The front end of a connection encodes them.

use bytes::Bytes;
use mq_protocol::ByteString;
use mq_protocol::body::ResetOffsetBody;
use mq_protocol::command::Language;
use mq_protocol::ext::ExtFields;
use mq_protocol::header::{ConsumerStatus, PushReplyMessage, ResetOffset};
use txn_coordinator::CheckRequest;

/// About the size of one queue's offset in an encoded reset.
const OFFSET_ENTRY_BYTES: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BrokerToClientRequest {
    /// Asks a producer for the verdict on a half message. It responds by ending the transaction.
    CheckTransaction(CheckRequest),
    /// Tells a consumer that the members of its group have changed.
    Rebalance { group: ByteString },
    /// Tells a consumer to continue at these offsets. Clients of some languages read them in another form.
    ResetOffsets { header: ResetOffset, offsets: ResetOffsetBody, language: Language },
    /// Delivers the reply to a request that the client sent as a message.
    Reply { header: Box<PushReplyMessage>, body: Bytes },
    /// Tells a consumer that another one has its exclusive lite topic.
    UnsubscribeLite { lite_topic: ByteString, group: ByteString, client_id: ByteString },
    /// Asks a consumer for its positions.
    Positions(ConsumerStatus),
    /// Asks a consumer to describe itself. The fields are those of the operator's request.
    RunningInfo { fields: ExtFields },
    /// Has a consumer process one record outside of its queues. The fields are those of the operator's request.
    ConsumeDirectly { fields: ExtFields, broker_name: ByteString, record: Bytes },
    /// Asks a relay about its databases. The body is an encoded `RelayRequest`.
    QueryRelay { body: Bytes },
    /// Has a relay retry or discard a rejected row. The body is an encoded `OutboxRowChange`.
    ChangeOutboxRow { body: Bytes },
}

impl BrokerToClientRequest {
    /// Returns the size of the part that counts toward a connection's unsent bytes.
    pub(super) fn payload_bytes(&self) -> usize {
        match self {
            Self::CheckTransaction(CheckRequest { body, .. })
            | Self::Reply { body, .. }
            | Self::QueryRelay { body }
            | Self::ChangeOutboxRow { body }
            | Self::ConsumeDirectly { record: body, .. } => body.len(),
            Self::ResetOffsets { offsets, .. } => offsets.offset_table.len() * OFFSET_ENTRY_BYTES,
            Self::Rebalance { .. } | Self::UnsubscribeLite { .. } | Self::Positions(_) | Self::RunningInfo { .. } => 0,
        }
    }
}

/// A request on its way to a client.
#[derive(Debug)]
pub struct QueuedPushRequest {
    /// Names the request in [`Connection::respond`](super::connection::Connection::respond).
    pub id: i32,
    pub expects_response: bool,
    pub request: BrokerToClientRequest,
}

/// A client's response. Operators get it unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientResponse {
    /// The client's own code of its failure. `None`: it has succeeded.
    pub error_code: Option<i32>,
    /// The client does not know the request.
    pub is_unsupported: bool,
    pub remark: Option<ByteString>,
    pub fields: ExtFields,
    pub body: Bytes,
}
