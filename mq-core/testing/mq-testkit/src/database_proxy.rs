//! A TCP proxy in front of a database server's Unix socket, which cuts one connection at a chosen point. It does not
//! parse the protocols, and only searches their bytes.

use std::io;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::{Context, Result};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UnixStream};
use tokio::sync::{Notify, watch};
use tokio_util::task::AbortOnDropHandle;

/// The largest chunk that is forwarded at once.
const CHUNK_BYTES: usize = 64 << 10;
/// PostgreSQL's CommandComplete message for COMMIT. A driver that has prepared the statement does not send its text again.
const POSTGRES_COMMIT_RESPONSE: &[u8] = b"C\0\0\0\x0bCOMMIT\0";

/// Where a connection is cut, once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionCutPoint {
    /// The server never sees the COMMIT. The client must send it as text.
    BeforeCommit,
    /// The server has committed, and its response is lost.
    AfterCommit,
    /// After so many more writes that the client sends.
    AfterWrites(u32),
    /// Before the statement with this text. The connection stays open and silent, like one to a host that has vanished.
    HangAt(&'static str),
}

pub struct CuttingProxy {
    /// The URL of the database through the proxy.
    pub url: String,
    state: Arc<ProxyState>,
    _accepting: AbortOnDropHandle<()>,
}

struct ProxyState {
    /// The socket for new connections. `None`: they are closed at once.
    server: watch::Sender<Option<PathBuf>>,
    silence: Notify,
    armed: Mutex<Option<ConnectionCutPoint>>,
}

impl CuttingProxy {
    /// `socket_url` is the URL of a database on a server of [`crate::database`] that has no TCP endpoint.
    pub async fn start(socket_url: &str) -> Result<Self> {
        let (base, query) = socket_url.split_once('?').unwrap_or((socket_url, ""));
        let server = watch::Sender::new(Some(socket_path(socket_url)?));
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let mut url = base.replace("localhost", &listener.local_addr()?.to_string());
        let options = query.split('&').filter(|pair| !pair.starts_with("socket=") && !pair.starts_with("host="));
        for (index, pair) in options.enumerate() {
            url.push(if index == 0 { '?' } else { '&' });
            url.push_str(pair);
        }
        let state = Arc::new(ProxyState { server, silence: Notify::new(), armed: Mutex::new(None) });
        let shared = state.clone();
        let accepting = tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let state = shared.clone();
                // Both sides are closed, however the connection ends.
                tokio::spawn(async move { drop(state.forward(client).await) });
            }
        });
        Ok(Self { url, state, _accepting: AbortOnDropHandle::new(accepting) })
    }

    pub fn arm(&self, cut: ConnectionCutPoint) {
        *self.state.armed() = Some(cut);
    }

    /// The open connections stay open on both sides, and forward nothing from now on.
    pub fn silence_open_connections(&self) {
        self.state.silence.notify_waiters();
    }

    /// Leads new connections to the server of another URL, or to none.
    pub fn redirect(&self, socket_url: Option<&str>) -> Result<()> {
        self.state.server.send_replace(socket_url.map(socket_path).transpose()?);
        Ok(())
    }

    pub fn disarm(&self) {
        *self.state.armed() = None;
    }

    /// Returns true until a connection reaches the cut point.
    #[must_use]
    pub fn is_armed(&self) -> bool {
        self.state.armed().is_some()
    }
}

impl ProxyState {
    fn armed(&self) -> MutexGuard<'_, Option<ConnectionCutPoint>> {
        self.armed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the cut that applies to this chunk from a client.
    fn cut_at_request(&self, chunk: &[u8]) -> Option<ConnectionCutPoint> {
        let mut armed = self.armed();
        match *armed {
            Some(ConnectionCutPoint::BeforeCommit | ConnectionCutPoint::AfterCommit) if has_commit(chunk) => {
                armed.take()
            }
            Some(ConnectionCutPoint::HangAt(sql)) if contains(chunk, sql.as_bytes()) => armed.take(),
            Some(ConnectionCutPoint::AfterWrites(0)) => armed.take(),
            Some(ConnectionCutPoint::AfterWrites(left)) => {
                *armed = Some(ConnectionCutPoint::AfterWrites(left - 1));
                None
            }
            _ => None,
        }
    }

    fn cuts_at_response(&self, chunk: &[u8]) -> bool {
        let mut armed = self.armed();
        armed
            .take_if(|cut| *cut == ConnectionCutPoint::AfterCommit && contains(chunk, POSTGRES_COMMIT_RESPONSE))
            .is_some()
    }

    async fn forward(&self, client: TcpStream) -> io::Result<()> {
        let mut silence = std::pin::pin!(self.silence.notified());
        let Some(server) = self.server.borrow().clone() else { return Ok(()) };
        let server = UnixStream::connect(server).await?;
        client.set_nodelay(true)?;
        let (mut from_client, mut to_client) = client.into_split();
        let (mut from_server, mut to_server) = server.into_split();
        let mut request = vec![0; CHUNK_BYTES];
        let mut response = vec![0; CHUNK_BYTES];
        loop {
            tokio::select! {
                biased;
                () = &mut silence => return std::future::pending().await,
                bytes = from_client.read(&mut request) => {
                    let chunk = &request[..bytes?];
                    if chunk.is_empty() {
                        return Ok(());
                    }
                    match self.cut_at_request(chunk) {
                        None => to_server.write_all(chunk).await?,
                        Some(ConnectionCutPoint::AfterCommit) => {
                            to_server.write_all(chunk).await?;
                            return from_server.read_u8().await.map(drop);
                        }
                        Some(ConnectionCutPoint::HangAt(_)) => return std::future::pending().await,
                        Some(_) => return Ok(()),
                    }
                }
                bytes = from_server.read(&mut response) => {
                    let chunk = &response[..bytes?];
                    if chunk.is_empty() || self.cuts_at_response(chunk) {
                        return Ok(());
                    }
                    to_client.write_all(chunk).await?;
                }
            }
        }
    }
}

pub(crate) fn socket_path(url: &str) -> Result<PathBuf> {
    let option = |name: &str| url.split(['?', '&']).find_map(|pair| pair.strip_prefix(name)).map(PathBuf::from);
    let path = option("socket=").or_else(|| Some(option("host=")?.join(".s.PGSQL.5432")));
    path.with_context(|| format!("{url} names no Unix socket"))
}

fn contains(chunk: &[u8], bytes: &[u8]) -> bool {
    chunk.windows(bytes.len()).any(|window| window == bytes)
}

/// Looks for the whole word in either case, because drivers also send `SET AUTOCOMMIT` and `synchronous_commit`.
fn has_commit(chunk: &[u8]) -> bool {
    let mut words = chunk.split(|byte| !byte.is_ascii_alphabetic() && *byte != b'_');
    words.any(|word| word.eq_ignore_ascii_case(b"commit"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commit_is_recognised_only_as_a_whole_word() {
        for (chunk, expected) in [
            ("Q\0\0\0\x0bcommit\0", true),
            ("\x07\0\0\0\x03COMMIT", true),
            ("CLOSE checkback; COMMIT", true),
            ("SET AUTOCOMMIT = 0", false),
            ("SET LOCAL synchronous_commit = on", false),
            ("BEGIN ISOLATION LEVEL READ COMMITTED", false),
        ] {
            assert_eq!(has_commit(chunk.as_bytes()), expected, "{chunk:?}");
        }
    }
}
