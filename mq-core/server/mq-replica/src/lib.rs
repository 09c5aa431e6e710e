//! Copies a master's commit log to its slaves, and decides what is committed.
//!
//! A [`ReplicationMaster`] sends durable bytes to each slave, and `in_sync` turns their acknowledgements into the
//! store's committed mark. A [`ReplicationSlave`] writes these bytes to its store and acknowledges what is on its disk.
//! Either side may be an Apache RocketMQ broker. In a [`group`] the controller chooses the master.
//! `docs/internals/replication.md` has the rules and their reasons.

mod durable;
pub mod group;
mod in_sync;
mod master;
mod offset_file;
mod port;
mod progress;
mod rate;
mod receiver;
mod sender;
mod slave;
mod slave_marker;
mod wire;

pub use in_sync::ReplicaAckPolicy;
pub use master::ReplicationMaster;
pub use offset_file::OffsetCheckpointFile;
pub use port::ReplicationPort;
pub use slave::ReplicationSlave;
pub use slave_marker::SlaveMarkerFile;
pub use wire::ReplicationConnectionError;
