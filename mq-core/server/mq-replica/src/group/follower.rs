//! A replica's side as a slave: it completes the handshake with the master, truncates what the master lacks, and then
//! copies the log.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use mq_net::Stream;
use mq_protocol::ids::{Epoch, LogOffset, ReplicaId};
use mq_store::{ReplicaAppendError, Store, TruncateError};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::controller::{CONNECT_TIMEOUT, RETRY_DELAY};
use super::wire::{
    self, Acknowledgement, GROUP_MAGIC, HEARTBEAT_INTERVAL, HandshakeRequest, HandshakeResponse,
    OLDEST_PROTOCOL_VERSION, PROTOCOL_VERSION, ReplicationFrameHeader,
};
use super::{EpochTable, LeadershipCheckNumber, Member, Role};
use crate::receiver::{LogReceiver, READ_BYTES};
use crate::wire::{ReplicationConnectionError, read_within};

/// A slave connects again if its master is silent for this long.
const READ_TIMEOUT: Duration = Duration::from_secs(3);
/// A slave that cannot store the log waits this long before it connects again, because each attempt adds lines to two
/// logs.
const DISK_FULL_RETRY_DELAY: Duration = Duration::from_secs(1);

pub struct Follower {
    member: Arc<Member>,
    store: Store,
    receiver: LogReceiver,
    is_connected: AtomicBool,
    master_log_start: AtomicU64,
}

/// A connection to a master that has accepted this slave, and the contents of its [`HandshakeResponse::Follow`].
struct MasterSession {
    socket: Stream,
    cut: LogOffset,
    epochs: EpochTable,
    log_start: Option<LogOffset>,
}

impl Follower {
    /// The store must have been opened as a copy with a committed mark, and nothing may be written to it during this
    /// call.
    pub fn new(member: Arc<Member>, store: Store) -> Self {
        Self {
            member,
            receiver: LogReceiver::new(store.clone()),
            store,
            is_connected: AtomicBool::new(false),
            master_log_start: AtomicU64::new(0),
        }
    }

    #[must_use]
    pub fn is_connected(&self) -> bool {
        self.is_connected.load(Ordering::Relaxed)
    }

    /// Returns the start of the master's local log as it was last reported, and zero before that.
    #[must_use]
    pub fn master_log_start(&self) -> LogOffset {
        LogOffset(self.master_log_start.load(Ordering::Relaxed))
    }

    /// Follows one master after the other, until this replica is elected. Returns its epoch then, `None` after `stop`,
    /// or an error if an operator has to act. Nothing is acknowledged or cut after it has returned.
    pub async fn run(&self, stop: &CancellationToken) -> Result<Option<Epoch>, ReplicationConnectionError> {
        let mut membership = self.member.membership();
        while !stop.is_cancelled() {
            let role = membership.borrow_and_update().role();
            match role {
                Role::Lead { epoch } => return Ok(Some(epoch)),
                Role::Wait => _ = stop.run_until_cancelled(membership.changed()).await,
                Role::Follow { epoch, master } => match self.follow(epoch, master, stop).await {
                    Ok(()) => {}
                    Err(error @ ReplicationConnectionError::Receive(ReplicaAppendError::QueueOffset { .. })) => {
                        // Either side may be wrong. A master that no slave follows steps down, and needs a successor
                        // then.
                        self.member.set_problem(Some(format!(
                            "the queues of this replica and of replica {master}, its master, disagree: {error}; run \
                             `mq admin cluster verify`"
                        )));
                        let _ = timeout(DISK_FULL_RETRY_DELAY, stop.run_until_cancelled(membership.changed())).await;
                    }
                    Err(error) if error.is_fatal() => return Err(error),
                    Err(error) => {
                        let problem = format!("the slave is not connected to replica {master}, its master: {error}");
                        self.member.set_problem(Some(problem));
                        if self.member.is_full() {
                            let _ =
                                timeout(DISK_FULL_RETRY_DELAY, stop.run_until_cancelled(membership.changed())).await;
                        }
                        sleep(RETRY_DELAY).await;
                    }
                },
            }
        }
        Ok(None)
    }

    /// Follows a master over one connection. `Ok`: the role or the registration of this replica has changed, or it
    /// stops.
    async fn follow(
        &self,
        epoch: Epoch,
        master: ReplicaId,
        stop: &CancellationToken,
    ) -> Result<(), ReplicationConnectionError> {
        let mut membership = self.member.membership();
        let Some((registration, address)) = ({
            let known = membership.borrow();
            let address = known.state().and_then(|state| Some(state.replicas.get(&master)?.addresses.slaves.clone()));
            known.registration().zip(address)
        }) else {
            return Err(ReplicationConnectionError::Closed);
        };
        let handshake = HandshakeRequest {
            protocol: OLDEST_PROTOCOL_VERSION,
            newest_protocol: Some(PROTOCOL_VERSION),
            group: self.member.group(),
            id: registration.id,
            incarnation: registration.incarnation,
            epoch,
            epochs: self.member.epochs(),
            min: self.store.min_local(),
            end: self.store.end(),
            settings: [super::settings(&self.member, &self.store), self.member.options.reported_settings.clone()]
                .concat(),
        };
        let mut changed = Box::pin(stop.run_until_cancelled(async move {
            let role = Role::Follow { epoch, master };
            let _ =
                membership.wait_for(|known| known.role() != role || known.registration() != Some(registration)).await;
        }));
        let MasterSession { mut socket, cut, epochs, log_start } = tokio::select! {
            biased;
            _ = &mut changed => return Ok(()),
            result = self.open_session(&address, &handshake) => result?,
        };
        self.master_log_start.store(log_start.unwrap_or_default().0, Ordering::Relaxed);
        // This is not cancelled, because the next role must not begin while the log is being cut.
        self.adopt(cut, epochs).await?;
        info!(%master, %epoch, from = %self.store.end(), "connected to the master");
        self.member.set_problem(None);
        self.is_connected.store(true, Ordering::Relaxed);
        let (input, output) = socket.split();
        let input = BufReader::with_capacity(READ_BYTES, input);
        let round = watch::Sender::new(LeadershipCheckNumber(0));
        let ended = tokio::select! {
            biased;
            _ = changed => Ok(()),
            Err(error) = self.acknowledge(output, round.subscribe()) => Err(error),
            Err(error) = self.receive(input, &round, log_start.is_some()) => Err(error),
        };
        self.is_connected.store(false, Ordering::Relaxed);
        ended
    }

