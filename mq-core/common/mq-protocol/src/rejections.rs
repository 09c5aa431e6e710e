//! Explains each response code, and what to do about it.

use crate::codes::response;
use crate::ext::ExtFields;

/// Begins the remark of a rejected request that may still take effect. Its code is one after which clients try again.
pub const IN_DOUBT: &str = "[IN_DOUBT]";
/// Begins the remark of a name server that knows the controller's leader. A space and the leader's address follow.
pub const NOT_LEADER_REMARK: &str = "this name server does not lead the controller; ask";

/// The extension field of a response that names its [`RejectionCause`]. Apache's clients ignore it.
const CAUSE_FIELD: &str = "checkbackCause";

/// Why a server rejected a request, where the response code does not tell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RejectionCause {
    /// The request has no credentials, and the server requires them.
    Unsigned,
}

impl RejectionCause {
    /// Adds this cause to the fields of a response.
    pub fn encode(self, fields: &mut ExtFields) {
        let name = match self {
            Self::Unsigned => "unsigned",
        };
        fields.push(CAUSE_FIELD, name);
    }

    /// Returns `None` if the response names no cause, or an unknown one.
    #[must_use]
    pub fn decode(fields: &ExtFields) -> Option<Self> {
        let name: &str = fields.get(CAUSE_FIELD)?;
        match name {
            "unsigned" => Some(Self::Unsigned),
            _ => None,
        }
    }
}

/// A sentence without its full stop. The server's own remark follows it.
#[must_use]
pub fn meaning(code: i32) -> &'static str {
    match code {
        response::SUCCESS => "it was done",
        response::SYSTEM_ERROR => "the server failed; its log may say why",
        response::SYSTEM_BUSY => "the server is too busy; retry later, or send slower",
        response::REQUEST_CODE_NOT_SUPPORTED => {
            "the server does not know this request: it has another version, or is another kind of server"
        }
        response::TRANSACTION_FAILED => "the transaction failed; look at it with `mq admin txn list`",
        response::FLUSH_DISK_TIMEOUT => "the message is stored, but was not on disk in time: the disk is slow or full",
        response::SLAVE_NOT_AVAILABLE => "the message is stored, but the broker has no replica for a copy",
        response::FLUSH_SLAVE_TIMEOUT => "the message is stored, but no replica had a copy in time",
        response::MESSAGE_ILLEGAL => "the broker rejects the message; correct it before the next attempt",
        response::SERVICE_NOT_AVAILABLE => "the server cannot do this now",
        response::VERSION_NOT_SUPPORTED => "the server rejects clients of this version",
        response::NO_PERMISSION => "permission denied",
        response::TOPIC_NOT_EXIST => "the topic does not exist there; check its name, or create it",
        response::TOPIC_EXIST_ALREADY => "the topic already exists",
        response::PULL_NOT_FOUND => "there is no new message",
        response::PULL_RETRY_IMMEDIATELY => {
            "there are new messages, but the filter accepts none of them; pull again from the next offset"
        }
        response::PULL_OFFSET_MOVED => "the queue does not have this offset; continue from the one in the response",
        response::QUERY_NOT_FOUND => "there is nothing of that kind",
        response::SUBSCRIPTION_PARSE_FAILED => {
            "the broker cannot read the subscription's filter; correct the expression"
        }
        response::SUBSCRIPTION_NOT_EXIST => {
            "the broker does not know the group's subscription yet; the next heartbeat brings it"
        }
        response::SUBSCRIPTION_NOT_LATEST => {
            "the broker knows an older subscription of the group; the next heartbeat brings the new one"
        }
        response::SUBSCRIPTION_GROUP_NOT_EXIST => {
            "the consumer group does not exist there; check its name, or create it"
        }
        response::FILTER_DATA_NOT_EXIST => "the broker has no usable filter for the group; check its expression",
        response::FILTER_DATA_NOT_LATEST => {
            "the broker has an older filter of the group; the next heartbeat brings the new one"
        }
        response::INVALID_PARAMETER => "the server rejects the value of a parameter",
        response::NO_BUYER_ID | response::NOT_IN_CURRENT_UNIT => "the message belongs to another unit of the cluster",
        response::CONSUMER_NOT_ONLINE => "no consumer of the group is connected; start one",
        response::CONSUME_MSG_TIMEOUT => "the consumer did not respond in time: its handler is slow or stuck",
        response::NO_MESSAGE => "there is no such message",
        response::POLLING_FULL => "too many consumers are waiting at this broker; it accepts no more now",
        response::POLLING_TIMEOUT => "no message came while the broker waited",
        response::BROKER_NOT_EXIST => "there is no such broker; check its name",
        response::BROKER_DISPATCH_NOT_COMPLETE => {
            "the broker is still building its queues after its start; try again in a moment"
        }
        response::BROADCAST_CONSUMPTION => {
            "the group broadcasts: each of its consumers keeps its own position, and the broker has none"
        }
        response::FLOW_CONTROL => "the server limits the rate of these requests; send them slower",
        response::ILLEGAL_OPERATION => "the present state does not allow it",
        response::GO_AWAY => "the server is stopping; connect to another one",
        response::CONTROLLER_FENCED_MASTER_EPOCH => "the replica group has a newer master",
        response::CONTROLLER_FENCED_SYNC_STATE_SET_EPOCH => "the replica group has a newer in-sync set",
        response::CONTROLLER_INVALID_MASTER => "the sender is not the master of its replica group",
        response::CONTROLLER_INVALID_REPLICAS => "the controller does not know one of these replicas",
        response::CONTROLLER_MASTER_NOT_AVAILABLE => "no replica of the in-sync set can be the master now",
        response::CONTROLLER_INVALID_REQUEST => "the controller rejects the request",
        response::CONTROLLER_BROKER_NOT_ALIVE => "the controller gets no heartbeat from that replica; start it",
        response::CONTROLLER_NOT_LEADER => {
            "this name server does not lead the controller; ask another one, and check that most of them run"
        }
        response::CONTROLLER_BROKER_METADATA_NOT_EXIST => "the controller has no such replica group; check its name",
        response::CONTROLLER_INVALID_CLEAN_BROKER_METADATA => "the controller cannot forget that replica",
        response::CONTROLLER_BROKER_NEED_TO_BE_REGISTERED => "the replica has to register at the controller first",
        response::CONTROLLER_MASTER_STILL_EXIST => "the replica group keeps the master that it has",
        response::CONTROLLER_ELECT_MASTER_FAILED => "that replica has not become the master",
        response::CONTROLLER_ALTER_SYNC_STATE_SET_FAILED => "the controller has not changed the in-sync set",
        response::CONTROLLER_BROKER_ID_INVALID => "another replica of the group has this id",
        response::LMQ_QUOTA_EXCEEDED => "the broker has as many lite topics as it allows; let them expire earlier",
        response::LITE_SUBSCRIPTION_QUOTA_EXCEEDED => "too many lite topics are subscribed; unsubscribe from some",
        response::USER_NOT_EXIST => "there is no such user",
        response::POLICY_NOT_EXIST => "there is no such access policy",
        _ => "the response code is unknown",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_response_code_has_a_meaning_of_its_own() {
        let unknown = meaning(-1);
        for (code, name) in response::ALL {
            assert_ne!(meaning(*code), unknown, "{name} ({code})");
        }
    }
}
