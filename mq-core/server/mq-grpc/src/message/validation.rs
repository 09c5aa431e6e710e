//! Checks a message that a client sends, and finds its type. Pure.
//!
//! The limits and codes are those of Apache's proxy. An empty text counts as a field that is not set.

use std::collections::HashMap;
use std::time::Duration;

use mq_grpc_api::time::from_proto_duration;
use mq_grpc_api::v2::{self, Code, MessageType, SystemProperties};
use mq_protocol::lite;
use mq_protocol::properties::name::{DELAY_FROM_COMMIT_MS, WAITED_MS};

use super::reserved::is_reserved;
use crate::rejection::Rejection;

/// The coordinator's limit for the id of a half message. Clients' ids have 34 characters.
const MAX_MESSAGE_ID_BYTES: usize = 255;
const MAX_MESSAGE_GROUP_BYTES: usize = 63;
const MAX_USER_PROPERTIES: usize = 128;
/// Limit of a message's user properties, keys and tag.
const MAX_USER_BYTES: usize = 16 << 10;
/// Limit of a message's user and system properties together. A record has room for 32 KiB, and retries add some.
const MAX_PROPERTY_BYTES: usize = 20 << 10;
const MAX_FIRST_CHECK_DELAY: Duration = Duration::from_secs(3600);
/// How much of a client's text an error repeats.
const MAX_QUOTED_BYTES: usize = 80;

/// The parts of a message that has passed [`validate`]. None of its texts has a character that separates properties.
pub(super) struct ValidMessage<'m> {
    pub(super) message_type: MessageType,
    pub(super) system: &'m SystemProperties,
    pub(super) user_properties: &'m HashMap<String, String>,
    /// The length of all texts together.
    pub(super) property_bytes: usize,
}

pub(super) fn validate(message: &v2::Message, max_body_bytes: usize) -> Result<ValidMessage<'_>, Rejection> {
    let v2::Message { system_properties, user_properties, body, .. } = message;
    let system = system_properties.as_ref().ok_or_else(|| illegal_message_id(""))?;
    check_system_properties(system)?;
    check_user_properties(user_properties)?;
    // A forwarded message has both properties, and asks for no delay.
    let asks_for_delay =
        user_properties.get(DELAY_FROM_COMMIT_MS).is_some_and(|delay| user_properties.get(WAITED_MS) != Some(delay));
    if asks_for_delay && system.message_type() != MessageType::Transaction {
        let rule = "be on a message of the type TRANSACTION";
        return Err(illegal(Code::IllegalMessagePropertyKey, "property", DELAY_FROM_COMMIT_MS, rule));
    }
    let property_bytes = check_property_bytes(system, user_properties)?;
    if body.is_empty() {
        return Err(Rejection::new(Code::MessageBodyEmpty, "message body cannot be empty"));
    }
    if body.len() > max_body_bytes {
        return Err(body_too_large("the body", max_body_bytes));
    }
    Ok(ValidMessage { message_type: message_type(system)?, system, user_properties, property_bytes })
}

pub(super) fn body_too_large(what: &str, limit: usize) -> Rejection {
    let message = format!("{what} takes more than {limit} bytes (maxMessageSize); send it in parts");
    Rejection::new(Code::MessageBodyTooLarge, message)
}

