//! What a broker knows about consumers: offsets, queue locks, and popped messages.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use mq_admin::OffsetResetTarget;
use mq_client::{MessageQueue, UnixMillis};
use mq_lab::group::{BROKER_NAME, ReplicaGroup, succeeded};
use mq_protocol::body::{self, LockBatchRequestBody, LockedQueues, SubscriptionGroupConfig};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::{
    AckMessage, OffsetResponse, PopMessage, PopMessageResponse, QueryConsumerOffset, UpdateConsumerOffset,
};
use mq_protocol::ids::QueueId;
use mq_protocol::pop::{PopTopicKind, ReceiptHandle};
use mq_protocol::record::decode_all;

use super::{StateCheckFn, admin, call, has_exactly, new_topic, send};

pub(super) const LOCKED_TOPIC: &str = "locked";
const HOUR: Duration = Duration::from_secs(3600);
const SHORT_POP: Duration = Duration::from_secs(3);
/// A lock expires after 60 s.
const MIN_LOCK_LIFETIME: Duration = Duration::from_secs(55);

pub(super) fn new_group(group: &ReplicaGroup, consumers: &str) -> Result<()> {
    let settings = SubscriptionGroupConfig { group_name: consumers.into(), ..SubscriptionGroupConfig::default() };
    admin(group, async |admin| Ok(admin.put_group(&settings).await?))
}

/// Creates a topic with these messages, and a consumer group of the same name.
fn filled_topic(group: &ReplicaGroup, kind: &str, name: &str, bodies: &[&str]) -> Result<String> {
    let topic = new_topic(group, kind, name)?;
    new_group(group, &topic)?;
    bodies.iter().try_for_each(|body| send(group, &topic, body).map(drop))?;
    Ok(topic)
}

fn committed(group: &ReplicaGroup, consumers: &str, topic: &str) -> Result<Option<u64>> {
    let header = QueryConsumerOffset {
        consumer_group: consumers.into(),
        topic: topic.into(),
        queue_id: QueueId(0),
        set_zero_if_not_found: Some(false),
        bname: None,
    };
    match group.call_master(Command::request_with(request::QUERY_CONSUMER_OFFSET, &header))? {
        response if response.code == response::QUERY_NOT_FOUND => Ok(None),
        response => Ok(Some(succeeded(response)?.header::<OffsetResponse>()?.offset.0)),
    }
}

pub(super) fn offsets(group: &ReplicaGroup, name: &str) -> Result<StateCheckFn> {
    let topic = filled_topic(group, "offsets", name, &["0", "1", "2", "3", "4"])?;
    let names = ["plain", "back", "ahead"].map(|kind| format!("{kind}-{name}"));
    for consumers in &names {
        new_group(group, consumers)?;
        let header = UpdateConsumerOffset {
            consumer_group: consumers.as_str().into(),
            topic: topic.as_str().into(),
            queue_id: QueueId(0),
            commit_offset: 3,
            bname: None,
        };
        call(group, Command::request_with(request::UPDATE_CONSUMER_OFFSET, &header))?;
    }
    admin(group, async |admin| {
        admin.reset(&names[1], &topic, OffsetResetTarget::Time(UnixMillis(1))).await?;
        Ok(admin.reset(&names[2], &topic, OffsetResetTarget::End).await?)
    })?;
    Ok(Box::new(move |group| {
        for (consumers, expected) in names.iter().zip([3, 0, 5]) {
            assert_eq!(committed(group, consumers, &topic)?, Some(expected), "{consumers}");
        }
        Ok(())
    }))
}

/// Returns true if the client holds the group's one queue now.
pub(super) fn lock(group: &ReplicaGroup, consumers: &str, client: &str) -> Result<bool> {
    let queue = MessageQueue { topic: LOCKED_TOPIC.into(), broker_name: BROKER_NAME.into(), queue_id: 0 };
    let request = LockBatchRequestBody {
        client_id: client.into(),
        consumer_group: consumers.into(),
        mq_set: vec![queue],
        only_this_broker: false,
    };
    let response = call(group, Command::request(request::LOCK_BATCH_MQ).with_body(body::to_json(&request)))?;
    Ok(!body::from_json::<LockedQueues>("locks", &response.body)?.locked.is_empty())
}

pub(super) fn locks(group: &ReplicaGroup, name: &str) -> Result<StateCheckFn> {
    let consumers = format!("locking-{name}");
    new_group(group, &consumers)?;
    let locked = Instant::now();
    assert!(lock(group, &consumers, "holder")?);
    Ok(Box::new(move |group| {
        let is_taken_away = lock(group, &consumers, "rival")?;
        assert!(!is_taken_away || locked.elapsed() > MIN_LOCK_LIFETIME, "two clients of {consumers} hold one queue");
        Ok(())
    }))
}

