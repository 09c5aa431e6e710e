//! Rules for topic and group names, and the names that the system reserves.

/// Topics that a send creates get the queue count and permissions of this topic.
pub const AUTO_CREATE: &str = "TBW102";
pub const SCHEDULE: &str = "SCHEDULE_TOPIC_XXXX";
pub const HALF: &str = "RMQ_SYS_TRANS_HALF_TOPIC";
pub const OP_HALF: &str = "RMQ_SYS_TRANS_OP_HALF_TOPIC";
/// Parked half messages: 15 checks did not settle them, or there was no client to ask.
pub const CHECK_MAX_TIME: &str = "TRANS_CHECK_MAX_TIME_TOPIC";
pub const TIMER: &str = "rmq_sys_wheel_timer";
/// The control records of a replica group: what its replicas have to know besides messages.
pub const CONTROL: &str = "rmq_sys_checkback_state";
pub const TRACE: &str = "RMQ_SYS_TRACE_TOPIC";
pub const SELF_TEST: &str = "SELF_TEST_TOPIC";
pub const BENCHMARK: &str = "BenchmarkTest";
pub const OFFSET_MOVED: &str = "OFFSET_MOVED_EVENT";
pub const RETRY_PREFIX: &str = "%RETRY%";
pub const DLQ_PREFIX: &str = "%DLQ%";
/// The internal group whose offsets record how far the half and OP topics are processed.
pub const TRANSACTION_GROUP: &str = "CID_RMQ_SYS_TRANS";
/// The internal group whose offsets record how far the revive topic is processed.
pub const REVIVE_GROUP: &str = "CID_RMQ_SYS_REVIVE_GROUP";
pub const CLIENT_INNER_PRODUCER: &str = "CLIENT_INNER_PRODUCER";
pub const TOOLS_GROUP: &str = "TOOLS_CONSUMER";
/// Groups for tools and for the broker itself. Every broker has them from its first start.
pub const SYSTEM_GROUPS: [&str; 8] = [
    TOOLS_GROUP,
    TRANSACTION_GROUP,
    "FILTERSRV_CONSUMER",
    "SELF_TEST_C_GROUP",
    "CID_ONS-HTTP-PROXY",
    "CID_ONSAPI_PULL",
    "CID_ONSAPI_PERMISSION",
    "CID_ONSAPI_OWNER",
];
/// The prefix of groups with which a broker reads for itself.
pub const SYSTEM_GROUP_PREFIX: &str = "CID_RMQ_SYS_";

/// The longest name that fits the one-byte length of a V1 record.
pub const MAX_TOPIC_BYTES: usize = 127;
pub const MAX_RETRY_TOPIC_BYTES: usize = 255;
pub const MAX_GROUP_BYTES: usize = 120;

