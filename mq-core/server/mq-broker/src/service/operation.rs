//! The table of operations. Every front end takes from here what a request requires, whether it may be repeated after a
//! failover, and whether a replica passes it on to its master. `access.rs` admits callers by it.

use mq_auth::Action;

use super::barrier::PreResponseCheck;
use crate::broker::{ReplicationState, Requirement};
use crate::error::BrokerError;

/// What the broker has to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RequiredRole {
    Any,
    /// A replica of a group has to lead. Outside a group, a slave is enough.
    MasterInGroup,
    Master,
    /// A master whose log was committed after its start, so that it may append.
    LeadingMaster,
    /// A leading master that has `minInSyncReplicas`.
    InSyncMaster,
}

struct OperationRequirements {
    permission: Requirement,
    role: RequiredRole,
    barrier: PreResponseCheck,
    is_retryable: bool,
    is_forwarded: bool,
}

macro_rules! operations {
    ($(
        $name:ident: $permission:ident $([$($action:ident)|+])?,
        $role:ident, $barrier:ident, $is_retryable:literal, $is_forwarded:literal;
    )+) => {
        /// A row of the table. Calls of the [`Service`] with equal requirements share one.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Operation { $($name),+ }

        impl Operation {
            fn row(self) -> OperationRequirements {
                match self {
                    $(Self::$name => OperationRequirements {
                        permission: Requirement::$permission $((&[$(Action::$action),+]))?,
                        role: RequiredRole::$role,
                        barrier: PreResponseCheck::$barrier,
                        is_retryable: $is_retryable,
                        is_forwarded: $is_forwarded,
                    }),+
                }
            }
        }
    };
}

