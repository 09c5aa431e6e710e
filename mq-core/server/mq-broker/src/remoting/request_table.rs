//! The table of request codes. A row names the handler and the operation of a code, and a code without a row is
//! rejected.
//!
//! The operation's row in `service/operation.rs` has its permission and required role, and whether it is retried and
//! forwarded.

use mq_protocol::codes::request;
use mq_protocol::command::Command;

use super::handlers::{
    admin, cluster, consume, dead_letters, deliveries, describe, drain, groups, lite, produce, queries, replica,
    settle, users,
};
use super::reply::HandlerResult;
use crate::broker::Requirement;
use crate::error::{BrokerError, ErrorKind};
use crate::peers::connection::Connection;
use crate::service::{Operation, Service};

type HandlerFn = fn(&Service, &Connection, &Command) -> HandlerResult;

#[derive(Clone, Copy)]
pub(super) struct RequestTableRow {
    pub(super) operation: Operation,
    pub(super) handler: RequestHandlerKind,
}

/// A session gathers the sends, acknowledgements and verdicts of one read, so that they share an append.
#[derive(Clone, Copy)]
pub(super) enum RequestHandlerKind {
    Send,
    Ack,
    Verdict,
    Single(HandlerFn),
}

#[expect(clippy::too_many_lines, reason = "it is one table, with a row for each code")]
fn find(code: i32) -> Option<RequestTableRow> {
    use Operation::*;
    use request::*;
    let single =
        |operation, handler: HandlerFn| RequestTableRow { operation, handler: RequestHandlerKind::Single(handler) };
    Some(match code {
        SEND_MESSAGE | SEND_MESSAGE_V2 | SEND_BATCH_MESSAGE => {
            RequestTableRow { operation: Send, handler: RequestHandlerKind::Send }
        }
        SEND_REPLY_MESSAGE | SEND_REPLY_MESSAGE_V2 => single(Reply, produce::reply),
        RECALL_MESSAGE => single(Recall, produce::recall),
        END_TRANSACTION => RequestTableRow { operation: EndTransaction, handler: RequestHandlerKind::Verdict },
        PULL_MESSAGE | LITE_PULL_MESSAGE => single(Pull, consume::pull),
        POP_MESSAGE => single(Pop, consume::pop),
        NOTIFICATION => single(Notification, consume::notification),
        PEEK_MESSAGE => single(Peek, consume::peek),
        POLLING_INFO => single(Peek, consume::polling_info),
        ACK_MESSAGE | BATCH_ACK_MESSAGE => RequestTableRow { operation: Ack, handler: RequestHandlerKind::Ack },
        CHANGE_MESSAGE_INVISIBLETIME => single(ChangeInvisibleTime, settle::change_invisible_time),
        CONSUMER_SEND_MSG_BACK => single(SendBack, settle::send_back),
        RECEIVE_MESSAGES => single(Pop, deliveries::receive),
        AWAIT_MESSAGE => single(Pop, deliveries::await_message),
        SETTLE_MESSAGES => single(Ack, deliveries::settle),
        QUERY_ASSIGNMENT => single(QueryAssignment, groups::assignment),
        HEART_BEAT => single(Heartbeat, groups::heartbeat),
        UNREGISTER_CLIENT => single(Unregister, groups::unregister),
        GET_CONSUMER_LIST_BY_GROUP => single(ListMembers, groups::members),
        CHECK_CLIENT_CONFIG => single(CheckFilter, groups::check_filter),
        LOCK_BATCH_MQ => single(LockQueues, groups::lock),
        UNLOCK_BATCH_MQ => single(UnlockQueues, groups::unlock),
        QUERY_CONSUMER_OFFSET => single(FetchOffset, groups::fetch_offset),
        UPDATE_CONSUMER_OFFSET => single(CommitOffset, groups::commit_offset),
        GET_MAX_OFFSET => single(MaxOffset, queries::max_offset),
        GET_MIN_OFFSET => single(MinOffset, queries::min_offset),
        GET_EARLIEST_MSG_STORETIME => single(EarliestStoreTime, queries::earliest_store_time),
        SEARCH_OFFSET_BY_TIMESTAMP => single(OffsetByTime, queries::offset_by_time),
        QUERY_MESSAGE => single(FindMessages, queries::by_key),
        FIND_TOPICS_OF_KEY => single(FindTopicsOfKey, queries::topics_of_key),
        VIEW_MESSAGE_BY_ID => single(FindMessages, queries::by_position),
        LIST_DEAD_LETTERS => single(ReadDeadLetters, dead_letters::list),
        SUMMARIZE_DEAD_LETTERS => single(ReadDeadLetters, dead_letters::summarize),
        RESEND_DEAD_LETTERS => single(ResendDeadLetters, dead_letters::resend),
        DISMISS_DEAD_LETTERS => single(DismissDeadLetters, dead_letters::dismiss),
        REDELIVER_MESSAGE => single(Redeliver, dead_letters::redeliver),
        SKIP_MESSAGE => single(SkipMessage, dead_letters::skip),
        LIST_NEEDED_TIMES => single(ListNeededTimes, dead_letters::needed_times),
        CHANGE_DRAIN => single(ChangeDrain, drain::change),
        GET_DRAIN_REPORT => single(DescribeDrain, drain::report),
        PREPARE_SUCCESSOR => single(Inherit, drain::prepare_successor),
        IMPORT_TIMERS => single(Inherit, drain::import_timers),
        UPDATE_AND_CREATE_TOPIC => single(PutTopics, admin::put_topic),
        UPDATE_AND_CREATE_TOPIC_LIST => single(PutTopics, admin::put_topics),
        DELETE_TOPIC_IN_BROKER => single(DeleteTopic, admin::delete_topic),
        UPDATE_AND_CREATE_SUBSCRIPTIONGROUP => single(PutGroups, admin::put_group),
        UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST => single(PutGroups, admin::put_groups),
        DELETE_SUBSCRIPTIONGROUP => single(DeleteGroup, admin::delete_group),
        UPDATE_AND_GET_GROUP_FORBIDDEN => single(ChangeGroup, admin::set_readable),
        SET_MESSAGE_REQUEST_MODE => single(ChangeGroup, admin::set_request_mode),
        INVOKE_BROKER_TO_RESET_OFFSET => single(ResetOffsets, admin::reset_offsets),
        UNSUBSCRIBE_GROUP => single(ResetOffsets, admin::unsubscribe_group),
        CLONE_GROUP_OFFSET => single(ChangeGroup, admin::clone_offsets),
        CONSUME_MESSAGE_DIRECTLY => single(ConsumeDirectly, admin::consume_directly),
        UPDATE_BROKER_CONFIG => single(ChangeSettings, admin::change_settings),
        CLEAN_UNUSED_TOPIC => single(CleanTopics, admin::clean_unused_topics),
        CLEAN_EXPIRED_CONSUMEQUEUE => single(CleanStore, admin::clean_queues),
        DELETE_EXPIRED_COMMITLOG => single(CleanStore, admin::clean_log),
        FORK_TIER_BRANCH => single(ForkTierBranch, admin::fork_tier_branch),
        TXN_CHECK => single(CheckTransaction, admin::check_transaction),
        TXN_RESOLVE => single(ResolveTransactions, admin::resolve_transaction),
        TXN_RESUME => single(ResolveTransactions, admin::resume_transaction),
        TXN_RESUME_ALL => single(ResolveTransactions, admin::resume_transactions),
        RESUME_CHECK_HALF_MESSAGE => single(ResumeHalfMessage, admin::resume_half_message),
        RESET_MASTER_FLUSH_OFFSET | POP_ROLLBACK | TRIGGER_LITE_DISPATCH => single(NoOp, admin::no_op),
        TXN_LIST => single(DescribeTransactions, describe::transactions),
        TXN_SHOW => single(ShowTransaction, describe::transaction),
        LIST_RELAYS => single(List, describe::relays),
        // Get on the cluster suffices too.
        QUERY_RELAY => single(DescribeGroup, describe::query_relay),
        CHANGE_OUTBOX_ROW => single(ChangeOutboxRow, admin::change_outbox_row),
        FORGET_OUTBOX => single(ForgetOutbox, admin::forget_outbox),
        IS_POPPED => single(DescribePop, describe::is_popped),
        GET_DELIVERY_STATES => single(DescribePop, describe::delivery_states),
        LIST_STUCK_KEYS => single(DescribePop, deliveries::stuck_keys),
        GET_ALL_TOPIC_CONFIG => single(List, describe::topics),
        GET_ALL_SUBSCRIPTIONGROUP_CONFIG => single(List, describe::groups),
        GET_ALL_MESSAGE_REQUEST_MODE => single(List, describe::request_modes),
        LIST_TOPICS => single(List, describe::topic_summaries),
        LIST_GROUPS => single(List, describe::group_summaries),
        // The subject in the body decides which right the caller needs.
        GET_TIME_SERIES => single(List, describe::time_series),
        GET_TOPIC_CONFIG => single(DescribeTopic, describe::topic),
        GET_TOPIC_STATS_INFO => single(DescribeTopic, describe::topic_stats),
        QUERY_TOPIC_CONSUME_BY_WHO => single(DescribeTopic, describe::groups_of_topic),
        QUERY_CONSUME_TIME_SPAN => single(DescribeTopic, describe::consume_time_spans),
        QUERY_CONSUME_QUEUE => single(DescribeTopic, describe::queue_entries),
        GET_SUBSCRIPTIONGROUP_CONFIG => single(DescribeGroup, describe::group),
        GET_CONSUME_STATS => single(DescribeGroup, describe::consume_stats),
        GET_CONSUMER_CONNECTION_LIST => single(DescribeGroup, describe::consumer_connections),
        GET_CONSUMER_RUNNING_INFO => single(DescribeGroup, describe::consumer_running_info),
        INVOKE_BROKER_TO_GET_CONSUMER_STATUS => single(DescribeGroup, describe::consumer_positions),
        QUERY_CORRECTION_OFFSET => single(DescribeGroup, describe::correction_offsets),
        QUERY_TOPICS_BY_CONSUMER => single(DescribeGroup, describe::topics_of_group),
        QUERY_SUBSCRIPTION_BY_CONSUMER => single(DescribeGroup, describe::subscription),
        GET_ALL_CONSUMER_OFFSET => single(DescribeCluster, describe::all_offsets),
        GET_ALL_DELAY_OFFSET => single(DescribeCluster, describe::delay_progress),
        GET_TIMER_CHECK_POINT => single(DescribeCluster, describe::timer_checkpoint),
        GET_TIMER_METRICS => single(DescribeCluster, describe::timer_metrics),
        LIST_DUE => single(DescribeCluster, describe::due_messages),
        LIST_AUDIT => single(DescribeCluster, describe::audit),
        GET_PRODUCER_CONNECTION_LIST => single(DescribeGroup, describe::producer_connections),
        GET_ALL_PRODUCER_INFO => single(DescribeCluster, describe::all_producers),
        GET_SYSTEM_TOPIC_LIST_FROM_BROKER => single(DescribeCluster, describe::system_topics),
        VIEW_BROKER_STATS_DATA => single(DescribeCluster, describe::named_stats),
        GET_BROKER_CONSUME_STATS => single(DescribeCluster, describe::broker_consume_stats),
        GET_CLUSTER_VIEW => single(List, cluster::view),
        GET_CLUSTER_TABLE => single(DescribeCluster, cluster::table),
        PUT_NAME_RECORD => single(PutNameRecord, cluster::put_record),
        EXCHANGE_RATE_CLAIMS => single(ExchangeRateClaims, cluster::rate_claims),
        // A request that changes the placement needs the rights of `PutTopics` instead.
        TOPIC_PLACEMENT => single(DescribeTopic, cluster::placement),
        GET_BROKER_LITE_INFO => single(DescribeCluster, lite::broker),
        GET_PARENT_TOPIC_INFO => single(DescribeTopic, lite::parent),
        GET_LITE_TOPIC_INFO => single(DescribeTopic, lite::topic),
        GET_LITE_CLIENT_INFO => single(DescribeGroup, lite::client),
        GET_LITE_GROUP_INFO => single(DescribeGroup, lite::group),
        GET_BROKER_CONFIG => single(DescribeBroker, replica::settings),
        GET_BROKER_RUNTIME_INFO => single(DescribeBroker, replica::runtime_info),
        GET_BROKER_HA_STATUS => single(DescribeBroker, replica::replication_status),
        GET_REPLICA_STATUS => single(DescribeBroker, replica::status),
        GET_TIER_STATUS => single(DescribeBroker, replica::tier_status),
        GET_BROKER_EPOCH_CACHE => single(DescribeBroker, replica::epochs),
        GET_LOG_CHECKSUM => single(ReadLogChecksum, replica::log_checksum),
        GET_LOG_BYTES => single(ReadLog, replica::log_bytes),
        GET_QUEUE_RANGES => single(DescribeBroker, replica::queue_ranges),
        AUTH_CREATE_USER => single(ManageUsers, users::create),
        AUTH_UPDATE_USER => single(ManageUsers, users::update),
        AUTH_DELETE_USER => single(ManageUsers, users::delete),
        AUTH_CREATE_ACL | AUTH_UPDATE_ACL => single(ManageUsers, users::put_acl),
        AUTH_DELETE_ACL => single(ManageUsers, users::delete_acl),
        CHANGE_USER => single(ManageUsers, users::change),
        IMPORT_USERS => single(ManageUsers, users::import),
        AUTH_GET_USER => single(ReadUsers, users::get),
        AUTH_LIST_USER => single(ReadUsers, users::list),
        AUTH_GET_ACL => single(ReadUsers, users::get_acl),
        AUTH_LIST_ACL => single(ReadUsers, users::list_acls),
        LIST_USER_DETAILS => single(ReadUsers, users::details),
        EXPLAIN_ACCESS => single(ReadUsers, users::explain),
        GET_USER_TABLE => single(CopyUsers, users::table),
        _ => return None,
    })
}

