//! Converts the errors of lower layers into a [`BrokerError`].

use mq_auth::UserError;
use mq_protocol::batch::BatchError;
use mq_protocol::body::BodyError;
use mq_protocol::header::HeaderError;
use mq_protocol::pop::ReceiptHandleError;
use mq_protocol::recall::RecallHandleError;
use mq_protocol::topic::TopicOrGroupNameError;
use mq_store::{AppendError, DiskError, ReadError};
use txn_coordinator::{EndError, HalfError, OperatorError, ParkedActionError, TxnErrorKind};

use super::config_update::ConfigUpdateError;
use crate::delivery::timers::TimerRejection;
use crate::error::{BrokerError, ErrorKind};
use crate::peers::clients::{HeartbeatError, TooManyFilters};
use crate::peers::selector::FilterError;
use crate::tables::assignment::SetRequestModeError;
use crate::tables::config_file::ConfigSaveError;
use crate::tables::groups::SubscriptionGroupError;
use crate::tables::offsets::TooManyOffsets;
use crate::tables::topics::TopicError;

impl From<ReceiptHandleError> for BrokerError {
    fn from(error: ReceiptHandleError) -> Self {
        Self::new(ErrorKind::InvalidArgument, error.to_string())
    }
}

impl From<TooManyOffsets> for BrokerError {
    fn from(error: TooManyOffsets) -> Self {
        Self::new(ErrorKind::Unavailable, error.to_string())
    }
}

impl From<SetRequestModeError> for BrokerError {
    fn from(error: SetRequestModeError) -> Self {
        Self::new(ErrorKind::Unavailable, error.to_string())
    }
}

impl From<HeaderError> for BrokerError {
    fn from(error: HeaderError) -> Self {
        Self::new(ErrorKind::InvalidArgument, error.to_string())
    }
}

impl From<BodyError> for BrokerError {
    fn from(error: BodyError) -> Self {
        Self::new(ErrorKind::InvalidArgument, error.to_string())
    }
}

impl From<TopicOrGroupNameError> for BrokerError {
    fn from(error: TopicOrGroupNameError) -> Self {
        Self::new(ErrorKind::InvalidArgument, error.to_string())
    }
}

impl From<FilterError> for BrokerError {
    fn from(error: FilterError) -> Self {
        Self::new(ErrorKind::InvalidFilter, error.to_string())
    }
}

impl From<BatchError> for BrokerError {
    fn from(error: BatchError) -> Self {
        Self::invalid_message(error.to_string())
    }
}

impl From<TxnErrorKind> for ErrorKind {
    fn from(kind: TxnErrorKind) -> Self {
        match kind {
            TxnErrorKind::InvalidMessage => Self::InvalidMessage,
            TxnErrorKind::NotFound => Self::NotFound,
            TxnErrorKind::FailedPrecondition => Self::FailedPrecondition,
            TxnErrorKind::Busy => Self::Busy,
            TxnErrorKind::Unavailable => Self::Unavailable,
            TxnErrorKind::Internal => Self::Internal,
        }
    }
}

impl From<OperatorError> for BrokerError {
    fn from(error: OperatorError) -> Self {
        Self::new(error.kind().into(), error.to_string())
    }
}

impl From<HalfError> for BrokerError {
    fn from(error: HalfError) -> Self {
        Self::new(error.kind().into(), error.to_string())
    }
}

impl From<ParkedActionError> for BrokerError {
    fn from(error: ParkedActionError) -> Self {
        Self::new(error.kind().into(), error.to_string())
    }
}

impl From<TimerRejection> for BrokerError {
    fn from(error: TimerRejection) -> Self {
        let kind = match &error {
            // Apache responds with a system error, too.
            TimerRejection::Off | TimerRejection::SlotFull { .. } => ErrorKind::Internal,
            TimerRejection::Malformed(_)
            | TimerRejection::TooFar { .. }
            | TimerRejection::TooFarFromCommit { .. }
            | TimerRejection::TooLate => ErrorKind::InvalidDeliveryTime,
        };
        Self::new(kind, error.to_string())
    }
}

impl From<RecallHandleError> for BrokerError {
    fn from(error: RecallHandleError) -> Self {
        Self::new(ErrorKind::FailedPrecondition, error.to_string())
    }
}