    async fn open_session(
        &self,
        address: &str,
        handshake: &HandshakeRequest,
    ) -> Result<MasterSession, ReplicationConnectionError> {
        let connector = self.member.options.connector.clone().timeout(CONNECT_TIMEOUT);
        let mut socket = connector.connect(address).await?;
        let exchange = async {
            socket.write_i64(GROUP_MAGIC).await?;
            wire::write_json(&mut socket, handshake).await?;
            wire::read_json(&mut socket).await
        };
        match read_within(READ_TIMEOUT, exchange).await? {
            HandshakeResponse::Follow { cut, epochs, log_start } => {
                Ok(MasterSession { socket, cut, epochs, log_start })
            }
            HandshakeResponse::TooOld { end, min } => Err(ReplicationConnectionError::TooOld { end, min }),
            HandshakeResponse::Rejected(reason) => Err(ReplicationConnectionError::Rejected(reason)),
            HandshakeResponse::OtherEpoch(epoch) => {
                self.member.update(|membership| membership.observe_epoch(epoch));
                Err(ReplicationConnectionError::OtherEpoch(epoch))
            }
        }
    }

    /// Cuts the log, and then takes the master's epochs. In the other order, a crash would leave bytes under a wrong
    /// epoch.
    async fn adopt(&self, cut: LogOffset, epochs: EpochTable) -> Result<(), ReplicationConnectionError> {
        let (member, store) = (self.member.clone(), self.store.clone());
        let adopting = spawn_blocking(move || {
            assert!(store.is_follower(), "only a slave cuts its log or takes another replica's epochs");
            let (cut, end) = (cut.max(store.min_local()), store.end());
            if cut < end {
                // A mark above the cut would show the bytes that come instead.
                store.set_committed(store.visible());
                match store.truncate_to(cut) {
                    Err(TruncateError::OutOfRange { visible, .. }) => {
                        return Err(ReplicationConnectionError::Diverged { cut, visible });
                    }
                    truncated => truncated.map_err(io::Error::other)?,
                }
                warn!(from = %cut, to = %end, "the end of the log is cut: no master has committed it");
            }
            assert!(store.end() <= cut, "the log ends at or before {cut} when it takes the master's epochs");
            Ok(member.identity.change(|identity| (identity.epochs, identity.bootstrap) = (epochs, false))?)
        });
        adopting.await.map_err(io::Error::other)?
    }

    async fn acknowledge(
        &self,
        mut output: impl AsyncWrite + Unpin,
        mut round: watch::Receiver<LeadershipCheckNumber>,
    ) -> Result<Infallible, ReplicationConnectionError> {
        loop {
            // An empty log has nothing, wherever it begins.
            let durable = Some(self.store.durable()).filter(|durable| *durable > self.store.min_local());
            let acknowledgement =
                Acknowledgement { durable: durable.unwrap_or_default(), round: *round.borrow_and_update() };
            acknowledgement.write(&mut output).await?;
            let progress = async {
                tokio::select! {
                    () = self.receiver.synced_to(durable.unwrap_or(self.store.min_local()).plus(1)) => {}
                    _ = round.changed() => {}
                }
            };
            let _ = timeout(HEARTBEAT_INTERVAL, progress).await;
        }
    }

    async fn receive(
        &self,
        mut input: BufReader<impl AsyncRead + Unpin>,
        round: &watch::Sender<LeadershipCheckNumber>,
        has_log_start: bool,
    ) -> Result<Infallible, ReplicationConnectionError> {
        let mut assembler = self.receiver.assembler();
        let mut committed = self.store.high_watermark();
        loop {
            let head = read_within(READ_TIMEOUT, ReplicationFrameHeader::read(&mut input, has_log_start)).await?;
            self.master_log_start.store(head.log_start.0, Ordering::Relaxed);
            round.send_if_modified(|round| std::mem::replace(round, head.round) != head.round);
            if crc32fast::hash(assembler.read(&mut input, head.at, head.size).await?) != head.crc {
                return Err(ReplicationConnectionError::FrameDamaged(head.at));
            }
            if assembler.store_if_due(&input).await? && head.committed.min(self.store.end()) > committed {
                committed = head.committed.min(self.store.end());
                assert!(self.store.is_follower(), "only a slave takes another replica's committed mark");
                self.store.set_committed(committed);
            }
        }
    }
}
