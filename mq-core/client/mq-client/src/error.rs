//! Errors between this process and a broker or name server. Each says what was asked, of which server, and whether the
//! server may have done it.

use std::time::Duration;

use mq_net::round_timeout;
use mq_process::TaskPanicError;
use mq_protocol::ByteString;
use mq_protocol::codes::{request, response};
use mq_protocol::rejections::{self, RejectionCause};

use crate::security::SecurityError;

/// A request that got no response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RequestError {
    /// No connection could be opened, or the client is closed. The request was not sent.
    #[error("cannot connect to {address}: {reason}; check that the server runs and that this address can be reached")]
    Connect {
        /// The server's address.
        address: ByteString,
        /// Why the connection failed.
        reason: String,
    },
    /// The TLS handshake failed, the server requires TLS, or credentials would have been sent unencrypted. The server did
    /// not serve the request, and a retry does not help.
    #[error("no secure connection to {address}: {reason}")]
    Security {
        /// The server's address.
        address: ByteString,
        /// What is wrong, and what to do.
        reason: String,
    },
    /// The connection had too many requests in flight until the timeout. The request was not sent.
    #[error("{address} could not take {} within {:?}, because too many requests are in flight; send slower", request_name(*.code), round_timeout(*.timeout))]
    TooManyInFlight {
        /// The server's address.
        address: ByteString,
        /// The request code.
        code: i32,
        /// How long the request waited.
        timeout: Duration,
    },
    /// No response came in time. The server may have received the request.
    #[error("{address} did not respond to {} within {:?}", request_name(*.code), round_timeout(*.timeout))]
    Timeout {
        /// The server's address.
        address: ByteString,
        /// The request code.
        code: i32,
        /// The timeout.
        timeout: Duration,
    },
    /// The connection ended before the response. The server may have received the request.
    #[error("the connection to {address} ended before the response to {}", request_name(*.code))]
    ConnectionLost {
        /// The server's address.
        address: ByteString,
        /// The request code.
        code: i32,
    },
    /// The request exceeds the size of a frame. It was not sent.
    #[error("the request takes {bytes} bytes, the limit is {limit}; send less at once")]
    TooLarge {
        /// The size of the request.
        bytes: usize,
        /// The largest size of a frame, in bytes.
        limit: usize,
    },
    /// The client has [failed](crate::Client::supervisor). The request was not sent, and a retry does not help.
    #[error(transparent)]
    TaskPanicked(#[from] TaskPanicError),
}

impl RequestError {
    /// Says whether the server may have received the request nevertheless.
    #[must_use]
    pub fn may_have_arrived(&self) -> bool {
        matches!(self, Self::Timeout { .. } | Self::ConnectionLost { .. })
    }
}

/// A request that a server rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}: {address} rejected {} with {} ({code}){}", rejections::meaning(*.code), request_name(*.request), response::name(*.code).unwrap_or("an unknown code"), after_colon(.remark))]
pub struct Rejection {
    /// The server's address.
    pub address: ByteString,
    /// The request's code.
    pub request: i32,
    /// The response's code, of [`mq_protocol::codes::response`].
    pub code: i32,
    /// The server's explanation. It may be empty.
    pub remark: ByteString,
    /// The cause, if the code does not tell it. Only Checkback's servers send one.
    pub cause: Option<RejectionCause>,
}

/// A request that failed, or that a server rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CallError {
    /// No response came.
    #[error(transparent)]
    Request(#[from] RequestError),
    /// The server responded with an error code.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// The response cannot be decoded. The server may have done what was asked.
    #[error("{address} responded to {} with unreadable data: {reason}", request_name(*.request))]
    Unreadable {
        /// The server's address.
        address: ByteString,
        /// The request code.
        request: i32,
        /// What is wrong with the response.
        reason: String,
    },
}

