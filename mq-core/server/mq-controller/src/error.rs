//! Says why the controller rejects a request. Its response codes are only chosen here.

use mq_protocol::codes::response;
use mq_protocol::header::HeaderError;
use mq_protocol::ids::ReplicaId;
use mq_protocol::rejections::{IN_DOUBT, NOT_LEADER_REMARK};

use crate::bootstrap::BootstrapError;
use crate::raft_store::NodeId;

#[derive(Debug, thiserror::Error)]
pub(crate) enum ControllerError {
    #[error(transparent)]
    Header(#[from] HeaderError),
    #[error("the body cannot be read: {0}")]
    Body(#[from] serde_json::Error),
    #[error("the command takes {bytes} bytes, and the limit is {limit}")]
    TooLarge { bytes: usize, limit: usize },
    #[error("{NOT_LEADER_REMARK} {0}")]
    NotLeader(String),
    #[error(
        "this name server knows no leader of the controller; check that most name servers run and reach each other"
    )]
    NoLeader,
    #[error("the disk of this name server hangs; ask another one")]
    DiskHangs,
    #[error("{0} commands wait for a majority of the name servers, which is the limit; try again")]
    Backlog(u64),
    #[error(
        "{IN_DOUBT} a majority of the name servers has not confirmed the command in time; it may still take effect"
    )]
    Undecided,
    #[error("the controller of this name server has stopped: {0}")]
    Stopped(String),
    #[error("the two name servers have different lists of peers; start all of them with the same --peers")]
    OtherPeers,
    #[error("this name server belongs to another controller")]
    OtherController,
    #[error("this name server has the address {0}")]
    OtherAddress(String),
    #[error("{0}")]
    MembersUnchanged(String),
    #[error("the group is not created: {0}")]
    NotBootstrapped(BootstrapError),
    #[error("the request is for another node than {0}, which this name server is")]
    OtherNode(NodeId),
    #[error("the controller has no group {0}")]
    NoGroup(String),
    #[error("{0}")]
    NotElected(String),
    #[error(
        "{IN_DOUBT} replica {0} is not the master yet; the hand-over goes on, and getSyncStateSet shows its outcome"
    )]
    StillHandingOver(ReplicaId),
    #[error("{0}")]
    NotForgotten(String),
    #[error("the controller has no setting that can be changed while it runs; see `mq namesrv --help`")]
    FixedSettings,
    #[error("the catalog's users are for nodes only: connect with TLS and a node certificate")]
    UsersNeedNode,
}

impl ControllerError {
    pub(crate) fn code(&self) -> i32 {
        match self {
            Self::Header(_)
            | Self::Body(_)
            | Self::TooLarge { .. }
            | Self::OtherPeers
            | Self::OtherController
            | Self::OtherAddress(_)
            | Self::OtherNode(_)
            | Self::MembersUnchanged(_)
            | Self::NotBootstrapped(_) => response::CONTROLLER_INVALID_REQUEST,
            // After this code the sender tries another name server.
            Self::NotLeader(_)
            | Self::NoLeader
            | Self::DiskHangs
            | Self::Backlog(_)
            | Self::Undecided
            | Self::Stopped(_) => response::CONTROLLER_NOT_LEADER,
            Self::NoGroup(_) => response::CONTROLLER_BROKER_METADATA_NOT_EXIST,
            Self::NotElected(_) | Self::StillHandingOver(_) => response::CONTROLLER_ELECT_MASTER_FAILED,
            Self::NotForgotten(_) => response::CONTROLLER_INVALID_CLEAN_BROKER_METADATA,
            Self::FixedSettings | Self::UsersNeedNode => response::NO_PERMISSION,
        }
    }
}
