//! The slave's side: it stores the master's frames, and acknowledges what is on its disk.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use mq_net::Connector;
use mq_protocol::body::{HaClientStatus, ReplicationStatus};
use mq_protocol::ids::LogOffset;
use mq_store::{Clock, Store};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::time::timeout;
use tracing::info;

use crate::rate::RateMeter;
use crate::receiver::{LogReceiver, READ_BYTES};
use crate::wire::{HEARTBEAT_INTERVAL, ReplicationConnectionError, read_with_timeout};

pub struct ReplicationSlave {
    store: Store,
    connector: Connector,
    clock: Arc<dyn Clock>,
    receiver: LogReceiver,
    status: Mutex<(HaClientStatus, RateMeter)>,
    has_caught_up: AtomicBool,
    master_log_start: AtomicU64,
}

impl ReplicationSlave {
    /// The store must have been opened with [`mq_store::StoreOptions::is_follower`].
    pub fn new(store: Store, connector: Connector, clock: Arc<dyn Clock>) -> Arc<Self> {
        let status = HaClientStatus { problem: Some("it has not found its master yet".into()), ..Default::default() };
        Arc::new(Self {
            receiver: LogReceiver::new(store.clone()),
            status: Mutex::new((status, RateMeter::default())),
            has_caught_up: AtomicBool::new(false),
            master_log_start: AtomicU64::new(0),
            store,
            connector,
            clock,
        })
    }

    /// Copies the log from a master's port for slaves, until the connection ends. The caller has made sure that this
    /// log is the beginning of the master's.
    pub async fn follow(&self, master: &str) -> Result<Infallible, ReplicationConnectionError> {
        // The first word says where to begin, and Apache's master also takes it as an acknowledgement.
        self.synced_to(self.store.end()).await;
        let mut socket = read_with_timeout(self.connector.connect(master)).await?;
        info!(master, from = %self.store.end(), "connected to the master");
        let local_addr = Some(socket.local_addr()?.to_string());
        self.status.lock().0 = HaClientStatus { master_addr: master.to_owned(), local_addr, ..Default::default() };
        let (input, output) = socket.split();
        tokio::select! {
            ended = self.acknowledge(output) => ended,
            ended = self.receive(BufReader::with_capacity(READ_BYTES, input)) => ended,
        }
    }

    /// Compares this log's last record with the master's, over the port for slaves. Returns its offset if the two
    /// differ. Fails if the master does not send that part of its log. It sends only the first word, which is no
    /// acknowledgement.
    pub async fn find_divergence(&self, master: &str) -> Result<Option<LogOffset>, ReplicationConnectionError> {
        self.synced_to(self.store.end()).await;
        let mut socket = read_with_timeout(self.connector.connect(master)).await?;
        let Some((start, own)) = self.store.last_record()? else { return Ok(None) };
        socket.write_u64(start.0).await?;
        let mut received = Vec::new();
        let reading = async {
            while received.len() < own.len() {
                let (at, size) = (socket.read_u64().await?, socket.read_u32().await?);
                if at != start.0 + received.len() as u64 {
                    return Err(io::Error::other(format!("the master does not send its log from offset {start}")));
                }
                let wanted = u64::from(size).min((own.len() - received.len()) as u64);
                (&mut socket).take(wanted).read_to_end(&mut received).await?;
                if !own.starts_with(&received) {
                    return Ok(Some(start));
                }
            }
            Ok(None)
        };
        read_with_timeout(reading).await
    }

    /// Completes once the log is durable up to `end`.
    pub async fn synced_to(&self, end: LogOffset) {
        self.receiver.synced_to(end).await;
    }

    async fn acknowledge(&self, mut output: impl AsyncWrite + Unpin) -> Result<Infallible, ReplicationConnectionError> {
        // The first word only says where to begin, so an acknowledgement follows at once.
        output.write_u64(self.store.durable().0).await?;
        loop {
            let durable = self.store.durable();
            output.write_u64(durable.0).await?;
            self.status.lock().0.last_write_timestamp = self.clock.now().0;
            let _ = timeout(HEARTBEAT_INTERVAL, self.synced_to(durable.plus(1))).await;
        }
    }

    async fn receive(
        &self,
        mut input: BufReader<impl AsyncRead + Unpin>,
    ) -> Result<Infallible, ReplicationConnectionError> {
        let mut assembler = self.receiver.assembler();
        loop {
            let (at, size) =
                read_with_timeout(async { Ok((LogOffset(input.read_u64().await?), input.read_u32().await?)) }).await?;
            assembler.read(&mut input, at, size).await?;
            self.note_read(size as usize, self.clock.uptime());
            assembler.store_if_due(&input).await?;
        }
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
        self.set_caught_up(false);
        status.problem.replace(problem) != status.problem
    }

    #[must_use]
    pub fn is_connected(&self) -> bool {
        self.status.lock().0.problem.is_none()
    }

    /// The caller compares the ends of the two logs, because the frames do not carry the master's.
    pub fn set_caught_up(&self, has_caught_up: bool) {
        self.has_caught_up.store(has_caught_up, Ordering::Relaxed);
    }

    #[must_use]
    pub fn has_caught_up(&self) -> bool {
        self.has_caught_up.load(Ordering::Relaxed)
    }

    /// The caller asks the master where its log starts, because the frames do not carry that.
    pub fn set_master_log_start(&self, start: LogOffset) {
        self.master_log_start.store(start.0, Ordering::Relaxed);
    }

    /// Returns the last value of [`Self::set_master_log_start`], and zero before that.
    #[must_use]
    pub fn master_log_start(&self) -> LogOffset {
        LogOffset(self.master_log_start.load(Ordering::Relaxed))
    }

    #[must_use]
    pub fn status(&self) -> ReplicationStatus {
        let (status, rate) = &*self.status.lock();
        let ha_client_runtime_info = HaClientStatus {
            max_offset: self.store.end().0.cast_signed(),
            transferred_byte_in_second: rate.last_second(self.clock.uptime()),
            ..status.clone()
        };
        ReplicationStatus { ha_client_runtime_info, ..ReplicationStatus::default() }
    }
}