impl CallError {
    /// Makes the error for a response from `address` that cannot be decoded. `request` is the code of its request.
    #[must_use]
    pub fn unreadable(address: &ByteString, request: i32, reason: impl ToString) -> Self {
        Self::Unreadable { address: address.clone(), request, reason: reason.to_string() }
    }

    /// Says whether the server may have done what was asked. This is open after an internal error of the server (code
    /// 1), and if a consumer did not respond to its broker in time.
    #[must_use]
    pub fn may_have_happened(&self) -> bool {
        match self {
            Self::Request(error) => error.may_have_arrived(),
            Self::Rejected(rejection) if rejection.remark.starts_with(rejections::IN_DOUBT) => true,
            Self::Rejected(rejection) => {
                matches!(rejection.code, response::SYSTEM_ERROR | response::CONSUME_MSG_TIMEOUT)
            }
            Self::Unreadable { .. } => true,
        }
    }

    /// Says whether credentials, permissions or TLS are the cause, so that only another configuration helps.
    #[must_use]
    pub fn is_denied(&self) -> bool {
        matches!(self, Self::Request(RequestError::Security { .. })) || self.code() == Some(response::NO_PERMISSION)
    }

    /// Says whether a server requires credentials, and the request had none.
    #[must_use]
    pub fn is_unsigned(&self) -> bool {
        matches!(self, Self::Rejected(Rejection { cause: Some(RejectionCause::Unsigned), .. }))
    }

    /// Says whether a change of master causes such an error, so that the next master may serve the request.
    pub(crate) fn may_be_failover(&self) -> bool {
        matches!(self, Self::Request(RequestError::Connect { .. } | RequestError::ConnectionLost { .. }))
            || self.code() == Some(response::SERVICE_NOT_AVAILABLE)
    }

    /// Returns the response code, if there was a response.
    #[must_use]
    pub fn code(&self) -> Option<i32> {
        match self {
            Self::Rejected(rejection) => Some(rejection.code),
            _ => None,
        }
    }
}

/// No broker is known for a topic.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RouteError {
    /// The name servers do not know the topic.
    #[error(
        "topic {topic} is not known to the name servers ({name_servers}): create it, or send to it where brokers create topics"
    )]
    NoTopic {
        /// The topic.
        topic: ByteString,
        /// The addresses of the name servers, separated by `;`.
        name_servers: String,
    },
    /// The name servers reject the client's credentials or its use of the topic, or TLS failed.
    #[error("cannot use topic {topic}: {cause}")]
    Denied {
        /// The topic.
        topic: ByteString,
        /// The error of the request for the route.
        cause: Box<CallError>,
    },
    /// No name server returned a readable route.
    #[error("no name server of {name_servers} responded for topic {topic}: {last}")]
    NoNameServer {
        /// The topic.
        topic: ByteString,
        /// The addresses of the name servers, separated by `;`.
        name_servers: String,
        /// The error of the last attempt.
        last: Box<CallError>,
    },
    /// The name servers list no broker.
    #[error("no broker is registered at the name servers ({name_servers})")]
    EmptyCluster {
        /// The addresses of the name servers, separated by `;`.
        name_servers: String,
    },
    /// The topic exists, but none of its brokers has a master with the permission to write.
    #[error("no broker of topic {topic} can be written to now; check `brokerPermission` and `mq admin topic route`")]
    NoQueue {
        /// The topic.
        topic: ByteString,
    },
    /// The broker that has the queue of an order key is unavailable, or not writable.
    #[error(
        "the order key's queue is on broker {broker}, which takes no messages of topic {topic} now: bring it back, or give \
         its keys to another one with `mq admin broker remove --accept-loss`"
    )]
    NoHome {
        /// The topic.
        topic: ByteString,
        /// The broker name.
        broker: ByteString,
    },
    /// The route lacks the broker, or its master, that a queue or a receipt names.
    #[error("broker {broker} is not in the route of {topic}")]
    NoBroker {
        /// The topic.
        topic: ByteString,
        /// The broker name.
        broker: ByteString,
    },
}

