//! A proxy in front of an S3 server that delays requests. It changes no byte, so signatures stay valid.
//!
//! It parses no HTTP. Clients do not pipeline, so a request begins with the first bytes of a connection and after each response.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::Result;
use parking_lot::Mutex;

const BUFFER_BYTES: usize = 256 << 10;

#[derive(Default)]
struct ProxyState {
    delay: Duration,
    is_closed: bool,
}

/// Dropping it takes the bucket down: it refuses new connections, and ends each open one at its next bytes.
pub struct BucketProxy {
    address: SocketAddr,
    state: Arc<Mutex<ProxyState>>,
}

impl BucketProxy {
    pub fn start(server: SocketAddr) -> Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let proxy = Self { address: listener.local_addr()?, state: Arc::default() };
        let state = proxy.state.clone();
        thread::spawn(move || {
            for client in listener.incoming().flatten().take_while(|_| !state.lock().is_closed) {
                // The client sees its connection end if the server is not there.
                let _ = relay(client, server, &state);
            }
        });
        Ok(proxy)
    }

    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Holds each request for this time.
    pub fn set_delay(&self, delay: Duration) {
        self.state.lock().delay = delay;
    }
}

impl Drop for BucketProxy {
    fn drop(&mut self) {
        self.state.lock().is_closed = true;
        // The listener's thread sees the flag at its next connection.
        let _ = TcpStream::connect(self.address);
    }
}

fn relay(client: TcpStream, server: SocketAddr, state: &Arc<Mutex<ProxyState>>) -> io::Result<()> {
    let server = TcpStream::connect(server)?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let awaits_request = Arc::new(AtomicBool::new(true));
    let on_response = {
        let awaits_request = awaits_request.clone();
        move |_: &ProxyState| {
            awaits_request.store(true, Ordering::SeqCst);
            Duration::ZERO
        }
    };
    spawn_copy(server.try_clone()?, client.try_clone()?, state.clone(), on_response);
    spawn_copy(client, server, state.clone(), move |state| {
        if !awaits_request.swap(false, Ordering::SeqCst) {
            return Duration::ZERO;
        }
        state.delay
    });
    Ok(())
}

/// `on_read` returns how long the bytes of a read wait.
fn spawn_copy(
    mut from: TcpStream,
    mut to: TcpStream,
    state: Arc<Mutex<ProxyState>>,
    on_read: impl Fn(&ProxyState) -> Duration + Send + 'static,
) {
    thread::spawn(move || {
        let mut buffer = vec![0; BUFFER_BYTES];
        while let Ok(bytes @ 1..) = from.read(&mut buffer) {
            if state.lock().is_closed {
                break;
            }
            let delay = on_read(&state.lock());
            thread::sleep(delay);
            if to.write_all(&buffer[..bytes]).is_err() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Both);
    });
}
