//! Runs a server on a thread of its own, so that stopping it ends all of its tasks, as the end of a process would.

#![allow(clippy::disallowed_types, reason = "a test server binds its own socket")]

use std::thread::JoinHandle;

use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::eventually;

/// A server with a runtime of its own, until it is stopped or dropped.
pub struct ServerThread {
    port: u16,
    stop: CancellationToken,
    thread: Option<JoinHandle<()>>,
}

impl ServerThread {
    pub async fn start<Serving>(
        port: u16,
        serve: impl FnOnce(TcpListener, CancellationToken) -> Serving + Send + 'static,
    ) -> Self
    where
        Serving: Future<Output = ()>,
    {
        let listener = listen(port).await;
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

    /// Stops the server and returns its port, which is free afterwards.
    pub fn stop(self) -> u16 {
        self.port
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

/// Binds a port that was in use until now, which may take a moment.
async fn listen(port: u16) -> TcpListener {
    eventually("the port to be free", async || TcpListener::bind(("127.0.0.1", port)).await).await
}
