//! One HTTP/2 connection, on which a generated client makes its calls. It does not reconnect.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use http::uri::{Authority, PathAndQuery, Scheme};
use http::{HeaderMap, HeaderValue, Request, Response, Uri};
use hyper::body::Incoming;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use mq_auth::Credentials;
use mq_net::Connector;
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::body::Body;
use tower_service::Service;

use crate::{ChannelError, metadata};

/// Clones share the connection. It closes when the last clone and the last call are dropped.
#[derive(Clone, Debug)]
pub struct Channel {
    sender: SendRequest<Body>,
    authority: Authority,
    client_id: Option<HeaderValue>,
    credentials: Option<Credentials>,
}

impl Channel {
    /// Connects in plain text to `address`, which is `host:port`.
    pub async fn connect(address: &str) -> io::Result<Self> {
        Self::connect_with(Connector::default(), address).await
    }

    /// Connects with TLS if the connector does.
    pub async fn connect_with(connector: Connector, address: &str) -> io::Result<Self> {
        Self::on_stream(connector.http2().connect(address).await?, address).await
    }

    /// A server that is silent for `interval` gets a ping, and the connection closes if it is silent for another.
    pub async fn connect_with_pings(connector: Connector, address: &str, interval: Duration) -> io::Result<Self> {
        let mut builder = Builder::new(TokioExecutor::new());
        builder
            .timer(TokioTimer::new())
            .keep_alive_interval(interval)
            .keep_alive_timeout(interval)
            .keep_alive_while_idle(true);
        Self::handshake(builder, connector.http2().connect(address).await?, address).await
    }

    /// Speaks HTTP/2 on an open connection to `address`.
    pub async fn on_stream<S>(stream: S, address: &str) -> io::Result<Self>
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        Self::handshake(Builder::new(TokioExecutor::new()), stream, address).await
    }

    async fn handshake<S>(builder: Builder<TokioExecutor>, stream: S, address: &str) -> io::Result<Self>
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let authority = address.parse::<Authority>().map_err(invalid_input)?;
        let (sender, connection) = builder.handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
        // Each call reports the error of a broken connection itself.
        tokio::spawn(connection);
        Ok(Self { sender, authority, client_id: None, credentials: None })
    }

    /// Returns a handle on the same connection that sends `client_id` with each call.
    pub fn with_client_id(&self, client_id: &str) -> io::Result<Self> {
        let client_id = HeaderValue::from_str(client_id).map_err(invalid_input)?;
        Ok(Self { client_id: Some(client_id), ..self.clone() })
    }

    /// Returns a handle on the same connection that signs each call. A signature covers only the time, so use TLS.
    #[must_use]
    pub fn with_credentials(&self, credentials: Credentials) -> Self {
        Self { credentials: Some(credentials), ..self.clone() }
    }

    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }

    /// HTTP/2 needs a scheme and an authority, and a generated client sets only the path.
    fn absolute_uri(&self, uri: &Uri) -> Uri {
        let path = uri.path_and_query().cloned().unwrap_or_else(|| PathAndQuery::from_static("/"));
        let uri = Uri::builder().scheme(Scheme::HTTP).authority(self.authority.clone()).path_and_query(path);
        uri.build().expect("a scheme, an authority and a path make a URI")
    }
}

impl Service<Request<Body>> for Channel {
    type Response = Response<Incoming>;
    type Error = ChannelError;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Incoming>, ChannelError>> + Send>>;

    /// Always ready. `call` reports a closed connection, because generated clients reduce an error from here to text.
    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), ChannelError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        *request.uri_mut() = self.absolute_uri(request.uri());
        if let Some(client_id) = &self.client_id {
            request.headers_mut().insert(metadata::CLIENT_ID, client_id.clone());
        }
        if let Some(credentials) = &self.credentials {
            sign(credentials, request.headers_mut());
        }
        let response = self.sender.try_send_request(request);
        Box::pin(async move { response.await.map_err(ChannelError::new) })
    }
}

/// An access key with control characters fits no header. Its calls stay unsigned, which the server then reports.
fn sign(credentials: &Credentials, headers: &mut HeaderMap) {
    let date_time = jiff::Timestamp::now().strftime("%Y%m%dT%H%M%SZ").to_string();
    let authorization = HeaderValue::try_from(credentials.grpc_authorization(&date_time));
    if let (Ok(mut authorization), Ok(date_time)) = (authorization, HeaderValue::try_from(date_time)) {
        authorization.set_sensitive(true);
        headers.insert(metadata::AUTHORIZATION, authorization);
        headers.insert(metadata::DATE_TIME, date_time);
    }
}

fn invalid_input(error: impl std::error::Error + Send + Sync + 'static) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, error)
}
