//! A visitor of a console that keeps its cookie, and may seem to come from another machine.

use std::net::SocketAddr;

use axum::Extension;
use axum::extract::ConnectInfo;
use mq_console::ConsoleOptions;
use mq_net::PeerIdentity;
use reqwest::{Method, RequestBuilder, Response};
use serde_json::{Value, json};

use crate::test_console::problem;

/// What the console's server reports about each connection. The test itself uses plain text over loopback.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Connection {
    Local,
    RemotePlain,
    RemoteTls,
}

pub(crate) struct Browser {
    address: SocketAddr,
    http: reqwest::Client,
    /// The header `Set-Cookie` of its login.
    pub(crate) set_cookie: String,
}

impl Browser {
    /// Starts a console.
    pub(crate) async fn open(options: ConsoleOptions, connection: Connection) -> Self {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let peer = if connection == Connection::Local { address } else { SocketAddr::from(([192, 0, 2, 7], 50_000)) };
        let identity = PeerIdentity { is_tls: connection == Connection::RemoteTls, is_node: false };
        let router =
            mq_console::router(options).unwrap().layer(Extension(ConnectInfo(peer))).layer(Extension(identity));
        tokio::spawn(axum::serve(listener, router).into_future());
        Self { address, http: crate::test_console::http_client(), set_cookie: String::new() }
    }

    /// Returns another visitor of the same console.
    pub(crate) async fn logged_in(&self, user: &str, secret: &str) -> Self {
        let login = self.request(Method::POST, "/api/login").json(&json!({"user": user, "secret": secret}));
        let set_cookie = succeed(login).await.headers()["set-cookie"].to_str().unwrap().to_owned();
        Self { address: self.address, http: self.http.clone(), set_cookie }
    }

    pub(crate) fn request(&self, method: Method, path: &str) -> RequestBuilder {
        let cookie = self.set_cookie.split(';').next().unwrap();
        self.http
            .request(method, format!("http://{}{path}", self.address))
            .header("cookie", format!("other=1; {cookie}"))
    }

    pub(crate) async fn get(&self, path: &str) -> Value {
        succeed(self.request(Method::GET, path)).await.json().await.unwrap()
    }

    pub(crate) async fn post(&self, path: &str, body: Value) -> Value {
        succeed(self.request(Method::POST, path).json(&body)).await.json().await.unwrap()
    }

    /// Returns the name of the problem with which a change is rejected.
    pub(crate) async fn rejected(&self, path: &str, body: Value) -> String {
        problem(self.request(Method::POST, path).json(&body)).await
    }
}

async fn succeed(request: RequestBuilder) -> Response {
    let response = request.send().await.unwrap();
    let url = response.url().clone();
    assert!(response.status().is_success(), "{url}: {}", response.text().await.unwrap());
    response
}
