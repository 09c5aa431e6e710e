//! The end of one connection at a group's master: it handles the handshake, sends the log, and receives
//! acknowledgements.
//!
//! Bytes are sent before the master's own sync has ended. If the master loses them in a crash, it loses its epoch as
//! well.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Buf;
use mq_net::Stream;
use mq_protocol::ids::LogOffset;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::time::timeout;
use tracing::{debug, info, warn};

use super::leader::{Leader, TICK};
use super::wire::{
    self, Acknowledgement, GROUP_MAGIC, HEARTBEAT_INTERVAL, HandshakeRequest, HandshakeResponse, PROTOCOL_VERSION,
    ReplicationFrameHeader,
};
use super::{SlaveConnectionId, common_point};
use crate::sender::{check_skip, read};
use crate::wire::{ReplicationConnectionError, read_within};

pub(super) async fn serve(leader: Arc<Leader>, mut socket: Stream, peer: SocketAddr) {
    let handshake = match read_handshake(&leader, &mut socket).await {
        Ok(handshake) => handshake,
        Err(error) => return debug!(%peer, %error, "replication handshake failed"),
    };
    leader.member.update(|membership| membership.observe_epoch(handshake.epoch));
    let log = leader.store.min_local()..leader.store.end();
    let response = decide_handshake(&leader, &handshake, &log);
    if let Err(error) = wire::write_json(&mut socket, &response).await {
        return debug!(%peer, %error, "a slave disconnected during the handshake");
    }
    let from = match response {
        HandshakeResponse::Follow { cut, .. } => {
            if cut <= handshake.min {
                log.start
            } else {
                cut
            }
        }
        HandshakeResponse::OtherEpoch(_) => return,
        HandshakeResponse::TooOld { end, min } => {
            return warn!(slave = %handshake.id, %end, %min, "a slave's log ends before this master's files begin");
        }
        HandshakeResponse::Rejected(reason) => return warn!(slave = %handshake.id, "a slave is rejected: {reason}"),
    };
    info!(slave = %handshake.id, %from, "a slave is connected");
    leader.note_slave_settings(handshake.id, handshake.settings);
    let link = leader.decide(|set| set.connected(handshake.id, handshake.incarnation));
    let sent = AtomicU64::new(from.0);
    let (input, output) = socket.split();
    let Err(error) = tokio::select! {
        ended = send(&leader, output, &sent) => ended,
        ended = receive_acks(&leader, BufReader::new(input), link, &sent) => ended,
    };
    warn!(slave = %handshake.id, "a slave is disconnected: {error}");
    leader.decide(|set| set.ended(link, leader.now()));
}

async fn read_handshake(leader: &Leader, socket: &mut Stream) -> Result<HandshakeRequest, ReplicationConnectionError> {
    let limit = leader.member.options.max_lag;
    if read_within(limit, socket.read_i64()).await? != GROUP_MAGIC {
        return Err(ReplicationConnectionError::Rejected(
            "a group only takes replicas with enableControllerMode=true".into(),
        ));
    }
    let handshake: HandshakeRequest = read_within(limit, wire::read_json(socket)).await?;
    if handshake.group != leader.member.group() {
        return Err(ReplicationConnectionError::Rejected(format!("the slave belongs to {}", handshake.group)));
    }
    Ok(handshake)
}

/// Decides where a slave goes on in a master's log that has these offsets.
fn decide_handshake(leader: &Leader, handshake: &HandshakeRequest, log: &Range<LogOffset>) -> HandshakeResponse {
    let newest = handshake.newest_protocol.unwrap_or(handshake.protocol);
    if !(handshake.protocol..=newest).contains(&PROTOCOL_VERSION) {
        return HandshakeResponse::Rejected(format!(
            "the master speaks version {PROTOCOL_VERSION} of the group's protocol, and the slave version {newest}; run \
             the same release on both"
        ));
    }
    if handshake.epoch != leader.epoch {
        return HandshakeResponse::OtherEpoch(leader.epoch);
    }
    let settings = super::settings(&leader.member, &leader.store);
    if let Some(setting) = settings.iter().find(|setting| !handshake.settings.contains(setting)) {
        return HandshakeResponse::Rejected(format!(
            "the master has {setting}; set the same, and start with an empty store directory"
        ));
    }
    let epochs = leader.member.epochs();
    let cut = common_point((&epochs, log.end), (&handshake.epochs, handshake.end));
    if handshake.min < cut && cut < log.start {
        return HandshakeResponse::TooOld { end: cut, min: log.start };
    }
    HandshakeResponse::Follow { cut, epochs, log_start: Some(log.start) }
}

async fn send(
    leader: &Leader,
    mut output: impl AsyncWrite + Unpin,
    sent: &AtomicU64,
) -> Result<Infallible, ReplicationConnectionError> {
    let mut wakeup = leader.wakeup.subscribe();
    loop {
        let mut at = LogOffset(sent.load(Ordering::Relaxed));
        wakeup.mark_unchanged();
        let (committed, round) = leader.marks();
        let bytes = read(&leader.store, at, leader.store.end()).await?;
        let (size, crc, log_start) = (bytes.len() as u32, crc32fast::hash(&bytes), leader.store.min_local());
        let head = ReplicationFrameHeader { at, size, committed, round, crc, log_start }.encode();
        at = at.plus(bytes.len() as u64);
        sent.fetch_max(at.0, Ordering::Relaxed);
        output.write_all_buf(&mut Buf::chain(&head[..], &bytes[..])).await?;
        if at == leader.store.end() {
            // The committed mark travels with the next frame. Without new bytes, that one is a heartbeat.
            let _ = timeout(if committed < at { TICK } else { HEARTBEAT_INTERVAL }, wakeup.changed()).await;
        }
    }
}

async fn receive_acks(
    leader: &Leader,
    mut input: impl AsyncRead + Unpin,
    link: SlaveConnectionId,
    sent: &AtomicU64,
) -> Result<Infallible, ReplicationConnectionError> {
    let max_silence = leader.member.options.max_lag + HEARTBEAT_INTERVAL;
    loop {
        let Acknowledgement { durable, round } = read_within(max_silence, Acknowledgement::read(&mut input)).await?;
        let sent_end = LogOffset(sent.load(Ordering::Relaxed));
        if durable > sent_end {
            check_skip(&leader.store, sent_end, durable)?;
            sent.fetch_max(durable.0, Ordering::Relaxed);
        }
        if !leader.decide(|set| set.on_ack(link, durable, round)) {
            return Err(ReplicationConnectionError::Replaced);
        }
    }
}
