//! The HTTP client with which the shop's processes call each other.

use std::time::Duration;

use reqwest::{Client, ClientBuilder};

/// Our servers close a connection that has been idle for 10 s, and a request that is sent at that moment fails. So the client
/// drops it much earlier, which leaves time for a busy machine. The default of reqwest is 90 s.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);

#[must_use]
pub fn http_client() -> Client {
    http_client_builder().build().expect("a client without certificates has no invalid settings")
}

/// Returns a builder that trusts no certificate until the caller adds some.
pub fn http_client_builder() -> ClientBuilder {
    mq_net::install_crypto_provider();
    Client::builder().tls_certs_only([]).pool_idle_timeout(IDLE_TIMEOUT)
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use axum::{Router, extract::ConnectInfo, routing::get};
    use mq_net::Listener;
    use tokio_util::sync::CancellationToken;

    use super::*;

    #[tokio::test]
    async fn client_drops_an_idle_connection_long_before_the_server() {
        let listener = Listener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        let routes = Router::new().route("/", get(async |peer: ConnectInfo<SocketAddr>| peer.to_string()));
        tokio::spawn(crate::http::serve(listener, routes, CancellationToken::new()));
        let client = http_client();
        let own_address = async || client.get(&url).send().await.unwrap().text().await.unwrap();
        let first = own_address().await;
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert_ne!(own_address().await, first);
    }
}
