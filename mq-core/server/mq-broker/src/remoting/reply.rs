//! Responses, and the only place that gives an error its response code.

use std::net::SocketAddr;
use std::sync::LazyLock;

use bytes::Bytes;
use mq_net::LogThrottle;
use mq_protocol::ByteString;
use mq_protocol::body::{to_json, to_json_with_object_keys};
use mq_protocol::codes::{request, response};
use mq_protocol::command::{Command, Language, release_name};
use mq_protocol::frame::{HeaderFormat, MAX_FRAME_BYTES};
use mq_protocol::header::Header;
use serde::Serialize;
use tracing::warn;

use super::request_table;
use crate::broker::REGION;
use crate::error::{BrokerError, ErrorKind};
use crate::peers::connection::PollResumeTarget;
use crate::service::{CompletionResult, Operation};

/// The rest of a response's frame is for its header.
pub(super) const MAX_BODY_BYTES: usize = MAX_FRAME_BYTES - (64 << 10);

/// What a handler returns: the response, or the steps that lead to it.
pub(crate) type HandlerResult = CompletionResult<Response>;
pub(crate) type ResponseResult = Result<Response, BrokerError>;

/// Clients try another broker after code 14, and take codes 10 and 12 for a stored message.
pub(super) fn response_code(kind: ErrorKind) -> i32 {
    match kind {
        ErrorKind::Internal | ErrorKind::TransactionNotFound => response::SYSTEM_ERROR,
        ErrorKind::Busy | ErrorKind::QuotaExceeded => response::SYSTEM_BUSY,
        ErrorKind::Unsupported => response::REQUEST_CODE_NOT_SUPPORTED,
        ErrorKind::SyncTimeout => response::FLUSH_DISK_TIMEOUT,
        ErrorKind::UnderReplicated => response::FLUSH_SLAVE_TIMEOUT,
        ErrorKind::InvalidMessage | ErrorKind::InvalidDeliveryTime | ErrorKind::InvalidLiteTopic => {
            response::MESSAGE_ILLEGAL
        }
        ErrorKind::Unavailable | ErrorKind::Moving | ErrorKind::InDoubt => response::SERVICE_NOT_AVAILABLE,
        ErrorKind::Unauthenticated | ErrorKind::PermissionDenied => response::NO_PERMISSION,
        ErrorKind::TopicNotFound => response::TOPIC_NOT_EXIST,
        ErrorKind::NotFound => response::QUERY_NOT_FOUND,
        ErrorKind::InvalidFilter => response::SUBSCRIPTION_PARSE_FAILED,
        ErrorKind::SubscriptionNotFound => response::SUBSCRIPTION_NOT_EXIST,
        ErrorKind::StaleSubscription => response::SUBSCRIPTION_NOT_LATEST,
        ErrorKind::GroupNotFound => response::SUBSCRIPTION_GROUP_NOT_EXIST,
        ErrorKind::FilterNotFound => response::FILTER_DATA_NOT_EXIST,
        ErrorKind::InvalidArgument | ErrorKind::InvalidOffset => response::INVALID_PARAMETER,
        ErrorKind::ClientOffline => response::CONSUMER_NOT_ONLINE,
        ErrorKind::ClientTimeout => response::CONSUME_MSG_TIMEOUT,
        ErrorKind::MessageNotFound => response::NO_MESSAGE,
        ErrorKind::TooManyPolls => response::POLLING_FULL,
        ErrorKind::PollTimeout => response::POLLING_TIMEOUT,
        ErrorKind::TooManyLiteTopics => response::LMQ_QUOTA_EXCEEDED,
        ErrorKind::TooManyLiteSubscriptions => response::LITE_SUBSCRIPTION_QUOTA_EXCEEDED,
        ErrorKind::FailedPrecondition | ErrorKind::StaleOffset => response::ILLEGAL_OPERATION,
    }
}

/// A response that does not name its request yet.
pub(crate) struct Response {
    pub(super) head: Command,
    /// If there are any, they are the body, and are sent without a copy.
    pub(super) slices: Vec<Bytes>,
    /// The length of all slices.
    pub(super) bytes: usize,
}

impl Response {
    pub(super) fn new(code: i32, remark: Option<ByteString>) -> Self {
        Self::from(Command { remark, ..Command::request(0).response(code) })
    }

    pub(super) fn success() -> Self {
        Self::new(response::SUCCESS, None)
    }

    pub(super) fn error(error: &BrokerError) -> Self {
        let mut response = Self::new(response_code(error.kind()), Some(error.message().into()));
        if let Some(cause) = error.cause {
            cause.encode(&mut response.head.ext);
        }
        response
    }

    pub(super) fn with_header(mut self, header: &impl Header) -> Self {
        header.encode(&mut self.head.ext);
        self
    }

    pub(super) fn with_slices(self, slices: Vec<Bytes>, bytes: usize) -> Self {
        Self { slices, bytes, ..self }
    }

    /// Copies the slices into the body.
    pub(super) fn into_command(self) -> Command {
        if self.slices.is_empty() { self.head } else { self.head.with_body(self.slices.concat()) }
    }
}

impl From<Command> for Response {
    fn from(head: Command) -> Self {
        Self { head, slices: Vec::new(), bytes: 0 }
    }
}

pub(super) fn empty((): ()) -> ResponseResult {
    Ok(Response::success())
}

pub(super) fn fields(header: impl Header) -> ResponseResult {
    Ok(Response::success().with_header(&header))
}