/// Pops from a topic, for the consumer group of the same name. An orderly pop has an attempt id, with which it can be repeated.
fn pop(
    group: &ReplicaGroup,
    topic: &str,
    max_messages: i32,
    time: Duration,
    attempt: Option<&str>,
) -> Result<Vec<(String, ReceiptHandle)>> {
    let header = PopMessage {
        max_msg_nums: max_messages,
        order: Some(attempt.is_some()),
        attempt_id: attempt.map(Into::into),
        ..PopMessage::new(topic.into(), topic.into(), time.as_millis() as i64)
    };
    let response = group.call_master(Command::request_with(request::POP_MESSAGE, &header))?;
    if [response::POLLING_TIMEOUT, response::PULL_NOT_FOUND].contains(&response.code) {
        return Ok(Vec::new());
    }
    let response = succeeded(response)?;
    let PopMessageResponse { pop_time, invisible_time, revive_qid, .. } = response.header()?;
    let records = decode_all(&response.body)?;
    let handle = |offset| ReceiptHandle {
        start_offset: records[0].queue_offset,
        pop_time,
        invisible_time,
        revive_qid,
        mark: PopTopicKind::Normal,
        broker_name: BROKER_NAME.into(),
        queue_id: QueueId(0),
        offset: Some(offset),
        log_offset: None,
        lite_topic: None,
    };
    Ok(records.iter().map(|it| (String::from_utf8_lossy(&it.message.body).into(), handle(it.queue_offset))).collect())
}

fn acknowledge(group: &ReplicaGroup, topic: &str, (_, handle): &(String, ReceiptHandle)) -> Result<()> {
    let header = AckMessage {
        consumer_group: topic.into(),
        topic: topic.into(),
        queue_id: 0,
        extra_info: handle.to_string().into(),
        offset: handle.offset.unwrap().0 as i64,
        bname: None,
    };
    call(group, Command::request_with(request::ACK_MESSAGE, &header)).map(drop)
}

fn bodies(popped: &[(String, ReceiptHandle)]) -> Vec<&str> {
    popped.iter().map(|(body, _)| body.as_str()).collect()
}

pub(super) fn pops(group: &ReplicaGroup, name: &str) -> Result<StateCheckFn> {
    let topic = filled_topic(group, "pops", name, &["in flight", "acknowledged", "expires"])?;
    ensure!(bodies(&pop(group, &topic, 1, HOUR, None)?) == ["in flight"]);
    let began = Instant::now();
    let popped = pop(group, &topic, 2, SHORT_POP, None)?;
    ensure!(bodies(&popped) == ["acknowledged", "expires"]);
    acknowledge(group, &topic, &popped[0])?;
    ensure!(began.elapsed() < SHORT_POP, "the acknowledgement came too late");
    let mut has_come_again = false;
    Ok(Box::new(move |group| {
        has_exactly(group, &PopTopicKind::RetryV2.topic(&topic, &topic), &["expires"])?;
        for body in bodies(&pop(group, &topic, 32, HOUR, None)?) {
            assert!(body == "expires" && !has_come_again, "{topic} gives {body:?} once too often");
            has_come_again = true;
        }
        Ok(())
    }))
}

pub(super) fn orderly_pops(group: &ReplicaGroup, name: &str) -> Result<StateCheckFn> {
    let topic = filled_topic(group, "orderly", name, &["first", "second", "third", "fourth"])?;
    let first = pop(group, &topic, 1, HOUR, Some("first"))?;
    ensure!(bodies(&first) == ["first"]);
    acknowledge(group, &topic, &first[0])?;
    let second = pop(group, &topic, 1, HOUR, Some("second"))?;
    ensure!(bodies(&second) == ["second"]);
    let mut is_second_held = true;
    Ok(Box::new(move |group| {
        if is_second_held {
            let popped = pop(group, &topic, 1, HOUR, Some("rival"))?;
            assert!(popped.is_empty(), "{topic} gives {popped:?} while its second message is not acknowledged");
            is_second_held = false;
        }
        // The handle is the old master's. An unexpected election may take this acknowledgement back, so each check repeats it.
        acknowledge(group, &topic, &second[0])?;
        let popped = pop(group, &topic, 1, HOUR, Some("third"))?;
        ensure!(!popped.is_empty(), "{topic} is still blocked");
        assert_eq!(bodies(&popped), ["third"]);
        Ok(())
    }))
}