fn check_system_properties(system: &SystemProperties) -> Result<(), Rejection> {
    // A recall handle separates the id from its other parts by a space.
    let id = &system.message_id;
    if id.is_empty() || id.len() > MAX_MESSAGE_ID_BYTES || id.contains(' ') || has_control(id) {
        return Err(illegal_message_id(id));
    }
    let tag = system.tag();
    if !is_plain(tag) || tag.contains('|') {
        return Err(illegal(
            Code::IllegalMessageTag,
            "tag",
            tag,
            "not be blank, and have no | and no control character",
        ));
    }
    if let Some(key) = system.keys.iter().find(|key| !is_plain(key)) {
        return Err(illegal(Code::IllegalMessageKey, "key", key, "not be blank, and have no control character"));
    }
    let group = system.message_group();
    if !is_plain(group) || group.len() > MAX_MESSAGE_GROUP_BYTES {
        let rule = format!("not be blank, and have at most {MAX_MESSAGE_GROUP_BYTES} bytes and no control character");
        return Err(illegal(Code::IllegalMessageGroup, "message group", group, &rule));
    }
    let lite_topic = system.lite_topic();
    if !lite_topic.is_empty() && !lite::is_valid_name(lite_topic) {
        let rule = format!("have at most {} letters, digits, _ and -", lite::MAX_NAME_BYTES);
        return Err(illegal(Code::IllegalLiteTopic, "lite topic", lite_topic, &rule));
    }
    for (what, text) in [("trace context", system.trace_context()), ("born host", system.born_host.as_str())] {
        if has_control(text) {
            return Err(illegal(Code::BadRequest, what, text, "have no control character"));
        }
    }
    let first_check = system.orphaned_transaction_recovery_duration.map_or(Some(Duration::ZERO), from_proto_duration);
    if first_check.is_none_or(|delay| delay > MAX_FIRST_CHECK_DELAY) {
        let limit = MAX_FIRST_CHECK_DELAY.as_secs();
        let message = format!("orphaned_transaction_recovery_duration must be from 0 to {limit} s");
        return Err(Rejection::new(Code::BadRequest, message));
    }
    Ok(())
}

fn check_user_properties(properties: &HashMap<String, String>) -> Result<(), Rejection> {
    if properties.len() > MAX_USER_PROPERTIES {
        let count = properties.len();
        let message = format!("the message has {count} properties, the limit is {MAX_USER_PROPERTIES}");
        return Err(Rejection::new(Code::MessagePropertiesTooLarge, message));
    }
    for (name, value) in properties {
        let rule = if is_reserved(name) {
            "have another name, because the broker uses this one"
        } else if name.is_empty() || has_control(name) || has_control(value) {
            "have a name, and no control character in its name or value"
        } else {
            continue;
        };
        return Err(illegal(Code::IllegalMessagePropertyKey, "property", name, rule));
    }
    Ok(())
}

/// Returns the length of all texts together.
fn check_property_bytes(system: &SystemProperties, properties: &HashMap<String, String>) -> Result<usize, Rejection> {
    let properties = properties.iter().map(|(name, value)| name.len() + value.len());
    let user_bytes = properties.chain(system.keys.iter().map(String::len)).sum::<usize>() + system.tag().len();
    let others =
        [system.message_group(), system.lite_topic(), system.trace_context(), &system.message_id, &system.born_host];
    let all_bytes = user_bytes + others.into_iter().map(str::len).sum::<usize>();
    for (what, bytes, limit) in [
        ("the properties, keys and tag", user_bytes, MAX_USER_BYTES),
        ("all texts, including the trace context and the born host,", all_bytes, MAX_PROPERTY_BYTES),
    ] {
        if bytes > limit {
            let message = format!("{what} take {bytes} bytes, the limit is {limit}; move some of them into the body");
            return Err(Rejection::new(Code::MessagePropertiesTooLarge, message));
        }
    }
    Ok(all_bytes)
}

/// Judges a message by its fields. The type that it names counts only for a transaction, which has no field of its own.
fn message_type(system: &SystemProperties) -> Result<MessageType, Rejection> {
    let by_precedence = [
        (MessageType::Transaction, system.message_type() == MessageType::Transaction),
        (MessageType::Delay, system.delivery_timestamp.is_some()),
        (MessageType::Fifo, !system.message_group().is_empty()),
        (MessageType::Priority, system.priority.is_some_and(|priority| priority >= 0)),
        (MessageType::Lite, !system.lite_topic().is_empty()),
    ];
    let mut types = by_precedence.into_iter().filter_map(|(message_type, applies)| applies.then_some(message_type));
    match (types.next(), types.next_back()) {
        (Some(first @ MessageType::Transaction), Some(other)) | (Some(first), Some(other @ MessageType::Lite)) => {
            let message = format!("a message cannot be both {} and {}", first.as_str_name(), other.as_str_name());
            Err(Rejection::new(Code::MessagePropertyConflictWithType, message))
        }
        (first, _) => Ok(first.unwrap_or(MessageType::Normal)),
    }
}