/// The error of every operation except a send.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ClientError {
    /// An argument or option is invalid, or the operation does not fit the state of the cluster. The text says why.
    #[error("{0}")]
    Invalid(String),
    /// The security options cannot be read from the environment, or do not allow the request.
    #[error(transparent)]
    Security(#[from] SecurityError),
    /// No broker was found for the request.
    #[error(transparent)]
    Route(#[from] RouteError),
    /// A server did not respond, or rejected the request.
    #[error(transparent)]
    Call(#[from] CallError),
    /// Some brokers did what all were asked to do, and others did not. `reason` is the error of the first that did not.
    #[error("{} failed: {reason} (done at {})", failed.join(", "), done.join(", "))]
    PartialFailure {
        /// The names of the brokers that did not do it.
        failed: Vec<String>,
        /// The names of the brokers that did it.
        done: Vec<String>,
        /// The error of the first broker in `failed`.
        reason: Box<ClientError>,
    },
    /// The offset file of a broadcast consumer cannot be read or written.
    #[error("offsets cannot be saved in {path}: {reason}")]
    LocalOffsets {
        /// The file.
        path: String,
        /// The error of the file system, or what is wrong with the contents.
        reason: String,
    },
}

impl From<RequestError> for ClientError {
    fn from(error: RequestError) -> Self {
        Self::Call(error.into())
    }
}

impl From<TaskPanicError> for ClientError {
    fn from(error: TaskPanicError) -> Self {
        RequestError::TaskPanicked(error).into()
    }
}

impl ClientError {
    /// Says whether the server may have done what was asked.
    #[must_use]
    pub fn may_have_happened(&self) -> bool {
        matches!(self, Self::Call(error) if error.may_have_happened()) || matches!(self, Self::PartialFailure { .. })
    }

    /// Says whether credentials, permissions or TLS are the cause, so that only another configuration helps.
    #[must_use]
    pub fn is_denied(&self) -> bool {
        match self {
            Self::Security(_) | Self::Route(RouteError::Denied { .. }) => true,
            Self::Call(error) => error.is_denied(),
            _ => false,
        }
    }

    /// Says whether a server requires credentials, and the request had none.
    #[must_use]
    pub fn is_unsigned(&self) -> bool {
        match self {
            Self::Route(RouteError::Denied { cause, .. }) => cause.is_unsigned(),
            Self::Call(error) => error.is_unsigned(),
            Self::PartialFailure { reason, .. } => reason.is_unsigned(),
            _ => false,
        }
    }
}

/// A message that was not acknowledged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}: {reason}", self.summary())]
pub struct SendError {
    /// The topic of the message.
    pub topic: ByteString,
    /// The message's UNIQ_KEY. It is empty if the message never got one.
    pub message_id: ByteString,
    /// The number of attempts. It is 0 if the client rejected the message before the first one.
    pub attempts: u32,
    /// Why the last attempt failed.
    pub reason: Box<SendFailure>,
    may_be_stored: bool,
}

/// Why one attempt of a send failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SendFailure {
    /// The client rejected the message and sent nothing. The text says which rule or limit it breaks.
    #[error("{0}")]
    Invalid(String),
    /// No broker was found that takes messages of the topic.
    #[error(transparent)]
    Route(#[from] RouteError),
    /// The broker did not respond, or rejected the message.
    #[error(transparent)]
    Call(#[from] CallError),
    /// For half messages: the broker does not offer what the message needs. Apache's brokers would store it and ignore
    /// the property.
    #[error("property {property} needs a broker that offers {capability}, and {address} does not offer it")]
    Unsupported {
        /// The property of the message.
        property: &'static str,
        /// The capability that the property needs.
        capability: &'static str,
        /// The address of the broker that lacks it.
        address: ByteString,
    },
    /// For half messages: the message is stored but not durable yet, so no transaction may rely on it.
    #[error("the broker stored the message, but it is not durable yet: {0}")]
    NotDurable(crate::SendStatus),
}

impl SendError {
    /// Makes the error of a send. [`SendError::may_be_stored`] follows from `reason`.
    #[must_use]
    pub fn new(topic: ByteString, message_id: ByteString, attempts: u32, reason: SendFailure) -> Self {
        let may_be_stored = match &reason {
            SendFailure::Invalid(_) | SendFailure::Route(_) | SendFailure::Unsupported { .. } => false,
            SendFailure::Call(error) => error.may_have_happened(),
            SendFailure::NotDurable(_) => true,
        };
        Self { topic, message_id, attempts, reason: Box::new(reason), may_be_stored }
    }

    /// Notes that an earlier attempt may have been stored, whatever the last one returned.
    pub(crate) fn or_stored_before(mut self, earlier: bool) -> Self {
        self.may_be_stored |= earlier;
        self
    }

    /// False: certainly no broker has the message. True: nobody knows, for example because the response did not come in
    /// time.
    #[must_use]
    pub fn may_be_stored(&self) -> bool {
        self.may_be_stored
    }

    /// Says whether credentials, permissions or TLS are the cause, so that only another configuration helps.
    #[must_use]
    pub fn is_denied(&self) -> bool {
        match &*self.reason {
            SendFailure::Route(RouteError::Denied { .. }) => true,
            SendFailure::Call(error) => error.is_denied(),
            _ => false,
        }
    }

    /// Says whether a server requires credentials, and the request had none.
    #[must_use]
    pub fn is_unsigned(&self) -> bool {
        match &*self.reason {
            SendFailure::Route(RouteError::Denied { cause, .. }) => cause.is_unsigned(),
            SendFailure::Call(error) => error.is_unsigned(),
            _ => false,
        }
    }

    fn summary(&self) -> String {
        let Self { message_id, topic, attempts, .. } = self;
        if matches!(*self.reason, SendFailure::Invalid(_)) && *attempts == 0 {
            return format!("the message to {topic} is invalid, so it is not stored");
        }
        let status = if self.may_be_stored { "it may be stored" } else { "it is not stored" };
        format!("message {message_id} to {topic} was not acknowledged after {attempts} attempts ({status})")
    }
}

fn request_name(code: i32) -> String {
    request::name(code).map_or_else(|| format!("request {code}"), str::to_owned)
}

fn after_colon(remark: &str) -> String {
    if remark.is_empty() { String::new() } else { format!(": {remark}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn send_may_be_stored_only_when_the_outcome_is_unknown() {
        let address = ByteString::from_static("127.0.0.1:10911");
        let rejected = |code| {
            CallError::Rejected(Rejection {
                address: address.clone(),
                request: 310,
                code,
                remark: ByteString::new(),
                cause: None,
            })
        };
        let timeout = Duration::from_secs(3);
        for (error, may) in [
            (RequestError::Connect { address: address.clone(), reason: "refused".into() }.into(), false),
            (RequestError::TooManyInFlight { address: address.clone(), code: 310, timeout }.into(), false),
            (RequestError::Timeout { address: address.clone(), code: 310, timeout }.into(), true),
            (RequestError::ConnectionLost { address: address.clone(), code: 310 }.into(), true),
            (rejected(response::SYSTEM_ERROR), true),
            (rejected(response::CONSUME_MSG_TIMEOUT), true),
            (rejected(response::SYSTEM_BUSY), false),
            (rejected(response::SERVICE_NOT_AVAILABLE), false),
            (
                CallError::Rejected(Rejection {
                    address: address.clone(),
                    request: 310,
                    code: 14,
                    remark: rejections::IN_DOUBT.into(),
                    cause: None,
                }),
                true,
            ),
            (rejected(response::TOPIC_NOT_EXIST), false),
        ] {
            let error = SendError::new("T".into(), "ID".into(), 1, SendFailure::Call(error));
            assert_eq!(error.may_be_stored(), may, "{error}");
            assert!(error.or_stored_before(true).may_be_stored());
        }
    }
}
