//! The slave's side: it joins the master's frames to whole records, stores them, and acknowledges what is on its disk.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, BytesMut};
use mq_protocol::body::{FollowingStatus, ReplicationStatus};
use mq_protocol::ids::LogOffset;
use mq_store::{Clock, Store};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::info;

use crate::durable;
use crate::rate::Rate;
use crate::wire::{FRAME_BYTES, HEARTBEAT, LinkError, MAX_FRAME_BYTES, heard};

/// Limit of received bytes that wait for the disk, because each of their messages takes memory until then.
const MAX_UNSYNCED_BYTES: u64 = 32 << 20;
const READ_BYTES: usize = 256 << 10;

pub struct Slave {
    store: Store,
    clock: Arc<dyn Clock>,
    durable: watch::Receiver<LogOffset>,
    status: Mutex<(FollowingStatus, Rate)>,
}

impl Slave {
    /// The store must have been opened with [`mq_store::Options::is_copy`].
    pub fn new(store: Store, clock: Arc<dyn Clock>) -> Arc<Self> {
        let status = FollowingStatus { problem: Some("it has not found its master yet".into()), ..Default::default() };
        Arc::new(Self { durable: durable::watch(&store), status: Mutex::new((status, Rate::default())), store, clock })
    }

    /// Copies the log from a master's port for slaves, until the connection ends. The caller has made sure that this log is
    /// the beginning of the master's.
    pub async fn follow(&self, master: &str) -> Result<Infallible, LinkError> {
        // The first word says both where to begin and what is on disk.
        self.synced_to(self.store.end()).await;
        let mut socket = heard(TcpStream::connect(master)).await?;
        socket.set_nodelay(true)?;
        info!(master, from = %self.store.end(), "connected to the master");
        let local_addr = Some(socket.local_addr()?.to_string());
        self.status.lock().0 = FollowingStatus { master_addr: master.to_owned(), local_addr, ..Default::default() };
        let (input, output) = socket.split();
        tokio::select! {
            ended = self.acknowledge(output) => ended,
            ended = self.receive(BufReader::with_capacity(READ_BYTES, input)) => ended,
        }
    }

    /// Completes once the log is durable up to `end`.
    pub async fn synced_to(&self, end: LogOffset) {
        // The store has the sender, so it lives as long as this slave.
        let _ = self.durable.clone().wait_for(|_| self.store.durable() >= end).await;
    }

    async fn acknowledge(&self, mut output: impl AsyncWrite + Unpin) -> Result<Infallible, LinkError> {
        loop {
            let durable = self.store.durable();
            output.write_u64(if durable == self.store.min() { 0 } else { durable.0 }).await?;
            self.status.lock().0.last_write_timestamp = self.clock.now().0;
            let _ = timeout(HEARTBEAT, self.synced_to(durable.plus(1))).await;
        }
    }

    async fn receive(&self, mut input: BufReader<impl AsyncRead + Unpin>) -> Result<Infallible, LinkError> {
        // Bytes that are not stored yet, and their place in the log.
        let (mut joined, mut start) = (BytesMut::new(), LogOffset::ZERO);
        loop {
            let (at, size) = heard(async { Ok((LogOffset(input.read_u64().await?), input.read_u32().await?)) }).await?;
            if joined.is_empty() {
                start = at;
            }
            let expected = start.plus(joined.len() as u64);
            if at != expected {
                return Err(LinkError::FrameMisplaced { at, expected });
            }
            read_body(&mut input, size, &mut joined).await?;
            self.note_read(size as usize, self.clock.uptime());
            // Frames that arrived together are written together.
            if input.buffer().is_empty() || joined.len() >= FRAME_BYTES {
                (start, joined) = self.store_whole(start, joined)?;
                self.synced_to(LogOffset(self.store.end().0.saturating_sub(MAX_UNSYNCED_BYTES))).await;
            }
        }
    }

    /// Stores the whole records, and returns the rest with its place.
    fn store_whole(&self, mut at: LogOffset, bytes: BytesMut) -> Result<(LogOffset, BytesMut), LinkError> {
        let mut bytes = bytes.freeze();
        while !bytes.is_empty()
            && let taken @ 1.. = self.store.receive(at, &bytes)?
        {
            bytes.advance(taken);
            at = at.plus(taken as u64);
        }
        Ok((at, bytes.into()))
    }

    fn note_read(&self, bytes: usize, now: Duration) {
        let (status, rate) = &mut *self.status.lock();
        status.last_read_timestamp = self.clock.now().0;
        rate.add(bytes, now);
    }

    /// Notes for operators why the slave is not connected. Returns true if the reason is a new one.
    pub fn note_problem(&self, problem: String) -> bool {
        let (status, _) = &mut *self.status.lock();
        status.local_addr = None;
        status.problem.replace(problem) != status.problem
    }

    #[must_use]
    pub fn is_connected(&self) -> bool {
        self.status.lock().0.problem.is_none()
    }

    #[must_use]
    pub fn status(&self) -> ReplicationStatus {
        let (status, rate) = &*self.status.lock();
        let ha_client_runtime_info = FollowingStatus {
            max_offset: self.store.end().0.cast_signed(),
            transferred_byte_in_second: rate.of_last_second(self.clock.uptime()),
            ..status.clone()
        };
        ReplicationStatus { ha_client_runtime_info, ..ReplicationStatus::default() }
    }
}

async fn read_body(input: &mut (impl AsyncRead + Unpin), size: u32, into: &mut BytesMut) -> Result<(), LinkError> {
    if size > MAX_FRAME_BYTES {
        return Err(LinkError::FrameTooLarge(size));
    }
    into.reserve(size as usize);
    let mut room = into.limit(size as usize);
    while room.has_remaining_mut() {
        if heard(input.read_buf(&mut room)).await? == 0 {
            return Err(LinkError::Closed);
        }
    }
    Ok(())
}
