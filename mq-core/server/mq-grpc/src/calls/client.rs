//! The calls with which a client says that it is alive, or that it stops.

use mq_grpc_api::v2::{self, ClientType};

use crate::call::Call;
use crate::rejection::{Rejection, ok_status};
use crate::resource::group_name;
use crate::session::SessionEnd;

pub(crate) async fn heartbeat(call: &Call, request: v2::HeartbeatRequest) -> Result<v2::HeartbeatResponse, Rejection> {
    let consumer = match request.client_type() {
        ClientType::Unspecified | ClientType::Producer => None,
        client_type => Some((group_name(request.group.as_ref())?, client_type)),
    };
    call.renew_membership(consumer).await?;
    let warning = consumer.and_then(|(group, _)| call.service().mixed_group_warning(group));
    let status = warning.map_or_else(ok_status, |message| v2::Status { message, ..ok_status() });
    Ok(v2::HeartbeatResponse { status: Some(status) })
}

pub(crate) async fn notify_client_termination(
    call: &Call,
    _: v2::NotifyClientTerminationRequest,
) -> Result<v2::NotifyClientTerminationResponse, Rejection> {
    call.broker.end_session(call.session.clone(), SessionEnd::Terminated);
    Ok(v2::NotifyClientTerminationResponse { status: Some(ok_status()) })
}