/// Topics that a client must not write to directly.
const NOT_WRITABLE: [&str; 8] = [SCHEDULE, TIMER, CONTROL, HALF, OP_HALF, CHECK_MAX_TIME, SELF_TEST, OFFSET_MOVED];
/// The cluster's name follows.
const REVIVE_PREFIX: &str = "rmq_sys_REVIVE_LOG_";
/// The cluster's name precedes it.
const REPLY_SUFFIX: &str = "_REPLY_TOPIC";

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TopicOrGroupNameError {
    #[error("the {kind} name is empty")]
    Empty { kind: &'static str },
    #[error("the {kind} name takes {bytes} bytes, the limit is {limit}")]
    TooLong { kind: &'static str, bytes: usize, limit: usize },
    #[error("the {kind} name {name:?} may only have letters, digits and % | _ -")]
    Character { kind: &'static str, name: String },
}

pub fn check_topic(name: &str) -> Result<(), TopicOrGroupNameError> {
    let limit = if is_retry(name) || is_dead_letter(name) { MAX_RETRY_TOPIC_BYTES } else { MAX_TOPIC_BYTES };
    check("topic", name, limit)
}

pub fn check_group(name: &str) -> Result<(), TopicOrGroupNameError> {
    check("group", name, MAX_GROUP_BYTES)
}

fn check(kind: &'static str, name: &str, limit: usize) -> Result<(), TopicOrGroupNameError> {
    if name.trim().is_empty() {
        return Err(TopicOrGroupNameError::Empty { kind });
    }
    if name.len() > limit {
        return Err(TopicOrGroupNameError::TooLong { kind, bytes: name.len(), limit });
    }
    if !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"%|_-".contains(&byte)) {
        return Err(TopicOrGroupNameError::Character { kind, name: name.into() });
    }
    Ok(())
}

#[must_use]
pub fn is_writable_by_clients(name: &str) -> bool {
    !NOT_WRITABLE.contains(&name) && !name.starts_with(REVIVE_PREFIX)
}

/// Returns true for topics that every broker has for itself. No tool may change or delete them.
#[must_use]
pub fn is_system(name: &str) -> bool {
    const NAMES: [&str; 9] =
        [AUTO_CREATE, SCHEDULE, BENCHMARK, HALF, OP_HALF, CHECK_MAX_TIME, TRACE, SELF_TEST, OFFSET_MOVED];
    NAMES.contains(&name) || name.starts_with("rmq_sys_")
}

/// Returns true for the topics that a broker names after itself and after its cluster.
#[must_use]
pub fn is_named_after(name: &str, cluster: &str, broker: &str) -> bool {
    name == broker || name.strip_prefix(cluster).is_some_and(|rest| rest.is_empty() || rest == REPLY_SUFFIX)
}

/// Returns true for a topic that this broker creates for itself, or for a group.
#[must_use]
pub fn is_internal(name: &str, cluster: &str, broker: &str) -> bool {
    is_system(name) || is_retry(name) || is_dead_letter(name) || is_named_after(name, cluster, broker)
}

#[must_use]
pub fn is_retry(name: &str) -> bool {
    name.starts_with(RETRY_PREFIX)
}

#[must_use]
pub fn is_dead_letter(name: &str) -> bool {
    name.starts_with(DLQ_PREFIX)
}

/// Returns true for the topics of messages that a consumer has failed to process.
#[must_use]
pub fn is_retry_or_dead_letter(name: &str) -> bool {
    is_retry(name) || is_dead_letter(name)
}

/// Returns true if the group belongs to brokers and tools, not to a user.
#[must_use]
pub fn is_system_group(name: &str) -> bool {
    name.starts_with(SYSTEM_GROUP_PREFIX) || SYSTEM_GROUPS.contains(&name)
}

#[must_use]
pub fn reply_topic(cluster: &str) -> String {
    format!("{cluster}{REPLY_SUFFIX}")
}

#[must_use]
pub fn retry_topic(group: &str) -> String {
    format!("{RETRY_PREFIX}{group}")
}

/// The topic that records a cluster's pops and acknowledgements.
#[must_use]
pub fn revive_topic(cluster: &str) -> String {
    format!("{REVIVE_PREFIX}{cluster}")
}

#[must_use]
pub fn dead_letter_topic(group: &str) -> String {
    format!("{DLQ_PREFIX}{group}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_checked_as_apache_checks_them() {
        let long = "t".repeat(128);
        let retry = format!("%RETRY%{}", "g".repeat(120));
        for (name, ok) in [
            ("order|paid-1_%", true),
            ("", false),
            (" ", false),
            ("a b", false),
            ("订单", false),
            (&long, false),
            (&retry, true),
        ] {
            assert_eq!(check_topic(name).is_ok(), ok, "{name:?}");
        }
        assert!(check_group(&"g".repeat(120)).is_ok());
        assert_eq!(
            check_group(&"g".repeat(121)).expect_err("too long").to_string(),
            "the group name takes 121 bytes, the limit is 120"
        );
    }
}