pub(super) fn row(code: i32) -> Result<RequestTableRow, BrokerError> {
    find(code).ok_or_else(|| unsupported(code))
}

pub(super) fn operation(code: i32) -> Option<Operation> {
    find(code).map(|row| row.operation)
}

/// Returns what the caller of a remoting request needs. `None`: the broker does not support the code, which it only
/// tells a caller that has authenticated.
#[must_use]
pub fn requirement_of_request(code: i32) -> Option<Requirement> {
    operation(code).map(Operation::requirement)
}

impl RequestTableRow {
    /// Returns the error that a caller gets. A handler decodes before it calls the service, but a caller that is not
    /// admitted has to learn that first, whatever else is wrong with its request.
    pub(super) fn error_for(self, service: &Service, from: &Connection, error: BrokerError) -> BrokerError {
        if matches!(error.kind(), ErrorKind::Unauthenticated | ErrorKind::PermissionDenied) {
            return error;
        }
        service.admit(from, self.operation, []).err().unwrap_or(error)
    }
}

const NO_ACTING_MASTER: &str = "a slave of this broker never acts as its master (enableSlaveActingMaster)";
const NO_CONTROLLER: &str = "the controller runs in the name servers; give the tool the address of one";
const NO_ROCKSDB: &str = "this broker keeps its queues and settings in files, not in RocksDB";
const NO_CONTAINER: &str = "a process runs one broker; start another mq broker instead";
const NO_STATIC_TOPICS: &str =
    "static topics are not supported; a topic's queues live on the brokers that its route names";
