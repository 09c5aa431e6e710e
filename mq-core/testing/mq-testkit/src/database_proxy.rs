//! A TCP proxy in front of a database server's Unix socket, which cuts one connection at a chosen point. It does not
//! parse the protocols, and only searches their bytes.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::{Context, Result};
use mq_test_support::{ChunkAction, ChunkSource, Proxy, Upstream};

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
    proxy: Proxy,
    armed: ArmedCut,
}

/// The cut that has not happened yet. All connections share it.
#[derive(Clone, Default)]
struct ArmedCut(Arc<Mutex<Option<ConnectionCutPoint>>>);

impl CuttingProxy {
    /// `socket_url` is the URL of a database on a server of [`crate::database`] that has no TCP endpoint.
    pub fn start(socket_url: &str) -> Result<Self> {
        let (base, query) = socket_url.split_once('?').unwrap_or((socket_url, ""));
        let armed = ArmedCut::default();
        let shared = armed.clone();
        let proxy = Proxy::with_filter(Upstream::Unix(socket_path(socket_url)?), move || {
            let armed = shared.clone();
            move |source, chunk: &mut Vec<u8>| armed.filter(source, chunk)
        });
        let mut url = base.replace("localhost", &proxy.address().to_string());
        let options = query.split('&').filter(|pair| !pair.starts_with("socket=") && !pair.starts_with("host="));
        for (index, pair) in options.enumerate() {
            url.push(if index == 0 { '?' } else { '&' });
            url.push_str(pair);
        }
        Ok(Self { url, proxy, armed })
    }

    pub fn arm(&self, cut: ConnectionCutPoint) {
        *self.armed.lock() = Some(cut);
    }

    /// The open connections stay open on both sides, and forward nothing from now on.
    pub fn silence_open_connections(&self) {
        self.proxy.silence();
    }

    /// Leads new connections to the server of another URL, or to none.
    pub fn redirect(&self, socket_url: Option<&str>) -> Result<()> {
        self.proxy.redirect(socket_url.map(socket_path).transpose()?.map(Upstream::Unix));
        Ok(())
    }

    pub fn disarm(&self) {
        *self.armed.lock() = None;
    }

    /// Returns true until a connection reaches the cut point.
    #[must_use]
    pub fn is_armed(&self) -> bool {
        self.armed.lock().is_some()
    }
}

impl ArmedCut {
    fn lock(&self) -> MutexGuard<'_, Option<ConnectionCutPoint>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the cut that applies to this chunk from a client.
    fn cut_at_request(&self, chunk: &[u8]) -> Option<ConnectionCutPoint> {
        let mut armed = self.lock();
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
        let mut armed = self.lock();
        armed
            .take_if(|cut| *cut == ConnectionCutPoint::AfterCommit && contains(chunk, POSTGRES_COMMIT_RESPONSE))
            .is_some()
    }

    fn filter(&self, source: ChunkSource, chunk: &mut Vec<u8>) -> ChunkAction {
        let cuts = match source {
            ChunkSource::Server => self.cuts_at_response(chunk),
            ChunkSource::Client => match self.cut_at_request(chunk) {
                Some(ConnectionCutPoint::AfterCommit) => return ChunkAction::ForwardAndLoseResponse,
                Some(ConnectionCutPoint::HangAt(_)) => return ChunkAction::Hang,
                cut => cut.is_some(),
            },
        };
        if cuts {
            chunk.clear();
            return ChunkAction::ForwardAndClose;
        }
        ChunkAction::Forward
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
