//! A proxy in front of PostgreSQL's Unix socket that counts the clients' work. It slows them down, so measure no times through it.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context, Result};
use tempfile::TempDir;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, BufWriter};
use tokio::net::{UnixListener, UnixStream};
use tokio_util::task::AbortOnDropHandle;

use crate::database_proxy::socket_path;

pub struct CountingProxy {
    /// The URL of the database through the proxy.
    pub url: String,
    counters: Arc<[AtomicU64; 3]>,
    _accepting: AbortOnDropHandle<()>,
    _directory: TempDir,
}

impl CountingProxy {
    /// `socket_url` names a server of [`crate::database`]. Connections to the `ignored` databases are not counted.
    pub fn start(socket_url: &str, ignored: &'static [&'static str]) -> Result<Self> {
        let server = socket_path(socket_url)?;
        let directory = tempfile::tempdir()?;
        let (base, _) = socket_url.split_once('?').context("the URL has no options")?;
        let url = format!("{base}?host={}&sslmode=disable", directory.path().display());
        let listener = UnixListener::bind(socket_path(&url)?)?;
        let counters = Arc::<[AtomicU64; 3]>::default();
        let shared = counters.clone();
        let accepting = tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(forward(client, server.clone(), ignored, shared.clone()));
            }
        });
        Ok(Self { url, counters, _accepting: AbortOnDropHandle::new(accepting), _directory: directory })
    }

    /// Returns the commits that changed rows, the statements and the round trips since the last call.
    pub fn take_counts(&self) -> [u64; 3] {
        self.counters.each_ref().map(|counter| counter.swap(0, Ordering::Relaxed))
    }
}

async fn forward(
    mut client: UnixStream,
    server: PathBuf,
    ignored: &'static [&'static str],
    counters: Arc<[AtomicU64; 3]>,
) -> Result<()> {
    let mut server = UnixStream::connect(server).await?;
    let startup = copy_body(&mut client, &mut server).await?;
    let is_ignored = ignored.iter().any(|name| startup.contains(&format!("database\0{name}\0")));
    let counters = if is_ignored { Arc::default() } else { counters };
    let (mut from_client, to_client) = client.split();
    let (from_server, mut to_server) = server.split();
    tokio::select! {
        _ = tokio::io::copy(&mut from_client, &mut to_server) => Ok(()),
        ended = count_responses(from_server, to_client, &counters) => ended,
    }
}

async fn count_responses(
    server: impl AsyncRead + Unpin,
    client: impl AsyncWrite + Unpin,
    counters: &[AtomicU64; 3],
) -> Result<()> {
    let [commits, statements, round_trips] = counters;
    let mut server = BufReader::new(server);
    let mut client = BufWriter::new(client);
    let mut has_written = false;
    loop {
        let kind = server.read_u8().await?;
        client.write_u8(kind).await?;
        let body = copy_body(&mut server, &mut client).await?;
        match kind {
            // CommandComplete and PortalSuspended.
            b'C' | b's' => {
                statements.fetch_add(1, Ordering::Relaxed);
                let is_write = ["INSERT", "UPDATE", "DELETE"].into_iter().any(|verb| body.starts_with(verb));
                has_written |= is_write && !body.ends_with(" 0\0");
                has_written &= body != "ROLLBACK\0";
            }
            // ReadyForQuery. `I` means that no transaction is open.
            b'Z' => {
                round_trips.fetch_add(1, Ordering::Relaxed);
                if body == "I" && std::mem::take(&mut has_written) {
                    commits.fetch_add(1, Ordering::Relaxed);
                }
            }
            _ => {}
        }
        if server.buffer().is_empty() {
            client.flush().await?;
        }
    }
}

/// Forwards the length and the body of a message, and returns the body as text.
async fn copy_body(from: &mut (impl AsyncRead + Unpin), to: &mut (impl AsyncWrite + Unpin)) -> Result<String> {
    let length = from.read_u32().await?;
    let mut body = vec![0; length.saturating_sub(4) as usize];
    from.read_exact(&mut body).await?;
    to.write_u32(length).await?;
    to.write_all(&body).await?;
    Ok(String::from_utf8_lossy(&body).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_transactions_that_changed_rows_count_as_commits() {
        let mut responses = Vec::new();
        for message in "CINSERT 0 10\0|ZI|CUPDATE 0\0|ZI|CBEGIN\0|CDELETE 1\0|ZT|CROLLBACK\0|ZI".split('|') {
            let (kind, body) = message.as_bytes().split_at(1);
            responses.extend([kind, (body.len() as u32 + 4).to_be_bytes().as_slice(), body].concat());
        }
        let counters = <[AtomicU64; 3]>::default();
        let mut forwarded = Vec::<u8>::new();
        count_responses(responses.as_slice(), &mut forwarded, &counters).await.unwrap_err();
        assert_eq!(forwarded, responses);
        assert_eq!(counters.map(AtomicU64::into_inner), [1, 5, 4]);
    }
}
