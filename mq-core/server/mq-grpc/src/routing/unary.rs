//! The calls that have one response and can be routed: how each is served here, and how it is sent to another broker.

use futures_util::future::BoxFuture;
use mq_grpc_api::v2;
use tonic::{Request, Response, Status};

use super::Client;
use crate::call::Call;
use crate::calls;
use crate::messaging::StatusResponse;
use crate::rejection::Rejection;

pub(crate) trait UnaryRequest: Clone + Send + Sync + 'static {
    type Response: StatusResponse + Send + 'static;

    fn serve(self, call: Call) -> impl Future<Output = Result<Self::Response, Rejection>> + Send;

    fn send(client: Client, request: Request<Self>) -> BoxFuture<'static, Result<Self::Response, Status>>;
}

macro_rules! unary_requests {
    ($($method:ident($request:ident) -> $response:ident = $module:ident::$serve:ident;)+) => {$(
        impl UnaryRequest for v2::$request {
            type Response = v2::$response;

            async fn serve(self, call: Call) -> Result<Self::Response, Rejection> {
                calls::$module::$serve(&call, self).await
            }

            fn send(mut client: Client, request: Request<Self>) -> BoxFuture<'static, Result<Self::Response, Status>> {
                Box::pin(async move { client.$method(request).await.map(Response::into_inner) })
            }
        }
    )+};
}

unary_requests! {
    query_route(QueryRouteRequest) -> QueryRouteResponse = route::join_topic;
    heartbeat(HeartbeatRequest) -> HeartbeatResponse = client::heartbeat;
    notify_client_termination(NotifyClientTerminationRequest) -> NotifyClientTerminationResponse =
        client::notify_client_termination;
    send_message(SendMessageRequest) -> SendMessageResponse = send::send_message;
    recall_message(RecallMessageRequest) -> RecallMessageResponse = send::recall_message;
    end_transaction(EndTransactionRequest) -> EndTransactionResponse = transaction::end_transaction;
    ack_message(AckMessageRequest) -> AckMessageResponse = settle::ack_message;
    change_invisible_duration(ChangeInvisibleDurationRequest) -> ChangeInvisibleDurationResponse =
        settle::change_invisible_duration;
    forward_message_to_dead_letter_queue(ForwardMessageToDeadLetterQueueRequest) ->
        ForwardMessageToDeadLetterQueueResponse = settle::forward_message_to_dead_letter_queue;
    sync_lite_subscription(SyncLiteSubscriptionRequest) -> SyncLiteSubscriptionResponse = lite::sync_lite_subscription;
}
