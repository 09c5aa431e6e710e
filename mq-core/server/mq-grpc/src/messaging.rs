//! Implements tonic's `MessagingService` on the local broker. It finds the caller's session, calls a function of
//! `calls/`, puts a rejection into the response, and measures the time.

use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::stream::{self, BoxStream};
use mq_auth::Principal;
use mq_broker::CallLabels;
use mq_grpc_api::v2::messaging_service_server::{MessagingService, MessagingServiceServer};
use mq_grpc_api::v2::{self, Code};
use tokio::time::Instant;
use tonic::body::Body;
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status, Streaming};
use tower_service::Service;

use crate::authentication::Signature;
use crate::call::{self, Call, Caller};
use crate::calls;
use crate::calls::route::OwnAddresses;
use crate::local_broker::LocalBroker;
use crate::rejection::Rejection;
use crate::server::ServerState;
use crate::telemetry;
use crate::transport::{MAX_MESSAGE_BYTES, Peer};

type Reply<T> = Result<Response<T>, Status>;
type ReplyStream<T> = BoxStream<'static, Result<T, Status>>;

/// Serves one request.
pub(crate) struct MessagingHandler {
    pub(crate) server: Arc<ServerState>,
    /// `None` only for Telemetry, whose stream finds its broker itself.
    pub(crate) broker: Option<Arc<LocalBroker>>,
    pub(crate) peer: Arc<Peer>,
    /// Who has signed the request. A telemetry stream finds that out at each broker.
    pub(crate) principal: Principal,
}

impl MessagingHandler {
    pub(crate) async fn serve(self, request: http::Request<Body>) -> http::Response<Body> {
        let call = MessagingServiceServer::new(self).max_decoding_message_size(MAX_MESSAGE_BYTES).call(request);
        let Ok(response) = call.await;
        response
    }

    fn broker(&self) -> &Arc<LocalBroker> {
        self.broker.as_ref().expect("the router gives every call but Telemetry a broker")
    }

    fn call(&self, metadata: &MetadataMap) -> Result<Call, Rejection> {
        let mut caller = Caller::new(metadata, self.peer.clone())?;
        caller.set_principal(self.principal.clone());
        let session = self.broker().session(&caller)?;
        Ok(Call { broker: self.broker().clone(), session, deadline: call::deadline(metadata) })
    }

    fn own_addresses(&self) -> OwnAddresses {
        OwnAddresses { local: self.peer.dialled_address(), replicas: self.server.node.replica_addresses() }
    }

    /// `name` labels the call's metrics.
    async fn unary<Q, R: StatusResponse, F: Future<Output = Result<R, Rejection>>>(
        &self,
        name: &'static str,
        request: Request<Q>,
        handle: impl FnOnce(Call, Q) -> F,
    ) -> Reply<R> {
        let started = Instant::now();
        let _open_call = self.broker().tasks.token();
        let call = self.call(request.metadata());
        let response = match call {
            Ok(call) => {
                let session = call.session.clone();
                let rejected =
                    |rejection: Rejection| R::rejected(rejection.for_language(session.membership().language()));
                handle(call, request.into_inner()).await.unwrap_or_else(rejected)
            }
            Err(rejection) => R::rejected(rejection),
        };
        let labels = CallLabels { request: name, response: response.code().as_str_name(), is_long_polling: false };
        self.broker().service.record_call(labels, started.elapsed());
        Ok(Response::new(response))
    }
}

#[tonic::async_trait]
impl MessagingService for MessagingHandler {
    type ReceiveMessageStream = ReplyStream<v2::ReceiveMessageResponse>;
    type PullMessageStream = ReplyStream<v2::PullMessageResponse>;
    type TelemetryStream = ReplyStream<v2::TelemetryCommand>;

    async fn query_route(&self, request: Request<v2::QueryRouteRequest>) -> Reply<v2::QueryRouteResponse> {
        let own = self.own_addresses();
        let handle = |call, request| async move { calls::route::query_route(&call, request, &own).await };
        self.unary("query_route", request, handle).await
    }

    async fn query_assignment(
        &self,
        request: Request<v2::QueryAssignmentRequest>,
    ) -> Reply<v2::QueryAssignmentResponse> {
        let own = self.own_addresses();
        let handle = |call, request| async move { calls::route::query_assignment(&call, request, &own).await };
        self.unary("query_assignment", request, handle).await
    }

    async fn heartbeat(&self, request: Request<v2::HeartbeatRequest>) -> Reply<v2::HeartbeatResponse> {
        let handle = |call, request| async move { calls::client::heartbeat(&call, request).await };
        self.unary("heartbeat", request, handle).await
    }

    async fn notify_client_termination(
        &self,
        request: Request<v2::NotifyClientTerminationRequest>,
    ) -> Reply<v2::NotifyClientTerminationResponse> {
        let handle = |call, _| async move { Ok(calls::client::notify_client_termination(&call)) };
        self.unary("notify_client_termination", request, handle).await
    }

    async fn telemetry(&self, request: Request<Streaming<v2::TelemetryCommand>>) -> Reply<Self::TelemetryStream> {
        let caller = Caller::new(request.metadata(), self.peer.clone()).map_err(Rejection::into_grpc_status)?;
        let signature = Signature::from_headers(request.metadata().as_ref());
        Ok(Response::new(telemetry::open(self.server.clone(), caller, signature, request.into_inner())))
    }

