//! EndTransaction, and the command that asks a producer for the verdict on a half message.
//!
//! The service layer decides about verdicts and chooses whom to ask.

use mq_broker::{CheckRequest, Verdict, VerdictRequest};
use mq_grpc_api::v2::{self, Code, TransactionResolution};
use mq_protocol::ByteString;
use mq_protocol::record::StoredMessage;

use crate::call::Call;
use crate::message::outgoing::{BodyDigest, inflated_body, to_message};
use crate::message::transaction_id::{HalfLocation, TransactionId};
use crate::rejection::{Rejection, ok_status};
use crate::resource::topic_name;

pub(crate) async fn end_transaction(
    call: &Call,
    request: v2::EndTransactionRequest,
) -> Result<v2::EndTransactionResponse, Rejection> {
    let name = topic_name(request.topic.as_ref())?;
    let id = TransactionId::parse(&request.transaction_id, &request.message_id).ok_or_else(|| {
        let message = "the transaction id is blank, or not that of this message id; use both as the receipt or the \
                       check has them";
        Rejection::new(Code::InvalidTransactionId, message)
    })?;
    let topic = ByteString::from(name);
    let verdict = VerdictRequest {
        // Some clients do not say which verdicts respond to a check, so every rollback has to come from the sender.
        producer: Some(call.session.producer.clone()),
        producer_group: topic.clone(),
        topic: Some(topic),
        position: id.location.map(|half| half.position),
        verdict: match request.resolution() {
            TransactionResolution::Commit => Verdict::Commit,
            TransactionResolution::Rollback => Verdict::Rollback,
            TransactionResolution::Unspecified => Verdict::Unknown,
        },
        unique_key: Some(request.message_id.into()),
        // Some clients do not say which verdicts respond to a check.
        is_check_response: true,
        is_store_unavailable: false,
    };
    call.service().end_transaction(call.connection(), verdict).await?;
    // A client that has started after the send shows by its response that it has a checker. The verdict stands even if
    // the client cannot join.
    let _ = call.join_as_checker(name).await;
    Ok(v2::EndTransactionResponse { status: Some(ok_status()) })
}

/// Returns the command for a check, with the transaction id of the receipt. `None`: the message is damaged.
pub(crate) fn check_command(
    check: &CheckRequest,
    broker_name: &str,
    max_body_bytes: usize,
) -> Option<v2::RecoverOrphanedTransactionCommand> {
    let half = StoredMessage::decode(&check.body).ok()?;
    let message = to_message(&half, inflated_body(&half.message, max_body_bytes).ok()?, BodyDigest::Md5);
    let id = TransactionId {
        message_id: check.header.transaction_id.as_deref()?,
        location: Some(HalfLocation { broker_name, position: (half.queue_offset, half.log_offset) }),
    };
    Some(v2::RecoverOrphanedTransactionCommand { message: Some(message), transaction_id: id.to_string() })
}
