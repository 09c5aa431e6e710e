//! Implements tonic's `MessagingService` on the local broker. It finds the caller's session, calls a function of
//! `calls/` or `routing/`, puts a rejection into the response, and measures the time.

use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use http::HeaderMap;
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
use crate::delivery::ReceivedMessages;
use crate::local_broker::LocalBroker;
use crate::rejection::Rejection;
use crate::routing::{self, ClusterCall, NOTIFY_KEY, ROUTED_KEY, UnaryRequest, broadcast, handles};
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
        Ok(Call {
            broker: self.broker().clone(),
            session,
            deadline: call::deadline(metadata),
            subscription: call::subscription(metadata)?,
            report: call::handler_report(metadata),
        })
    }

    fn own_addresses(&self) -> OwnAddresses {
        OwnAddresses { local: self.peer.dialled_address(), replicas: self.server.node.replica_addresses() }
    }

    /// Returns the headers with which a call is routed. `None`: only this broker serves it.
    fn routed_headers(&self, metadata: &MetadataMap) -> Option<HeaderMap> {
        if !self.broker().has_other_brokers() || metadata.contains_key(ROUTED_KEY) {
            return None;
        }
        Some(routing::routed_headers(metadata.as_ref()))
    }

    fn cluster_call(&self, call: Call, headers: HeaderMap) -> ClusterCall {
        ClusterCall::new(call, self.server.clone(), self.peer.clone(), headers)
    }

    /// Serves a call that `route` passes to its owner if the cluster has several brokers.
    async fn routable<Q: UnaryRequest, F: Future<Output = Result<Q::Response, Rejection>>>(
        &self,
        request: Request<Q>,
        name: &'static str,
        route: impl FnOnce(ClusterCall, Q) -> F,
    ) -> Reply<Q::Response> {
        let Some(headers) = self.routed_headers(request.metadata()) else {
            return self.unary(name, request, |call, request| request.serve(call)).await;
        };
        self.unary(name, request, |call, request| Box::pin(route(self.cluster_call(call, headers), request))).await
    }

    fn start_receive(
        &self,
        request: Request<v2::ReceiveMessageRequest>,
    ) -> Result<ReplyStream<v2::ReceiveMessageResponse>, Rejection> {
        let (metadata, _, mut request) = request.into_parts();
        let call = self.call(&metadata)?;
        let assigned = request.message_queue.as_mut().and_then(|queue| queue.broker.take()).unwrap_or_default();
        let request = calls::receive::read_request(&call, request, &metadata)?;
        if let Some(headers) = self.routed_headers(&metadata) {
            let cluster = self.cluster_call(call, headers);
            return Ok(self.receive_stream(routing::receive::receive_message(cluster, request, &assigned.name)));
        }
        if metadata.contains_key(NOTIFY_KEY) {
            return Ok(self.receive_stream(async move { calls::receive::await_message(&call, request).await }));
        }
        let peer = Arc::downgrade(&self.peer);
        Ok(self.receive_stream(async move { calls::receive::receive_message(&call, request, &peer).await }))
    }

    /// The response begins at once and its body waits, so that tonic's futures and the request's headers are freed.
    fn receive_stream(
        &self,
        receiving: impl Future<Output = Result<ReceivedMessages, Rejection>> + Send + 'static,
    ) -> ReplyStream<v2::ReceiveMessageResponse> {
        let started = Instant::now();
        let broker = self.broker().clone();
        let open_call = broker.tasks.token();
        let responses = receiving.map(move |outcome| {
            let code = outcome.as_ref().map_or_else(|rejection| rejection.code, |_| Code::Ok);
            let labels = CallLabels { request: "receive_message", response: code.as_str_name(), is_long_polling: true };
            broker.service.record_call(labels, started.elapsed());
            drop(open_call);
            stream::iter(calls::receive::responses(outcome, broker.service.now()).map(Ok))
        });
        Box::pin(responses.flatten_stream())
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
        // The store may have closed while the request was read. The routing broker repeats the call after this status.
        if self.broker().tasks.is_closed() && request.metadata().contains_key(ROUTED_KEY) {
            return Err(Status::unavailable("this broker no longer serves clients"));
        }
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
        let code = response.status().map_or(Code::Unspecified, v2::Status::code);
        let labels = CallLabels { request: name, response: code.as_str_name(), is_long_polling: false };
        self.broker().service.record_call(labels, started.elapsed());
        Ok(Response::new(response))
    }

    async fn serve_query_route(&self, request: Request<v2::QueryRouteRequest>) -> Reply<v2::QueryRouteResponse> {
        if request.metadata().contains_key(ROUTED_KEY) {
            return self.unary("query_route", request, |call, request| request.serve(call)).await;
        }
        let own = self.own_addresses();
        let headers = self.routed_headers(request.metadata());
        let handle = |call: Call, request: v2::QueryRouteRequest| async move {
            let announcement = v2::QueryRouteRequest { topic: request.topic.clone(), endpoints: None };
            let response = calls::route::query_route(&call, request, &own).await?;
            if let Some(headers) = headers {
                Box::pin(broadcast::announce(self.cluster_call(call, headers), announcement)).await?;
            }
            Ok::<_, Rejection>(response)
        };
        self.unary("query_route", request, handle).await
    }

    async fn serve_query_assignment(
        &self,
        request: Request<v2::QueryAssignmentRequest>,
    ) -> Reply<v2::QueryAssignmentResponse> {
        let own = self.own_addresses();
        let handle = |call, request| async move { calls::route::query_assignment(&call, request, &own).await };
        self.unary("query_assignment", request, handle).await
    }

    async fn serve_telemetry(
        &self,
        request: Request<Streaming<v2::TelemetryCommand>>,
    ) -> Reply<ReplyStream<v2::TelemetryCommand>> {
        let caller = Caller::new(request.metadata(), self.peer.clone()).map_err(Rejection::into_grpc_status)?;
        let signature = Signature::from_headers(request.metadata().as_ref());
        let is_routed = request.metadata().contains_key(ROUTED_KEY);
        Ok(Response::new(telemetry::open(self.server.clone(), caller, signature, is_routed, request.into_inner())))
    }

    async fn serve_receive_message(
        &self,
        request: Request<v2::ReceiveMessageRequest>,
    ) -> Reply<ReplyStream<v2::ReceiveMessageResponse>> {
        let rejected = |rejection| self.receive_stream(std::future::ready(Err(rejection)));
        Ok(Response::new(self.start_receive(request).unwrap_or_else(rejected)))
    }

    async fn reject_pull_consumer<Q, R>(&self, _: Request<Q>) -> Reply<R> {
        Err(Status::unimplemented(
            "pull consumers are not served over gRPC; use a simple consumer, or a remoting client",
        ))
    }
}