    async fn send_message(&self, request: Request<v2::SendMessageRequest>) -> Reply<v2::SendMessageResponse> {
        let handle = |call, request| async move { calls::send::send_message(&call, request).await };
        self.unary("send_message", request, handle).await
    }

    async fn end_transaction(&self, request: Request<v2::EndTransactionRequest>) -> Reply<v2::EndTransactionResponse> {
        let handle = |call, request| async move { calls::transaction::end_transaction(&call, request).await };
        self.unary("end_transaction", request, handle).await
    }

    async fn recall_message(&self, request: Request<v2::RecallMessageRequest>) -> Reply<v2::RecallMessageResponse> {
        let handle = |call, request| async move { calls::send::recall_message(&call, request).await };
        self.unary("recall_message", request, handle).await
    }

    async fn pull_message(&self, _: Request<v2::PullMessageRequest>) -> Reply<Self::PullMessageStream> {
        Err(no_pull_consumers())
    }

    async fn update_offset(&self, _: Request<v2::UpdateOffsetRequest>) -> Reply<v2::UpdateOffsetResponse> {
        Err(no_pull_consumers())
    }

    async fn receive_message(&self, request: Request<v2::ReceiveMessageRequest>) -> Reply<Self::ReceiveMessageStream> {
        let started = Instant::now();
        let broker = self.broker().clone();
        let open_call = broker.tasks.token();
        let peer = Arc::downgrade(&self.peer);
        let call = self.call(request.metadata());
        let from_first = call::starts_at_first(request.metadata());
        let read =
            call.and_then(|call| Ok((calls::receive::read_request(&call, request.into_inner(), from_first)?, call)));
        // The response begins at once and its body waits, so that tonic's futures and the request's headers are freed.
        let responses = async move {
            let outcome = match read {
                Ok((request, call)) => calls::receive::receive_message(&call, request, &peer).await,
                Err(rejection) => Err(rejection),
            };
            let code = outcome.as_ref().map_or_else(|rejection| rejection.code, |_| Code::Ok);
            let labels = CallLabels { request: "receive_message", response: code.as_str_name(), is_long_polling: true };
            broker.service.record_call(labels, started.elapsed());
            drop(open_call);
            stream::iter(calls::receive::responses(outcome, broker.service.now()).map(Ok))
        };
        Ok(Response::new(Box::pin(responses.flatten_stream())))
    }

    async fn ack_message(&self, request: Request<v2::AckMessageRequest>) -> Reply<v2::AckMessageResponse> {
        let handle = |call, request| async move { calls::settle::ack_message(&call, request).await };
        self.unary("ack_message", request, handle).await
    }

    async fn change_invisible_duration(
        &self,
        request: Request<v2::ChangeInvisibleDurationRequest>,
    ) -> Reply<v2::ChangeInvisibleDurationResponse> {
        let handle = |call, request| async move { calls::settle::change_invisible_duration(&call, request).await };
        self.unary("change_invisible_duration", request, handle).await
    }

    async fn forward_message_to_dead_letter_queue(
        &self,
        request: Request<v2::ForwardMessageToDeadLetterQueueRequest>,
    ) -> Reply<v2::ForwardMessageToDeadLetterQueueResponse> {
        let handle =
            |call, request| async move { calls::settle::forward_message_to_dead_letter_queue(&call, request).await };
        self.unary("forward_message_to_dead_letter_queue", request, handle).await
    }

    async fn get_offset(&self, _: Request<v2::GetOffsetRequest>) -> Reply<v2::GetOffsetResponse> {
        Err(no_pull_consumers())
    }

    async fn query_offset(&self, _: Request<v2::QueryOffsetRequest>) -> Reply<v2::QueryOffsetResponse> {
        Err(no_pull_consumers())
    }

    async fn sync_lite_subscription(
        &self,
        request: Request<v2::SyncLiteSubscriptionRequest>,
    ) -> Reply<v2::SyncLiteSubscriptionResponse> {
        let handle = |call, request| async move { calls::lite::sync_lite_subscription(&call, request).await };
        self.unary("sync_lite_subscription", request, handle).await
    }
}

/// Returns the name of the call at this path, such as `SendMessage`.
pub(crate) fn method(uri: &http::Uri) -> &str {
    uri.path().rsplit('/').next().unwrap_or_default()
}

fn no_pull_consumers() -> Status {
    Status::unimplemented("pull consumers are not served over gRPC; use a simple consumer, or a remoting client")
}

/// The response of a unary call.
trait StatusResponse {
    fn rejected(rejection: Rejection) -> Self;

    fn code(&self) -> Code;
}

macro_rules! status_responses {
    ($($name:ident),+) => {$(
        impl StatusResponse for v2::$name {
            #[allow(clippy::needless_update, reason = "some responses have no other field")]
            fn rejected(rejection: Rejection) -> Self {
                Self { status: Some(rejection.into_status()), ..Self::default() }
            }

            fn code(&self) -> Code {
                self.status.as_ref().map_or(Code::Unspecified, v2::Status::code)
            }
        }
    )+};
}

status_responses!(
    QueryRouteResponse,
    QueryAssignmentResponse,
    HeartbeatResponse,
    NotifyClientTerminationResponse,
    SendMessageResponse,
    EndTransactionResponse,
    RecallMessageResponse,
    AckMessageResponse,
    ChangeInvisibleDurationResponse,
    ForwardMessageToDeadLetterQueueResponse,
    SyncLiteSubscriptionResponse
);
