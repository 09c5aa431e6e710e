//! The responses of one connection that wait for the same offset of the log. They wait in encoded form, because nearly
//! all of them leave unchanged.

use bytes::{Bytes, BytesMut};
use mq_net::Encode;
use mq_protocol::command::Command;
use mq_protocol::ext::ExtFields;
use mq_protocol::frame;
use mq_protocol::header::SendMessageResponse;
use smallvec::SmallVec;

use super::metrics::RpcMetricKey;
use super::reply::{add_region, response_code};
use super::request_table;
use crate::error::BrokerError;
use crate::service::Operation;

#[derive(Default)]
pub(super) struct UnsyncedResponses {
    pub(super) encoded: BytesMut,
    /// One-way requests count as well, so that a slow disk also slows peers that never wait for a response.
    pub(super) requests: usize,
    /// How many calls of each kind wait.
    pub(super) calls: SmallVec<[(RpcMetricKey, u64); 2]>,
}

impl UnsyncedResponses {
    /// Adds a request, and returns the size of its response. The response to a pop includes its messages.
    pub(super) fn push(&mut self, call: Option<RpcMetricKey>, response: Option<&dyn Encode>) -> usize {
        self.requests += 1;
        if let Some(call) = call {
            match self.calls.iter_mut().find(|(known, _)| *known == call) {
                Some((_, times)) => *times += 1,
                None => self.calls.push((call, 1)),
            }
        }
        let before = self.encoded.len();
        if let Some(response) = response {
            response.encode(&mut self.encoded);
        }
        self.encoded.len() - before
    }

    /// Replaces all responses by an error.
    pub(super) fn reject(&mut self, error: &BrokerError) {
        self.rewrite(|response| {
            let mut rejected = Command { body: Bytes::new(), ext: ExtFields::default(), ..recoded(response, error) };
            add_region(&mut rejected);
            rejected
        });
        self.calls.iter_mut().for_each(|(call, _)| call.response = response_code(error.kind()));
    }

    /// Gives the receipts of sends and replies another code. They keep their fields.
    pub(super) fn recode_receipts(&mut self, with: &BrokerError) {
        self.rewrite(
            |response| {
                if response.header::<SendMessageResponse>().is_ok() { recoded(response, with) } else { response }
            },
        );
        for (call, _) in &mut self.calls {
            if matches!(request_table::operation(call.request), Some(Operation::Send | Operation::Reply)) {
                call.response = response_code(with.kind());
            }
        }
    }

    fn rewrite(&mut self, change: impl Fn(Command) -> Command) {
        let mut frames = std::mem::take(&mut self.encoded);
        while let Some(frame) = frame::split(&mut frames, usize::MAX).expect("this session encoded them") {
            change(Command::decode(frame).expect("this session encoded it")).encode(&mut self.encoded);
        }
    }
}

fn recoded(response: Command, error: &BrokerError) -> Command {
    Command { code: response_code(error.kind()), remark: Some(error.message().into()), ..response }
}

#[cfg(test)]
mod tests {
    use mq_protocol::codes::{request, response};

    use super::*;

    #[test]
    fn request_counts_also_without_a_response() {
        let mut unsynced = UnsyncedResponses::default();
        let success = Command::request(0).response(response::SUCCESS);
        let mut one = BytesMut::new();
        success.encode(&mut one);
        let success: &dyn Encode = &success;
        let call = RpcMetricKey::new(request::SEND_MESSAGE, response::SUCCESS);
        let sizes = [Some(success), None, Some(success)].map(|response| unsynced.push(Some(call), response));
        assert_eq!(sizes, [one.len(), 0, one.len()]);
        assert_eq!((unsynced.requests, unsynced.encoded.len()), (3, 2 * one.len()));
        assert_eq!(unsynced.calls[..], [(call, 3)]);
    }
}
