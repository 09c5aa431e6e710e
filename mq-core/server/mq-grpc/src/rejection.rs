//! Why a call is rejected, with the protocol's code. A rejection travels in the response, and gRPC's status stays OK.

use bytes::Bytes;
use futures_util::stream;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Response};
use http_body::Frame;
use http_body_util::StreamBody;
use mq_broker::{BrokerError, ErrorKind};
use mq_grpc_api::v2::{self, Code};
use mq_protocol::command::Language;
use prost::Message as _;
use tonic::Status;
use tonic::body::Body;
use tonic::metadata::GRPC_CONTENT_TYPE;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Rejection {
    pub(crate) code: Code,
    /// Says what happened and what to change.
    pub(crate) message: String,
}

impl Rejection {
    pub(crate) fn new(code: Code, message: impl Into<String>) -> Self {
        Self { code, message: message.into() }
    }

    /// Fails unless the status of another broker's response is OK.
    pub(crate) fn check(status: Option<&v2::Status>) -> Result<(), Self> {
        match status {
            Some(status) if status.code() == Code::Ok => Ok(()),
            Some(status) => Err(Self::new(status.code(), status.message.as_str())),
            None => Err(Self::new(Code::InternalServerError, "another broker has responded without a status; retry")),
        }
    }

    /// Gives a client of Rust's official library, 5.0.0, the general code of the class in place of a newer one.
    pub(crate) fn for_language(self, language: Language) -> Self {
        let code = match self.code {
            _ if language != Language::RUST => self.code,
            Code::IllegalOffset | Code::IllegalLiteTopic | Code::MessageBodyEmpty => Code::BadRequest,
            Code::LiteTopicQuotaExceeded | Code::LiteSubscriptionQuotaExceeded => Code::TooManyRequests,
            known => known,
        };
        Self { code, ..self }
    }

    pub(crate) fn into_status(mut self) -> v2::Status {
        // Applications search the text for INVALID_RECEIPT_HANDLE. Another broker's rejection already has the prefix.
        let name = self.code.as_str_name();
        if self.code == Code::InvalidReceiptHandle && !self.message.starts_with(name) {
            self.message = format!("{name}: {}", self.message);
        }
        v2::Status { code: self.code.into(), message: self.message }
    }

    /// Every response of the protocol has its status in field 1, so one encoding serves all calls but Telemetry.
    pub(crate) fn into_response(self) -> Response<Body> {
        let payload = v2::HeartbeatResponse { status: Some(self.into_status()) }.encode_to_vec();
        let message = Bytes::from([&[0][..], &(payload.len() as u32).to_be_bytes(), &payload].concat());
        let trailers = HeaderMap::from_iter([(Status::GRPC_STATUS, HeaderValue::from_static("0"))]);
        let frames = [Frame::data(message), Frame::trailers(trailers)].map(Ok::<_, Status>);
        grpc_response(Body::new(StreamBody::new(stream::iter(frames))))
    }

    /// Returns gRPC's own status, which ends a stream.
    pub(crate) fn into_grpc_status(self) -> Status {
        let message = format!("{}: {}", self.code.as_str_name(), self.message);
        match self.code {
            Code::Unauthorized => Status::unauthenticated(message),
            Code::Forbidden => Status::permission_denied(message),
            Code::TooManyRequests => Status::resource_exhausted(message),
            code if code < Code::InternalError => Status::invalid_argument(message),
            _ => Status::internal(message),
        }
    }
}

pub(crate) fn grpc_response(body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
    response
}

pub(crate) fn ok_status() -> v2::Status {
    v2::Status { code: Code::Ok.into(), message: "OK".into() }
}

impl From<BrokerError> for Rejection {
    fn from(error: BrokerError) -> Self {
        Self::new(code_of(error.kind()), error.message())
    }
}

/// The official clients do not know PRECONDITION_FAILED and NOT_IMPLEMENTED, so no kind maps to these.
fn code_of(kind: ErrorKind) -> Code {
    match kind {
        ErrorKind::InvalidArgument | ErrorKind::StaleSubscription => Code::BadRequest,
        ErrorKind::InvalidMessage => Code::MessageCorrupted,
        ErrorKind::InvalidDeliveryTime => Code::IllegalDeliveryTime,
        ErrorKind::InvalidFilter | ErrorKind::FilterNotFound => Code::IllegalFilterExpression,
        ErrorKind::InvalidLiteTopic => Code::IllegalLiteTopic,
        ErrorKind::TooManyLiteTopics => Code::LiteTopicQuotaExceeded,
        ErrorKind::TooManyLiteSubscriptions => Code::LiteSubscriptionQuotaExceeded,
        ErrorKind::InvalidOffset | ErrorKind::StaleOffset => Code::IllegalOffset,
        ErrorKind::Unauthenticated => Code::Unauthorized,
        ErrorKind::PermissionDenied | ErrorKind::FailedPrecondition => Code::Forbidden,
        ErrorKind::NotFound | ErrorKind::SubscriptionNotFound | ErrorKind::ClientOffline => Code::NotFound,
        ErrorKind::TopicNotFound => Code::TopicNotFound,
        ErrorKind::GroupNotFound => Code::ConsumerGroupNotFound,
        ErrorKind::TransactionNotFound => Code::InvalidTransactionId,
        ErrorKind::MessageNotFound => Code::InvalidReceiptHandle,
        ErrorKind::PollTimeout => Code::MessageNotFound,
        ErrorKind::TooManyPolls | ErrorKind::Busy | ErrorKind::QuotaExceeded | ErrorKind::Moving => {
            Code::TooManyRequests
        }
        ErrorKind::ClientTimeout => Code::ProxyTimeout,
        ErrorKind::SyncTimeout => Code::MasterPersistenceTimeout,
        ErrorKind::InDoubt | ErrorKind::UnderReplicated => Code::SlavePersistenceTimeout,
        ErrorKind::Unsupported => Code::Unsupported,
        ErrorKind::Unavailable | ErrorKind::Internal => Code::InternalServerError,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_rust_client_gets_general_codes_for_newer_ones() {
        for (code, language, expected) in [
            (Code::IllegalLiteTopic, Language::RUST, Code::BadRequest),
            (Code::LiteTopicQuotaExceeded, Language::RUST, Code::TooManyRequests),
            (Code::TopicNotFound, Language::RUST, Code::TopicNotFound),
            (Code::IllegalLiteTopic, Language::from_name("JAVA"), Code::IllegalLiteTopic),
        ] {
            assert_eq!(Rejection::new(code, "text").for_language(language), Rejection::new(expected, "text"));
        }
    }
}