/// Returns success with a body, if it fits into a frame.
pub(super) fn body(bytes: Bytes) -> ResponseResult {
    if bytes.len() > MAX_BODY_BYTES {
        return Err(BrokerError::response_too_large(bytes.len(), MAX_BODY_BYTES));
    }
    Ok(Response::success().head.with_body(bytes).into())
}

pub(super) fn json(value: impl Serialize) -> ResponseResult {
    body(to_json(&value))
}

pub(super) fn json_with_object_keys(value: impl Serialize) -> ResponseResult {
    body(to_json_with_object_keys(&value))
}

/// How an error is reported, so that the client takes it for one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ErrorFormat {
    Code,
    /// Go's client 2.1.2 takes every response to a send-back for success, and drops its message. It keeps it after a
    /// timeout. So an error gets the inverted `opaque`, which the client ignores and a forwarding slave recognizes.
    InvertedOpaque,
    /// Java 4.x takes every error code of an offset query for "no offset", and skips or repeats messages. So a
    /// temporary error becomes a success without the offset. The client fails on that, and asks again later.
    EmptySuccess,
}

impl ErrorFormat {
    fn of(request: &Command) -> Self {
        match (request.code, request.language) {
            (request::CONSUMER_SEND_MSG_BACK, Language::GO) => Self::InvertedOpaque,
            (request::QUERY_CONSUMER_OFFSET, Language::JAVA) if release_name(request.version).starts_with("4.") => {
                Self::EmptySuccess
            }
            _ => Self::Code,
        }
    }
}

/// What is kept of a request until its response is sent. It holds no part of the receive buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RequestHead {
    pub(super) code: i32,
    pub(super) opaque: i32,
    pub(super) oneway: bool,
    format: HeaderFormat,
    pub(super) error_format: ErrorFormat,
}

impl RequestHead {
    pub(super) fn new(request: &Command) -> Self {
        Self {
            code: request.code,
            opaque: request.opaque,
            oneway: request.is_oneway(),
            format: request.format,
            error_format: ErrorFormat::of(request),
        }
    }

    /// Returns what a held poll keeps of its request. A one-way request gets no response, so it must not wait.
    pub(super) fn waiter(self) -> PollResumeTarget {
        let is_binary = self.format == HeaderFormat::Binary;
        let id = (u64::from(is_binary) << 32) | u64::from(self.opaque.cast_unsigned());
        if self.oneway { PollResumeTarget::Nobody } else { PollResumeTarget::Session(id) }
    }

    /// Reverses [`RequestHead::waiter`].
    pub(super) fn from_waiter(code: i32, waiter: PollResumeTarget) -> Option<Self> {
        let PollResumeTarget::Session(id) = waiter else { return None };
        let format = if id >> 32 == 0 { HeaderFormat::Json } else { HeaderFormat::Binary };
        Some(Self { code, opaque: (id as u32).cast_signed(), oneway: false, format, error_format: ErrorFormat::Code })
    }

    /// Makes a command the response to this request.
    pub(super) fn address(self, response: Command) -> Command {
        let mut response = Command { opaque: self.opaque, format: self.format, ..response };
        let is_temporary =
            matches!(response.code, response::SYSTEM_ERROR | response::SYSTEM_BUSY | response::SERVICE_NOT_AVAILABLE);
        match self.error_format {
            ErrorFormat::InvertedOpaque if response.code != response::SUCCESS => response.opaque = !self.opaque,
            ErrorFormat::EmptySuccess if is_temporary => response.code = response::SUCCESS,
            _ => {}
        }
        response
    }

    pub(super) fn success(self) -> Command {
        self.address(Response::success().head)
    }

    pub(super) fn error(self, error: &BrokerError) -> Command {
        static THROTTLE: LazyLock<LogThrottle> = LazyLock::new(LogThrottle::default);
        if self.error_format == ErrorFormat::InvertedOpaque
            && let Some(suppressed) = THROTTLE.count()
        {
            warn!(suppressed, "a Go consumer's send-back is rejected, so it retries the message itself: {error}");
        }
        let mut response = self.address(Response::error(error).head);
        // Java reads the fields of a send's response without checking that they exist.
        if matches!(request_table::operation(self.code), Some(Operation::Send | Operation::Reply)) {
            add_region(&mut response);
        }
        response
    }

    /// Logs the error of a one-way request, because its sender gets no response.
    pub(super) fn log_if_oneway(self, client: SocketAddr, error: &BrokerError) {
        static THROTTLE: LazyLock<LogThrottle> = LazyLock::new(LogThrottle::default);
        if self.oneway
            && let Some(suppressed) = THROTTLE.count()
        {
            warn!(
                %client,
                request = self.code,
                code = response_code(error.kind()),
                suppressed,
                "a one-way request is rejected, and its sender gets no response: {error}"
            );
        }
    }
}

pub(super) fn add_region(response: &mut Command) {
    response.ext.push(ByteString::from_static("MSG_REGION"), ByteString::from_static(REGION));
    response.ext.push(ByteString::from_static("TRACE_ON"), ByteString::from_static("true"));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn held_poll_keeps_number_and_format_of_its_request() {
        for (opaque, format) in [(0, HeaderFormat::Binary), (-1, HeaderFormat::Json), (i32::MIN, HeaderFormat::Binary)]
        {
            let head = RequestHead { code: 11, opaque, oneway: false, format, error_format: ErrorFormat::Code };
            assert_eq!(RequestHead::from_waiter(11, head.waiter()), Some(head));
            assert_eq!(RequestHead { oneway: true, ..head }.waiter(), PollResumeTarget::Nobody);
        }
    }
}