fn has_control(text: &str) -> bool {
    text.contains(char::is_control)
}

/// Returns true for a text that is not set, or is neither blank nor has a control character.
fn is_plain(text: &str) -> bool {
    text.is_empty() || !(text.trim().is_empty() || has_control(text))
}

fn illegal_message_id(id: &str) -> Rejection {
    let rule = format!("have 1 to {MAX_MESSAGE_ID_BYTES} bytes, without a space or a control character");
    illegal(Code::IllegalMessageId, "message id", id, &rule)
}

fn illegal(code: Code, what: &str, text: &str, rule: &str) -> Rejection {
    let quoted = &text[..text.floor_char_boundary(MAX_QUOTED_BYTES)];
    Rejection::new(code, format!("the {what} {quoted:?} must {rule}"))
}

#[cfg(test)]
pub(super) mod tests {
    use mq_grpc_api::time::{ProtoDuration, from_unix_millis};

    use super::*;

    const MAX_BODY_BYTES: usize = 100;

    pub(crate) type Change = fn(&mut v2::Message);

    /// Returns a plain message with a change.
    pub(crate) fn message(change: Change) -> v2::Message {
        let mut message = v2::Message { body: "paid".into(), ..v2::Message::default() };
        system(&mut message).message_id = "ID".into();
        change(&mut message);
        message
    }

    pub(crate) fn system(message: &mut v2::Message) -> &mut SystemProperties {
        message.system_properties.get_or_insert_default()
    }

    fn property(message: &mut v2::Message, name: &str, value: &str) {
        message.user_properties.insert(name.into(), value.into());
    }

    fn first_check(message: &mut v2::Message, seconds: i64) {
        system(message).orphaned_transaction_recovery_duration = Some(ProtoDuration { seconds, nanos: 0 });
    }

