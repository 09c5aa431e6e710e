//! The broker as a library: topics, groups, offsets, long polling, delay, retry, transactions.
//!
//! A [`Node`] runs a [`Broker`], which owns the tables and the store. Requests reach it only through the [`Service`],
//! which front ends such as `remoting` call. Nothing here parses arguments or knows gRPC. Each folder imports only
//! those below it; `docs/ARCHITECTURE.md` draws them.

mod background;
mod broker;
pub mod config;
mod control;
mod delivery;
mod error;
mod failure;
mod handle;
pub mod limits;
mod node;
mod notifier;
mod offset_range;
mod peers;
mod remoting;
mod service;
mod stats;
mod tables;

pub use background::scrub::{ScrubError, rebuild_store, verify_store};
pub use broker::{
    Broker, DeliveryHook, HookedConsumer, Requirement, RunError, SettingOverridesError, StartError, is_replicated,
};
pub use config::delay_levels::{DelayLevels, DelayLevelsError};
pub use config::{
    BrokerConfig, BrokerRole, ConfigError, ConfigWarning, FlushDiskType, Host, LiveConfig, Security, SecurityError,
    SecuritySettings, TierConfig,
};
pub use control::{has_carried_messages, has_scheduled_groups};
pub use delivery::lite::{LiteStart, LiteSubscriptionChange, LiteSubscriptionRequest};
pub use error::{BrokerError, ErrorKind};
pub use handle::{NodeHandle, RequestTarget, RoleWatcher, ServicePermit};
pub use mq_auth::Principal;
pub use mq_replica::group::{LogRepairError, ReplicaRepairContribution};
pub use mq_tier as tier;
pub use node::{
    EditUsersError, Listeners, Node, NodeOptions, RestoreError, RestoreOptions, RestoreReport, RestoreWarning,
    StoreDirectoryError, bootstrap_group, bootstrap_group_on, edit_user_table, is_replica, release_replica,
    repair_replica, repair_replica_on, restore, restore_on,
};
pub use peers::client_request::{BrokerToClientRequest, ClientResponse, QueuedPushRequest};
pub use peers::connection::{CheckScope, ClientProtocol, Connection, ConnectionId};
pub use remoting::{requirement_of_request, respond_while_opening};
pub use service::{
    BrokerSettingsSnapshot, CallLabels, HeartbeatRequest, ManualLogCleanupReport, MasterQueues, OffsetCommitAckMode,
    Operation, PendingResult, PopReceipt, RecallRequest, ReceiveRequest, ReceivedBatch, ReceivedMessage, Route,
    SendProperties, SendReceipt, SendRequest, Service, SettleResult, Settlement, TablePage, VerdictRequest,
    VisibilityChange, check_filter_size, check_group_request, check_topic_request,
};
pub use tables::assignment::MessageRequestModeMap;
pub use tables::config_file::ConfigSaveError;
pub use tables::users::read_user_table;
pub use txn_coordinator::{CheckRequest, ProducerIdentity, Verdict};
