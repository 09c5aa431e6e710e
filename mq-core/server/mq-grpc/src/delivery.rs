//! The messages of one receive on their way to the client.
//!
//! A message is converted only when the stream asks for it. So flow control limits the memory of inflated bodies.

use std::fmt::Write as _;

use mq_broker::{ReceivedBatch, ReceivedMessage, Settlement};
use mq_grpc_api::time::to_proto_duration;
use mq_grpc_api::v2::{self, Language};
use mq_protocol::pop::SCHEDULED;
use mq_protocol::properties::name;
use prost::Message as _;
use tracing::warn;

use crate::call::Call;
use crate::message::outgoing::{BodyDigest, inflated_body, to_message};

/// The official clients for Node and Rust fail on a response of 4 MiB. Its envelope takes five bytes.
const SMALL_CLIENT_LIMIT: usize = (4 << 20) - 5;
/// The initial capacity for a receipt handle's text, so that formatting an ordinary one does not reallocate.
const HANDLE_BYTES: usize = 96;

/// The messages of a receive's response.
pub(crate) enum ReceivedMessages {
    Local(Delivery),
    /// Messages from another broker, which has already counted them as delivered.
    Routed(std::vec::IntoIter<v2::Message>),
}

impl Iterator for ReceivedMessages {
    type Item = v2::Message;

    fn next(&mut self) -> Option<v2::Message> {
        match self {
            Self::Local(delivery) => delivery.next(),
            Self::Routed(messages) => messages.next(),
        }
    }
}

/// Yields the messages of a batch. Dropping it before its end returns all of them to their group, because a client
/// discards a stream that breaks off.
pub(crate) struct Delivery {
    call: Call,
    batch: ReceivedBatch,
    digest: BodyDigest,
    /// How many messages of the batch have been converted.
    converted: usize,
    /// The first message is converted early, because the status says whether there is one.
    first: Option<Box<v2::Message>>,
    /// The order key of the last message that could not be converted. The messages of a key follow each other.
    unreadable_key: Option<Box<str>>,
}

impl Delivery {
    /// Returns `None` if the batch has no message that can be delivered.
    pub(crate) fn new(call: Call, batch: ReceivedBatch) -> Option<Self> {
        let digest = BodyDigest::for_client(call.session.membership().language());
        let mut delivery = Self { call, batch, digest, converted: 0, first: None, unreadable_key: None };
        delivery.first = Some(Box::new(delivery.next()?));
        Some(delivery)
    }
}

impl Iterator for Delivery {
    type Item = v2::Message;

    fn next(&mut self) -> Option<v2::Message> {
        if let Some(first) = self.first.take() {
            return Some(*first);
        }
        while let Some(received) = self.batch.messages().get(self.converted) {
            self.converted += 1;
            let key = scheduled_key(received);
            // The broker takes these back when their predecessor becomes a dead letter.
            if key.is_some() && key == self.unreadable_key.as_deref() {
                continue;
            }
            if let Some(message) = convert(&self.call, received, self.digest) {
                return Some(message);
            }
            self.unreadable_key = key.map(Box::from);
        }
        self.batch.confirm_delivery();
        None
    }
}

impl Drop for Delivery {
    /// Removes the in-flight messages that the batch is about to return.
    fn drop(&mut self) {
        for ReceivedMessage { receipt, .. } in self.batch.messages() {
            self.call.session.in_flight.take(receipt.clone());
        }
    }
}

fn scheduled_key(received: &ReceivedMessage) -> Option<&str> {
    if received.receipt.handle.revive_qid == SCHEDULED {
        received.stored.message.property(name::SHARDING_KEY)
    } else {
        None
    }
}

/// Returns `None` for a body that cannot be inflated. No attempt could succeed, so it becomes a dead letter at once.
fn convert(call: &Call, received: &ReceivedMessage, digest: BodyDigest) -> Option<v2::Message> {
    let ReceivedMessage { stored, receipt, failed_attempts, .. } = received;
    let body = match inflated_body(&stored.message, call.service().config().max_message_bytes) {
        Ok(body) => body,
        Err(error) => {
            warn!(
                %error, topic = %receipt.topic, group = %receipt.group, log_offset = %stored.log_offset,
                "a message goes to the dead letters, because gRPC clients cannot read its body"
            );
            move_to_dead_letters(call.clone(), received);
            return None;
        }
    };
    let handle = &receipt.handle;
    let mut message = to_message(stored, body, digest);
    let system = message.system_properties.get_or_insert_default();
    let text = system.receipt_handle.insert(String::with_capacity(HANDLE_BYTES));
    write!(text, "{handle}").expect("a string takes any text");
    system.invisible_duration = Some(to_proto_duration(handle.expires_at().since(handle.pop_time)));
    system.delivery_attempt = Some(failed_attempts.saturating_add(1));
    warn_if_too_large(call, &message);
    Some(message)
}

fn move_to_dead_letters(call: Call, received: &ReceivedMessage) {
    let receipt = call.session.in_flight.take(received.receipt.clone());
    call.broker.tasks.clone().spawn(async move {
        if let Err(error) = call.service().settle_one(call.connection(), receipt.clone(), Settlement::DeadLetter).await
        {
            warn!(%error, topic = %receipt.topic, "an unreadable message is not moved yet, and comes again");
        }
    });
}

/// The client's own error does not name the message, so the log does.
fn warn_if_too_large(call: &Call, message: &v2::Message) {
    // The first comparison spares ordinary messages the second.
    if message.body.len() < SMALL_CLIENT_LIMIT / 2 || message.encoded_len() <= SMALL_CLIENT_LIMIT {
        return;
    }
    let settings = call.session.membership().settings.clone();
    let language = settings.as_ref().and_then(|settings| settings.user_agent.as_ref()).map(v2::Ua::language);
    if let (Some(Language::NodeJs | Language::Rust), Some(system)) = (language, &message.system_properties) {
        warn!(
            client = call.session.client_id(),
            message_id = system.message_id,
            "this client's library fails on messages of 4 MiB, so it may not get this one; send smaller messages"
        );
    }
}
