//! What each request of the name server and the controller needs of its caller.

use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::group::{self, GroupCommand, GroupProposal};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestClass {
    /// Every client needs the addresses of the brokers.
    AnyUser,
    /// The handler checks the topic.
    Route,
    /// The handler leaves out the topics that the user has no right on.
    TopicList,
    ClusterGet,
    ClusterUpdate,
    Nodes,
    /// For nodes even in permissive mode, because its sender decides who the users are.
    UserTable,
}

impl RequestClass {
    /// Returns `None` for a request that is not served. No handler gets such a request.
    pub(crate) fn of(command: &Command) -> Option<Self> {
        Some(match command.code {
            request::GET_BROKER_CLUSTER_INFO | request::GET_SYSTEM_TOPIC_LIST_FROM_NS => Self::AnyUser,
            request::GET_ROUTEINFO_BY_TOPIC => Self::Route,
            request::GET_ALL_TOPIC_LIST_FROM_NAMESERVER | request::GET_TOPICS_BY_CLUSTER => Self::TopicList,
            request::GET_BROKER_MEMBER_GROUP
            | request::GET_UNIT_TOPIC_LIST
            | request::GET_HAS_UNIT_SUB_TOPIC_LIST
            | request::GET_HAS_UNIT_SUB_UNUNIT_TOPIC_LIST
            | request::GET_NAMESRV_CONFIG
            | request::GET_KV_CONFIG
            | request::GET_KVLIST_BY_NAMESPACE
            | request::GET_GROUPS
            | request::CONTROLLER_GET_REPLICA_INFO
            | request::CONTROLLER_GET_METADATA_INFO
            | request::CONTROLLER_GET_SYNC_STATE_DATA
            | request::GET_CONTROLLER_CONFIG => Self::ClusterGet,
            request::PUT_KV_CONFIG
            | request::DELETE_KV_CONFIG
            | request::REGISTER_TOPIC_IN_NAMESRV
            | request::DELETE_TOPIC_IN_NAMESRV
            | request::WIPE_WRITE_PERM_OF_BROKER
            | request::ADD_WRITE_PERM_OF_BROKER
            | request::UPDATE_NAMESRV_CONFIG
            | request::CONTROLLER_ELECT_MASTER
            | request::UPDATE_CONTROLLER_CONFIG
            | request::CHANGE_CONTROLLER_MEMBERS
            | request::CLEAN_BROKER_DATA => Self::ClusterUpdate,
            request::GROUP_COMMAND => Self::of_group_command(&command.body),
            request::REGISTER_BROKER
            | request::UNREGISTER_BROKER
            | request::QUERY_DATA_VERSION
            | request::BROKER_HEARTBEAT
            | request::REPLICA_HEARTBEAT
            | request::GET_CATALOG
            | request::EXCHANGE_RATE_CLAIMS
            | request::RAFT_APPEND
            | request::RAFT_VOTE
            | request::RAFT_SNAPSHOT
            | request::RAFT_IDENTIFY => Self::Nodes,
            request::REGISTER_USER_TABLE => Self::UserTable,
            _ => return None,
        })
    }

    /// Operators and replicas share this request code.
    fn of_group_command(body: &[u8]) -> Self {
        // The controller rejects a body that cannot be decoded.
        let Ok(proposal) = group::decode::<GroupProposal>(body) else { return Self::ClusterUpdate };
        match proposal.command {
            GroupCommand::Register(_)
            | GroupCommand::Elect { .. }
            | GroupCommand::Change { .. }
            | GroupCommand::ChangeCatalog(_) => Self::Nodes,
            GroupCommand::Transfer { .. }
            | GroupCommand::SetMin { .. }
            | GroupCommand::Forget { .. }
            | GroupCommand::Bootstrap { .. }
            | GroupCommand::Delete { .. }
            | GroupCommand::AcceptLoss { .. } => Self::ClusterUpdate,
        }
    }
}
