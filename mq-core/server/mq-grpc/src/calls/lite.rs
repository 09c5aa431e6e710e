//! SyncLiteSubscription: changes the lite topics that a consumer receives. Their messages use the ordinary calls.

use mq_broker::{LiteStart, LiteSubscriptionChange, LiteSubscriptionRequest};
use mq_grpc_api::v2::offset_option::{OffsetType, Policy};
use mq_grpc_api::v2::{self, Code, LiteSubscriptionAction};
use mq_protocol::ids::UnixMillis;

use crate::call::Call;
use crate::rejection::{Rejection, ok_status};
use crate::resource::{group_name, topic_name};

pub(crate) async fn sync_lite_subscription(
    call: &Call,
    request: v2::SyncLiteSubscriptionRequest,
) -> Result<v2::SyncLiteSubscriptionResponse, Rejection> {
    let group = group_name(request.group.as_ref())?.to_owned();
    let topic = topic_name(request.topic.as_ref())?.to_owned();
    let names = request.lite_topic_set;
    let (change, names) = match LiteSubscriptionAction::try_from(request.action) {
        Ok(LiteSubscriptionAction::PartialAdd) => {
            let option = request.offset_option.and_then(|option| option.offset_type);
            (LiteSubscriptionChange::Add(start(option)?), names)
        }
        Ok(LiteSubscriptionAction::PartialRemove) => (LiteSubscriptionChange::Remove, names),
        Ok(LiteSubscriptionAction::CompleteAdd) => (LiteSubscriptionChange::Replace, names),
        Ok(LiteSubscriptionAction::CompleteRemove) => (LiteSubscriptionChange::RemoveAll, Vec::new()),
        Err(_) => return Err(Rejection::new(Code::BadRequest, format!("action {} is unknown", request.action))),
    };
    let client_id = call.session.client_id().to_owned();
    let request = LiteSubscriptionRequest { group, topic, client_id, change, names };
    call.service().subscribe_lite(call.connection(), request).await?;
    Ok(v2::SyncLiteSubscriptionResponse { status: Some(ok_status()) })
}

/// `None`: the group continues at its position.
fn start(option: Option<OffsetType>) -> Result<Option<LiteStart>, Rejection> {
    let illegal = |message: &str| Rejection::new(Code::IllegalOffset, message);
    let count = |number: i64| u64::try_from(number).map_err(|_| illegal("offset and tail_n must not be negative"));
    Ok(match option {
        None => None,
        Some(OffsetType::Policy(policy)) => match Policy::try_from(policy) {
            Ok(Policy::Last) => None,
            Ok(Policy::Min) => Some(LiteStart::Offset(0)),
            Ok(Policy::Max) => Some(LiteStart::Tail(0)),
            Err(_) => return Err(illegal("the offset policy is unknown; use LAST, MIN or MAX")),
        },
        Some(OffsetType::Offset(offset)) => Some(LiteStart::Offset(count(offset)?)),
        Some(OffsetType::TailN(messages)) => Some(LiteStart::Tail(count(messages)?)),
        Some(OffsetType::Timestamp(millis)) => Some(LiteStart::Time(UnixMillis(millis))),
    })
}