    #[test]
    fn each_broken_rule_has_its_code() {
        let cases: &[(Change, Code)] = &[
            (|_| {}, Code::Ok),
            (|m| m.system_properties = None, Code::IllegalMessageId),
            (|m| system(m).message_id.clear(), Code::IllegalMessageId),
            (|m| system(m).message_id = "a b".into(), Code::IllegalMessageId),
            (|m| system(m).message_id = "a\u{2}".into(), Code::IllegalMessageId),
            (|m| system(m).message_id = "a".repeat(256), Code::IllegalMessageId),
            (|m| system(m).tag = Some(String::new()), Code::Ok),
            (|m| system(m).tag = Some(" ".into()), Code::IllegalMessageTag),
            (|m| system(m).tag = Some("a|b".into()), Code::IllegalMessageTag),
            (|m| system(m).tag = Some("a\n".into()), Code::IllegalMessageTag),
            (|m| system(m).keys = vec!["a".into(), " ".into()], Code::IllegalMessageKey),
            (|m| system(m).keys = vec!["a\u{1}".into()], Code::IllegalMessageKey),
            (|m| system(m).message_group = Some("g".repeat(63)), Code::Ok),
            (|m| system(m).message_group = Some("g".repeat(64)), Code::IllegalMessageGroup),
            (|m| system(m).message_group = Some("组".repeat(40)), Code::IllegalMessageGroup),
            (|m| system(m).message_group = Some("g\t1".into()), Code::IllegalMessageGroup),
            (|m| system(m).lite_topic = Some("r".repeat(64)), Code::Ok),
            (|m| system(m).lite_topic = Some("r".repeat(65)), Code::IllegalLiteTopic),
            (|m| system(m).lite_topic = Some("a$b".into()), Code::IllegalLiteTopic),
            (|m| system(m).trace_context = Some("\u{2}PGROUP\u{1}other".into()), Code::BadRequest),
            (|m| system(m).born_host = "\u{2}PGROUP\u{1}other".into(), Code::BadRequest),
            (|m| first_check(m, 3600), Code::Ok),
            (|m| first_check(m, 3601), Code::BadRequest),
            (|m| first_check(m, -1), Code::BadRequest),
            (|m| property(m, "TRAN_MSG", "true"), Code::IllegalMessagePropertyKey),
            (|m| property(m, "__SHARDINGKEY", "g"), Code::IllegalMessagePropertyKey),
            (|m| property(m, "CHECKBACK_TX_ID", "1"), Code::IllegalMessagePropertyKey),
            (|m| property(m, "CHECKBACK_SENDER_USER", "billing"), Code::IllegalMessagePropertyKey),
            (|m| property(m, "", "v"), Code::IllegalMessagePropertyKey),
            (|m| property(m, "k", "\u{2}DELAY\u{1}3"), Code::IllegalMessagePropertyKey),
            (|m| (0..128).for_each(|n| property(m, &n.to_string(), "v")), Code::Ok),
            (|m| (0..129).for_each(|n| property(m, &n.to_string(), "v")), Code::MessagePropertiesTooLarge),
            (|m| property(m, "k", &"v".repeat(16_000)), Code::Ok),
            (|m| property(m, "k", &"v".repeat(16_384)), Code::MessagePropertiesTooLarge),
            (|m| system(m).keys = vec!["k".repeat(1024); 17], Code::MessagePropertiesTooLarge),
            (|m| system(m).born_host = "h".repeat(20 << 10), Code::MessagePropertiesTooLarge),
            (|m| m.body.clear(), Code::MessageBodyEmpty),
            (|m| m.body = vec![0_u8; MAX_BODY_BYTES].into(), Code::Ok),
            (|m| m.body = vec![0_u8; MAX_BODY_BYTES + 1].into(), Code::MessageBodyTooLarge),
        ];
        for (row, (change, expected)) in cases.iter().enumerate() {
            let rejection = validate(&message(*change), MAX_BODY_BYTES).err();
            assert_eq!(rejection.as_ref().map_or(Code::Ok, |it| it.code), *expected, "row {row}: {rejection:?}");
        }
    }

    #[test]
    fn type_follows_from_the_fields_unless_they_conflict() {
        use MessageType::{Delay, Fifo, Lite, Normal, Priority, Transaction};
        for (fields, expected) in [
            (&[][..], Some(Normal)),
            (&[Transaction], Some(Transaction)),
            (&[Lite], Some(Lite)),
            (&[Priority], Some(Priority)),
            (&[Fifo, Priority], Some(Fifo)),
            (&[Delay, Fifo, Priority], Some(Delay)),
            (&[Transaction, Delay], None),
            (&[Transaction, Fifo], None),
            (&[Transaction, Lite], None),
            (&[Fifo, Lite], None),
            (&[Delay, Priority, Lite], None),
        ] {
            let has = |field: MessageType| fields.contains(&field);
            let system = SystemProperties {
                message_type: if has(Transaction) { Transaction.into() } else { Normal.into() },
                delivery_timestamp: has(Delay).then(|| from_unix_millis(1)),
                message_group: has(Fifo).then(|| "g".into()),
                priority: has(Priority).then_some(0),
                lite_topic: has(Lite).then(|| "room".into()),
                ..SystemProperties::default()
            };
            let found = message_type(&system).map_err(|rejection| rejection.code);
            assert_eq!(found, expected.ok_or(Code::MessagePropertyConflictWithType), "{fields:?}");
        }
    }
}