/// Implements each call by a method of [`MessagingHandler`], which gets the request and then the listed arguments.
///
/// `#[async_trait]` would create each future under its own lifetime bounds. The compiler would then prove again for every call
/// that the whole broker is `Send`. The inner function has no bounds, so the calls share one proof.
macro_rules! calls {
    ($($call:ident($request:ty) -> $response:ty = $method:ident($($argument:expr),*);)+) => {$(
        fn $call<'s: 'f, 'f>(&'s self, request: Request<$request>) -> BoxFuture<'f, Reply<$response>> {
            fn boxed(handler: &MessagingHandler, request: Request<$request>) -> BoxFuture<'_, Reply<$response>> {
                Box::pin(handler.$method(request, $($argument),*))
            }
            boxed(self, request)
        }
    )+};
}

impl MessagingService for MessagingHandler {
    type ReceiveMessageStream = ReplyStream<v2::ReceiveMessageResponse>;
    type PullMessageStream = ReplyStream<v2::PullMessageResponse>;
    type TelemetryStream = ReplyStream<v2::TelemetryCommand>;

    calls! {
        query_route(v2::QueryRouteRequest) -> v2::QueryRouteResponse = serve_query_route();
        query_assignment(v2::QueryAssignmentRequest) -> v2::QueryAssignmentResponse = serve_query_assignment();
        heartbeat(v2::HeartbeatRequest) -> v2::HeartbeatResponse = routable("heartbeat", broadcast::announce);
        notify_client_termination(v2::NotifyClientTerminationRequest) -> v2::NotifyClientTerminationResponse
            = routable("notify_client_termination", broadcast::announce);
        telemetry(Streaming<v2::TelemetryCommand>) -> ReplyStream<v2::TelemetryCommand> = serve_telemetry();
        send_message(v2::SendMessageRequest) -> v2::SendMessageResponse
            = routable("send_message", routing::send::send_message);
        end_transaction(v2::EndTransactionRequest) -> v2::EndTransactionResponse
            = routable("end_transaction", handles::end_transaction);
        recall_message(v2::RecallMessageRequest) -> v2::RecallMessageResponse
            = routable("recall_message", handles::recall_message);
        pull_message(v2::PullMessageRequest) -> ReplyStream<v2::PullMessageResponse> = reject_pull_consumer();
        update_offset(v2::UpdateOffsetRequest) -> v2::UpdateOffsetResponse = reject_pull_consumer();
        receive_message(v2::ReceiveMessageRequest) -> ReplyStream<v2::ReceiveMessageResponse>
            = serve_receive_message();
        ack_message(v2::AckMessageRequest) -> v2::AckMessageResponse = routable("ack_message", handles::ack_message);
        change_invisible_duration(v2::ChangeInvisibleDurationRequest) -> v2::ChangeInvisibleDurationResponse
            = routable("change_invisible_duration", handles::change_invisible_duration);
        forward_message_to_dead_letter_queue(v2::ForwardMessageToDeadLetterQueueRequest)
            -> v2::ForwardMessageToDeadLetterQueueResponse
            = routable("forward_message_to_dead_letter_queue", handles::forward_message_to_dead_letter_queue);
        get_offset(v2::GetOffsetRequest) -> v2::GetOffsetResponse = reject_pull_consumer();
        query_offset(v2::QueryOffsetRequest) -> v2::QueryOffsetResponse = reject_pull_consumer();
        sync_lite_subscription(v2::SyncLiteSubscriptionRequest) -> v2::SyncLiteSubscriptionResponse
            = routable("sync_lite_subscription", broadcast::sync_lite_subscription);
    }
}

/// Returns the name of the call at this path, such as `SendMessage`.
pub(crate) fn method(uri: &http::Uri) -> &str {
    uri.path().rsplit('/').next().unwrap_or_default()
}

/// The response of a unary call.
pub(crate) trait StatusResponse {
    fn rejected(rejection: Rejection) -> Self;

    fn status(&self) -> Option<&v2::Status>;
}

macro_rules! status_responses {
    ($($name:ident),+) => {$(
        impl StatusResponse for v2::$name {
            #[allow(clippy::needless_update, reason = "some responses have no other field")]
            fn rejected(rejection: Rejection) -> Self {
                Self { status: Some(rejection.into_status()), ..Self::default() }
            }

            fn status(&self) -> Option<&v2::Status> {
                self.status.as_ref()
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