const NO_COLD_DATA: &str = "reads of old messages are not throttled; they do not block other requests";
const NO_LITE_PROXY: &str = "this broker serves lite topics to gRPC clients itself; let them dial it, not a proxy";

/// Returns the error for a code without a row. It tells a tool's user why a known request is not supported.
fn unsupported(code: i32) -> BrokerError {
    use request::*;
    let reason = match code {
        CHECK_ROCKSDB_CQ_WRITE_PROGRESS | EXPORT_ROCKSDB_CONFIG_TO_JSON => NO_ROCKSDB,
        UPDATE_AND_CREATE_STATIC_TOPIC => NO_STATIC_TOPICS,
        POP_LITE_MESSAGE | LITE_SUBSCRIPTION_CTL | ACK_LITE_MESSAGE => NO_LITE_PROXY,
        ADD_BROKER | REMOVE_BROKER => NO_CONTAINER,
        NOTIFY_MIN_BROKER_ID_CHANGE | EXCHANGE_BROKER_HA_INFO => NO_ACTING_MASTER,
        CONTROLLER_ALTER_SYNC_STATE_SET
        | CONTROLLER_ELECT_MASTER
        | CONTROLLER_REGISTER_BROKER
        | CONTROLLER_GET_REPLICA_INFO
        | CONTROLLER_GET_METADATA_INFO
        | CONTROLLER_GET_SYNC_STATE_DATA
        | NOTIFY_BROKER_ROLE_CHANGED
        | UPDATE_CONTROLLER_CONFIG
        | GET_CONTROLLER_CONFIG
        | CLEAN_BROKER_DATA
        | CONTROLLER_GET_NEXT_BROKER_ID
        | CONTROLLER_APPLY_BROKER_ID => NO_CONTROLLER,
        UPDATE_COLD_DATA_FLOW_CTR_CONFIG
        | REMOVE_COLD_DATA_FLOW_CTR_CONFIG
        | GET_COLD_DATA_FLOW_CTR_INFO
        | SET_COMMITLOG_READ_MODE => NO_COLD_DATA,
        _ => return BrokerError::new(ErrorKind::Unsupported, format!(" request type {code} not supported")),
    };
    let name = name(code).unwrap_or_default();
    BrokerError::new(ErrorKind::Unsupported, format!("{name} ({code}) is not supported: {reason}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn codes(has: fn(Operation) -> bool) -> Vec<i32> {
        request::ALL.iter().map(|(code, _)| *code).filter(|code| operation(*code).is_some_and(has)).collect()
    }

    #[test]
    fn only_idempotent_requests_are_retried() {
        assert_eq!(
            codes(Operation::is_retryable),
            [11, 14, 30, 31, 34, 37, 38, 41, 361, 400, 7050, 7051, 200_050, 200_054]
        );
    }

    #[test]
    fn only_requests_about_one_replica_are_not_forwarded() {
        let local = codes(|operation| !operation.is_forwarded());
        assert_eq!(local, [25, 26, 28, 306, 329, 907, 1007, 7016, 7019, 7035, 7111, 7112, 7114, 7115]);
    }

    #[test]
    fn code_without_a_row_is_rejected() {
        for code in [-1, 4711, request::FORWARDED_FOR, request::REGISTER_USER_TABLE] {
            assert_eq!(row(code).err().map(|error| error.kind()), Some(ErrorKind::Unsupported), "{code}");
        }
    }
}
