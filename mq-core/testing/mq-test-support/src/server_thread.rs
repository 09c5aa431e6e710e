//! Runs a server on a thread of its own, so that stopping it ends all of its tasks, as the end of a process would.

#![allow(clippy::disallowed_types, reason = "a test server binds its own socket")]

use std::thread::JoinHandle;

use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

/// A server with a runtime of its own, until it is dropped.
pub struct ServerThread {
    port: u16,
    stop: CancellationToken,
    thread: Option<JoinHandle<()>>,
}

impl ServerThread {
    pub async fn start<Serving>(serve: impl FnOnce(TcpListener, CancellationToken) -> Serving + Send + 'static) -> Self
    where
        Serving: Future<Output = ()>,
    {
        let listener = listen_on_free_port().await;
        let port = listener.local_addr().expect("bound").port();
        let listener = listener.into_std().expect("a socket");
        let stop = CancellationToken::new();
        let stopped = stop.clone();
        let thread = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
            runtime.block_on(async { serve(TcpListener::from_std(listener).expect("a socket"), stopped).await });
        });
        Self { port, stop, thread: Some(thread) }
    }

    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }
}

impl Drop for ServerThread {
    fn drop(&mut self) {
        self.stop.cancel();
        let ended = self.thread.take().map(JoinHandle::join);
        assert!(std::thread::panicking() || matches!(ended, Some(Ok(()))), "a server panicked");
    }
}

/// Listens on a port that no other test takes, also after the listener is closed. The port above it is free, too.
pub async fn listen_on_free_port() -> TcpListener {
    let [port] = mq_net::free_ports().expect("a port is free");
    TcpListener::bind(("127.0.0.1", port)).await.expect("the port is claimed")
}
