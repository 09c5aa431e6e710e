//! The bytes between the replicas of a group, on the master's `haListenPort`. All numbers are big-endian.
//!
//! ```text
//! slave → master   −1 i64, length u32, JSON of Hello           the −1 tells it from a plain slave
//! master → slave   length u32, JSON of Meeting
//! master → slave   at u64, size u32, committed u64, round u64, CRC-32 of the bytes u32, log start u64, bytes
//! slave → master   durable u64, round u64
//! ```

use std::io;
use std::time::Duration;

use bytes::{Buf, BufMut};
use mq_protocol::ids::{Epoch, Incarnation, LogOffset, ReplicaId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::{EpochTable, LeadershipCheckNumber};

/// The version of these frames and of the control records. A master only accepts slaves that speak it.
pub(super) const PROTOCOL_VERSION: u32 = 5;
/// A slave also follows a master of this version, so that a group can upgrade its slaves first. Such a master does not
/// report where its log starts.
pub(super) const OLDEST_PROTOCOL_VERSION: u32 = 4;
pub(super) const GROUP_MAGIC: i64 = -1;
/// An idle side sends a heartbeat after this time.
pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(200);
/// Limit of a [`HandshakeRequest`] or [`HandshakeResponse`]. It leaves room for all epochs that a replica remembers.
const MAX_JSON_BYTES: u32 = 1 << 20;

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct HandshakeRequest {
    /// The slave's [`OLDEST_PROTOCOL_VERSION`]. A master of version 4 reads only this field.
    pub(super) protocol: u32,
    /// The slave's [`PROTOCOL_VERSION`]. `None`: it speaks only `protocol`.
    pub(super) newest_protocol: Option<u32>,
    pub(super) group: String,
    pub(super) id: ReplicaId,
    pub(super) incarnation: Incarnation,
    /// The epoch whose master the slave wants to follow.
    pub(super) epoch: Epoch,
    pub(super) epochs: EpochTable,
    pub(super) min: LogOffset,
    pub(super) end: LogOffset,
    pub(super) settings: Vec<String>,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub(super) enum HandshakeResponse {
    /// The slave cuts its log at `cut`, and then takes these epochs. `log_start` reaches even a slave whose disk
    /// rejects that. A master of version 4 has it neither here nor in its frames.
    Follow { cut: LogOffset, epochs: EpochTable, log_start: Option<LogOffset> },
    /// The other side leads another epoch.
    OtherEpoch(Epoch),
    /// The slave's log equals the master's up to `end`, and the master's files begin later, at `min`.
    TooOld { end: LogOffset, min: LogOffset },
    /// An operator has to act.
    Rejected(String),
}

pub(super) async fn write_json(output: &mut (impl AsyncWrite + Unpin), value: &impl Serialize) -> io::Result<()> {
    let json = serde_json::to_vec(value)?;
    output.write_all(&[&(json.len() as u32).to_be_bytes()[..], &json].concat()).await
}

pub(super) async fn read_json<T: DeserializeOwned>(input: &mut (impl AsyncRead + Unpin)) -> io::Result<T> {
    let length = input.read_u32().await?;
    if length > MAX_JSON_BYTES {
        return Err(io::Error::other(format!("a handshake has {length} bytes, the limit is {MAX_JSON_BYTES}")));
    }
    let mut json = vec![0; length as usize];
    input.read_exact(&mut json).await?;
    Ok(serde_json::from_slice(&json)?)
}

/// What stands before the bytes of a frame.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReplicationFrameHeader {
    pub(super) at: LogOffset,
    pub(super) size: u32,
    pub(super) committed: LogOffset,
    pub(super) round: LeadershipCheckNumber,
    pub(super) crc: u32,
    /// The start of the master's local log.
    pub(super) log_start: LogOffset,
}

impl ReplicationFrameHeader {
    const BYTES: usize = 40;

    pub(super) fn encode(self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        let mut room = &mut bytes[..];
        room.put_u64(self.at.0);
        room.put_u32(self.size);
        room.put_u64(self.committed.0);
        room.put_u64(self.round.0);
        room.put_u32(self.crc);
        room.put_u64(self.log_start.0);
        bytes
    }

    /// The log start is zero if the master sends none.
    pub(super) async fn read(input: &mut (impl AsyncRead + Unpin), has_log_start: bool) -> io::Result<Self> {
        let mut bytes = [0; Self::BYTES];
        let length = if has_log_start { Self::BYTES } else { Self::BYTES - size_of::<u64>() };
        input.read_exact(&mut bytes[..length]).await?;
        let mut rest = &bytes[..];
        Ok(Self {
            at: LogOffset(rest.get_u64()),
            size: rest.get_u32(),
            committed: LogOffset(rest.get_u64()),
            round: LeadershipCheckNumber(rest.get_u64()),
            crc: rest.get_u32(),
            log_start: LogOffset(rest.get_u64()),
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Acknowledgement {
    pub(super) durable: LogOffset,
    pub(super) round: LeadershipCheckNumber,
}

impl Acknowledgement {
    pub(super) async fn write(self, output: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        output.write_u128(u128::from(self.durable.0) << 64 | u128::from(self.round.0)).await
    }

    pub(super) async fn read(input: &mut (impl AsyncRead + Unpin)) -> io::Result<Self> {
        Ok(Self { durable: LogOffset(input.read_u64().await?), round: LeadershipCheckNumber(input.read_u64().await?) })
    }
}
