//! The master's end of one connection: it sends the log, and receives acknowledgements.
//!
//! Only durable bytes are sent. A slave with bytes that its master has lost in a crash could never follow it again.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use mq_net::Stream;
use mq_protocol::ids::LogOffset;
use mq_store::Store;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tracing::{debug, info, warn};

use crate::master::ReplicationMaster;
use crate::wire::{FRAME_BYTES, HEARTBEAT_INTERVAL, ReplicationConnectionError, read_with_timeout};

/// The end of the log that is surely in memory, if this process has written it.
const HOT_BYTES: u64 = 16 << 20;

pub(crate) async fn serve(master: Arc<ReplicationMaster>, mut socket: Stream, slave: SocketAddr) {
    let end = match read_with_timeout(socket.read_u64()).await {
        Ok(end) => LogOffset(end),
        Err(error) => return debug!(%slave, %error, "replication handshake failed"),
    };
    let Err(error) = copy(&master, socket, slave, end).await;
    warn!(%slave, "a slave is disconnected: {error}");
    master.forget(slave);
}

async fn copy(
    master: &ReplicationMaster,
    mut socket: Stream,
    slave: SocketAddr,
    end: LogOffset,
) -> Result<Infallible, ReplicationConnectionError> {
    let min = master.store.min_local();
    // A master of Apache 5.5.0 begins with its last file here, so that its new slaves lack the older messages.
    let from = if end == LogOffset::ZERO { min } else { end };
    ReplicationConnectionError::check_end(from, min, master.store.durable())?;
    master.slave_marker.create().await;
    info!(%slave, %from, "a slave is connected");
    master.note_sent(slave, from, 0);
    master.decide(|in_sync| in_sync.connected(slave, from));
    let (input, output) = socket.split();
    tokio::select! {
        ended = send(master, output, slave) => ended,
        ended = receive_acks(master, BufReader::new(input), slave) => ended,
    }
}

async fn send(
    master: &ReplicationMaster,
    mut output: impl AsyncWrite + Unpin,
    slave: SocketAddr,
) -> Result<Infallible, ReplicationConnectionError> {
    let mut durable = master.durable.clone();
    loop {
        let at = master.sent_to(slave);
        // Without new bytes, the frame is a heartbeat.
        let _ = timeout(HEARTBEAT_INTERVAL, durable.wait_for(|durable| *durable > at)).await;
        master.decide(|_| ());
        let bytes = read(&master.store, at, master.store.durable()).await?;
        master.note_sent(slave, at, bytes.len());
        let (start, size) = (at.0.to_be_bytes(), (bytes.len() as u32).to_be_bytes());
        output.write_all_buf(&mut Buf::chain(&start[..], &size[..]).chain(&bytes[..])).await?;
    }
}

/// Reads the bytes of the next frame, which ends at `end` at the latest. Those that may come from the disk are read on
/// another thread.
pub(crate) async fn read(store: &Store, at: LogOffset, end: LogOffset) -> Result<Bytes, ReplicationConnectionError> {
    ReplicationConnectionError::check_end(at, store.min_local(), end)?;
    let range = at..end.min(at.plus(FRAME_BYTES as u64));
    if store.end() <= at.plus(HOT_BYTES) && store.is_record_verified(at) {
        return Ok(store.log_bytes(range)?);
    }
    let store = store.clone();
    let loaded = spawn_blocking(move || store.log_bytes(range).map(|bytes| Bytes::copy_from_slice(&bytes)));
    Ok(loaded.await.map_err(io::Error::other)??)
}

/// Checks an acknowledgement beyond the bytes that were `sent`. A slave stores a long blank as soon as it has its head,
/// and acknowledges the end of that file. The sender then skips the rest of the blank.
pub(crate) fn check_skip(
    store: &Store,
    sent: LogOffset,
    acknowledged: LogOffset,
) -> Result<(), ReplicationConnectionError> {
    if acknowledged.0 == sent.0.next_multiple_of(store.segment_bytes()) && acknowledged <= store.end() {
        Ok(())
    } else {
        Err(ReplicationConnectionError::NeverSent { acknowledged, sent })
    }
}

async fn receive_acks(
    master: &ReplicationMaster,
    mut input: impl AsyncRead + Unpin,
    slave: SocketAddr,
) -> Result<Infallible, ReplicationConnectionError> {
    loop {
        let acknowledged = LogOffset(read_with_timeout(input.read_u64()).await?);
        let sent = master.sent_to(slave);
        if acknowledged > sent {
            check_skip(&master.store, sent, acknowledged)?;
            master.note_sent(slave, acknowledged, 0);
        }
        master.decide(|in_sync| in_sync.on_ack(slave, acknowledged));
    }
}
