//! Remembers whether a broker rejects a consumer's reads, for its readiness.

use std::sync::atomic::{AtomicBool, Ordering};

use mq_protocol::codes::response;

use crate::error::ClientError;

/// Besides a denial, these rejections last until somebody changes a group, a topic, a user or the consumer.
const LASTING_CODES: [i32; 5] = [
    response::SUBSCRIPTION_GROUP_NOT_EXIST,
    response::TOPIC_NOT_EXIST,
    response::SUBSCRIPTION_PARSE_FAILED,
    response::INVALID_PARAMETER,
    response::ILLEGAL_OPERATION,
];

/// It is rejected from a read that the broker has rejected until one that it accepts. Outages and overload change nothing.
#[derive(Default)]
pub(super) struct ReadStatus {
    is_rejected: AtomicBool,
}

impl ReadStatus {
    pub(super) fn record<T>(&self, read: &Result<T, ClientError>) {
        match read {
            Ok(_) => self.is_rejected.store(false, Ordering::Relaxed),
            Err(error) if is_lasting(error) => self.is_rejected.store(true, Ordering::Relaxed),
            Err(_) => {}
        }
    }

    pub(super) fn is_rejected(&self) -> bool {
        self.is_rejected.load(Ordering::Relaxed)
    }
}

fn is_lasting(error: &ClientError) -> bool {
    error.is_denied()
        || matches!(error, ClientError::Call(call) if call.code().is_some_and(|code| LASTING_CODES.contains(&code)))
}