operations! {
    //                        permission                 role           barrier     retryable  forwarded
    Send:                     Topic[Pub],                InSyncMaster,  None,       false,     true;
    PlaceKeys:                Topic[Pub],                LeadingMaster, None,       true,      true;
    // A reply to another topic than the cluster's reply topic also needs the permission of a send.
    Reply:                    Authenticated,             InSyncMaster,  None,       false,     true;
    Recall:                   Topic[Pub],                InSyncMaster,  None,       false,     true;
    // These end what has begun, so they go on without enough replicas. Rejected verdicts would use up a half message's
    // checks.
    EndTransaction:           Topic[Pub],                LeadingMaster, None,       true,      true;
    Ack:                      GroupAndTopic[Sub],        LeadingMaster, None,       false,     true;

    Pull:                     GroupAndTopic[Sub],        Any,           None,       true,      true;
    // The messages of a pop whose response was lost come again after their invisible time.
    Pop:                      GroupAndTopic[Sub],        InSyncMaster,  None,       true,      true;
    SubscribeLite:            GroupAndTopic[Sub],        LeadingMaster, None,       true,      true;
    Notification:             GroupAndTopic[Sub],        Any,           None,       true,      true;
    Peek:                     GroupAndTopic[Sub],        Any,           None,       false,     true;
    ChangeInvisibleTime:      GroupAndTopic[Sub],        InSyncMaster,  None,       false,     true;
    SendBack:                 GroupAndTopic[Sub],        InSyncMaster,  None,       false,     true;
    ConsumeDirectly:          GroupAndTopic[Sub],        Any,           None,       false,     true;
    QueryAssignment:          GroupAndTopic[Sub],        Any,           Leadership, true,      true;

    // The topic is that of the group's dead letters. A resend also needs the permission to read them.
    ReadDeadLetters:          Topic[Sub|Get],            LeadingMaster, Leadership, false,     true;
    ResendDeadLetters:        Group[Sub],                InSyncMaster,  None,       false,     true;
    DismissDeadLetters:       GroupAndTopic[Sub|Update], InSyncMaster,  None,       false,     true;
    Redeliver:                GroupAndTopic[Sub],        InSyncMaster,  None,       false,     true;
    // It records the tables itself.
    SkipMessage:              GroupAndTopic[Update],     InSyncMaster,  None,       false,     true;
    // A relay has no right on the groups whose inboxes it cleans. The response has only times.
    ListNeededTimes:          Authenticated,             LeadingMaster, Leadership, false,     true;

    // Only Pub and Sub create a missing topic.
    QueryRoute:               Metadata[Pub|Sub|Get],     Any,           None,       true,      true;
    // Any user may join or leave a producer group.
    Heartbeat:                Group[Sub],                Any,           None,       true,      true;
    Unregister:               Group[Sub],                Any,           None,       false,     true;
    ListMembers:              Group[Sub],                Any,           Leadership, true,      true;
    // Two consumers could lock one queue at two brokers.
    LockQueues:               Group[Sub],                Master,        Both,       true,      true;
    UnlockQueues:             Group[Sub],                Any,           None,       false,     true;
    CheckFilter:              Authenticated,             Any,           None,       false,     true;
    FetchOffset:              Metadata[Sub|Get],         Any,           Leadership, true,      true;
    // A commit that lowers the offset adds the barrier of tables itself.
    CommitOffset:             GroupAndTopic[Sub|Update], Any,           None,       false,     true;

    MaxOffset:                Metadata[Sub|Get],         Any,           Leadership, true,      true;
    MinOffset:                Metadata[Sub|Get],         Any,           None,       true,      true;
    EarliestStoreTime:        Metadata[Sub|Get],         Any,           None,       false,     true;
    OffsetByTime:             Metadata[Sub|Get],         Any,           Leadership, false,     true;
    FindMessages:             Topic[Sub|Get],            Any,           Leadership, false,     true;
    // It searches only the topics in which the caller may find messages.
    FindTopicsOfKey:          Authenticated,             Any,           Leadership, false,     true;

    // A slave's next copy of its master's tables would undo these. A topic that does not exist yet needs Create.
    PutTopics:                Topic[Create|Update],      Master,        Tables,     false,     true;
    DeleteTopic:              Topic[Delete],             Master,        Tables,     false,     true;
    PutGroups:                Group[Create|Update],      Master,        Tables,     false,     true;
    DeleteGroup:              Group[Delete],             Master,        Tables,     false,     true;
    ChangeGroup:              Group[Update],             Master,        Tables,     false,     true;
    ResetOffsets:             GroupAndTopic[Update],     Master,        Tables,     false,     true;
    CleanTopics:              Cluster[Update],           Master,        Tables,     false,     true;
    PutNameRecord:            Cluster[Update],           Master,        Tables,     false,     true;
    ChangeReplicatedSettings: Cluster[Update],           Master,        Tables,     false,     false;
    ManageUsers:              SuperUser,                 Master,        Tables,     false,     true;

    DescribeTopic:            Topic[Get],                Any,           None,       false,     true;
    DescribeGroup:            Group[Get],                Any,           None,       false,     true;
    DescribePop:              Group[Get],                Any,           Leadership, false,     true;
    // Without Get on the cluster, a list only has what the user may Get, List, Pub or Sub.
    List:                     Authenticated,             Any,           None,       false,     true;
    ReadUsers:                SuperUser,                 Any,           None,       false,     true;
    // A Normal user reads its own details and decisions.
    ReadOwnUser:              Authenticated,             Any,           None,       false,     true;
    DescribeCluster:          Cluster[Get],              Any,           None,       false,     true;
    DescribeTransactions:     Cluster[Get],              MasterInGroup, Leadership, false,     true;
    // Get on the cluster suffices too.
    ShowTransaction:          Topic[Get],                MasterInGroup, Leadership, false,     true;
    CheckTransaction:         Cluster[Update],           LeadingMaster, None,       false,     true;
    ResolveTransactions:      Cluster[Update],           InSyncMaster,  None,       false,     true;
    ResumeHalfMessage:        Topic[Update],             InSyncMaster,  None,       false,     true;
    ForgetOutbox:             Cluster[Update],           Any,           None,       false,     true;
    // The group is the row's producer group.
    ChangeOutboxRow:          GroupAndTopic[Update],     Any,           None,       false,     true;
    ForkTierBranch:           SuperUser,                 LeadingMaster, None,       false,     true;
    // Apache's broker does something that this one never needs.
    NoOp:                     Cluster[Update],           Any,           None,       false,     true;

    ChangeDrain:              Cluster[Update],           LeadingMaster, Tables,     false,     true;
    DescribeDrain:            Cluster[Get],              LeadingMaster, None,       false,     true;
    // A draining broker sends its requirements, progress and timers to its successor.
    Inherit:                  Node,                      InSyncMaster,  Tables,     false,     true;
    // A deposed master must not vote beside its successor.
    ExchangeRateClaims:       Node,                      LeadingMaster, Leadership, false,     false;

    DescribeBroker:           Cluster[Get],              Any,           None,       false,     false;
    ChangeSettings:           Cluster[Update],           Any,           None,       false,     false;
    CleanStore:               Cluster[Update],           Any,           None,       false,     false;

    ReadDurableRecord:        Node,                      Any,           Leadership, false,     true;
    // The checksum of a short range reveals its bytes, and so the messages of every topic.
    ReadLogChecksum:          SuperUser,                 Any,           None,       false,     false;
    // The log of a group has the users' keys.
    ReadLog:                  VerifiedNode,              Any,           None,       false,     false;
    CopyUsers:                VerifiedNode,              Any,           None,       false,     false;
}

impl Operation {
    /// Returns true if the next master may get a request to which the last one has not responded.
    #[must_use]
    pub fn is_retryable(self) -> bool {
        self.row().is_retryable
    }

    /// Returns true if a replica that does not lead passes the request on. The others are about the replica itself.
    pub(crate) fn is_forwarded(self) -> bool {
        self.row().is_forwarded
    }

    pub(super) fn barrier(self) -> PreResponseCheck {
        self.row().barrier
    }

    /// Returns what a caller needs.
    #[must_use]
    pub fn requirement(self) -> Requirement {
        self.row().permission
    }

    pub(super) fn check_role(self, replication: &ReplicationState) -> Result<(), BrokerError> {
        match self.row().role {
            RequiredRole::Any => Ok(()),
            RequiredRole::MasterInGroup if replication.role.replica().is_none() => Ok(()),
            RequiredRole::MasterInGroup | RequiredRole::Master => replication.check_master(),
            RequiredRole::LeadingMaster => replication.check_leads(),
            RequiredRole::InSyncMaster => replication.check_replicas(),
        }
    }
}