impl From<AppendError> for BrokerError {
    fn from(error: AppendError) -> Self {
        let kind = match &error {
            AppendError::Encode { .. } | AppendError::GroupTooLarge { .. } | AppendError::TopicName { .. } => {
                ErrorKind::InvalidMessage
            }
            AppendError::Disk(_)
            | AppendError::ReserveReached { .. }
            | AppendError::ReplicasFull
            | AppendError::Poisoned(_)
            | AppendError::Closed
            | AppendError::IsFollower => ErrorKind::Unavailable,
        };
        Self::new(kind, error.to_string())
    }
}

impl From<ReadError> for BrokerError {
    fn from(error: ReadError) -> Self {
        Self::new(ErrorKind::Internal, error.to_string())
    }
}

impl From<EndError> for BrokerError {
    fn from(error: EndError) -> Self {
        Self::new(error.kind().into(), error.to_string())
    }
}

impl From<TopicError> for BrokerError {
    fn from(error: TopicError) -> Self {
        let kind = match &error {
            TopicError::NotExist(_) => ErrorKind::TopicNotFound,
            TopicError::TooMany | TopicError::TableTooLarge { .. } | TopicError::Save(_) => ErrorKind::Unavailable,
            _ => ErrorKind::InvalidArgument,
        };
        Self::new(kind, error.to_string())
    }
}

impl From<ConfigUpdateError> for BrokerError {
    fn from(error: ConfigUpdateError) -> Self {
        let kind = match &error {
            ConfigUpdateError::Forbidden(_) | ConfigUpdateError::Pinned(_) => ErrorKind::PermissionDenied,
            ConfigUpdateError::Value(_)
            | ConfigUpdateError::SwitchesRole
            | ConfigUpdateError::LeavesNameServers
            | ConfigUpdateError::PortInUse(_)
            | ConfigUpdateError::Unknown(_)
            | ConfigUpdateError::TooLarge(_)
            | ConfigUpdateError::RemovesMessages { .. } => ErrorKind::InvalidArgument,
            ConfigUpdateError::Save { .. }
            | ConfigUpdateError::Disk(_)
            | ConfigUpdateError::Topics(_)
            | ConfigUpdateError::Inherited(_) => ErrorKind::Unavailable,
        };
        Self::new(kind, error.to_string())
    }
}

impl From<SubscriptionGroupError> for BrokerError {
    fn from(error: SubscriptionGroupError) -> Self {
        let kind = match &error {
            SubscriptionGroupError::NotExist(_) => ErrorKind::GroupNotFound,
            SubscriptionGroupError::TooMany | SubscriptionGroupError::Save(_) => ErrorKind::Unavailable,
            SubscriptionGroupError::Name(_)
            | SubscriptionGroupError::Setting { .. }
            | SubscriptionGroupError::Attribute { .. } => ErrorKind::InvalidArgument,
        };
        Self::new(kind, error.to_string())
    }
}

impl From<TooManyFilters> for BrokerError {
    fn from(error: TooManyFilters) -> Self {
        Self::new(ErrorKind::InvalidArgument, error.to_string())
    }
}

impl From<HeartbeatError> for BrokerError {
    fn from(error: HeartbeatError) -> Self {
        Self::new(ErrorKind::InvalidArgument, error.to_string())
    }
}

impl From<DiskError> for BrokerError {
    fn from(error: DiskError) -> Self {
        Self::new(ErrorKind::Internal, error.to_string())
    }
}

impl From<UserError> for BrokerError {
    fn from(error: UserError) -> Self {
        let kind = match &error {
            UserError::Invalid(_) | UserError::LimitExceeded { .. } | UserError::Unreadable { .. } => {
                ErrorKind::InvalidArgument
            }
            // Apache responds like this to a user that is unknown or exists already.
            UserError::UserExists(_) | UserError::UnknownUser(_) | UserError::LastSuperUser => {
                ErrorKind::PermissionDenied
            }
        };
        Self::new(kind, error.to_string())
    }
}

impl From<ConfigSaveError> for BrokerError {
    fn from(error: ConfigSaveError) -> Self {
        Self::new(ErrorKind::Unavailable, error.to_string())
    }
}
