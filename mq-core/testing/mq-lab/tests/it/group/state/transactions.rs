//! Half messages in each state, and what operators did to them.

use anyhow::{Context, Result, ensure};
use mq_lab::group::{ReplicaGroup, succeeded};
use mq_protocol::body::{
    self, HalfMessageRow, HeartbeatData, ProducerData, TxnActionRequest, TxnDetails, TxnListQuery, TxnPage,
    TxnSelector, TxnState, TxnVerdict,
};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::{EndTransaction, SendMessageResponse};
use mq_protocol::message_id::parse_offset_id;
use mq_protocol::properties::{Properties, name};
use mq_protocol::sys_flag::{TRANSACTION_COMMIT, TRANSACTION_PREPARED, TRANSACTION_ROLLBACK};
use mq_test_support::BlockingFrameClient;
use serde_json::Value;

use super::{StateCheckFn, TIMEOUT, call, has_exactly, new_topic, send_request};

const CHECKS: u32 = 3;

/// A stored half message. Its producer group has the name of its topic, and its body is its transaction's id.
struct HalfMessage {
    topic: String,
    id: &'static str,
    stored: SendMessageResponse,
}

impl HalfMessage {
    fn send(group: &ReplicaGroup, topic: &str, id: &'static str, max_checks: &str) -> Result<Self> {
        let properties = [
            (name::UNIQ_KEY, id),
            (name::TRANSACTION_PREPARED, "true"),
            (name::PRODUCER_GROUP, topic),
            (name::MAX_CHECKS, max_checks),
        ];
        let properties: Properties = properties.into_iter().map(|(name, value)| (name, value.to_owned())).collect();
        let stored = call(group, send_request(topic, id, &properties, TRANSACTION_PREPARED))?.header()?;
        Ok(Self { topic: topic.to_owned(), id, stored })
    }

    fn end(&self, group: &ReplicaGroup, verdict: i32) -> Result<Command> {
        let header = EndTransaction {
            topic: Some(self.topic.as_str().into()),
            producer_group: self.topic.as_str().into(),
            tran_state_table_offset: self.stored.queue_offset,
            commit_log_offset: parse_offset_id(&self.stored.msg_id).unwrap().1,
            commit_or_rollback: verdict,
            from_transaction_check: None,
            msg_id: Some(self.id.into()),
            transaction_id: Some(self.id.into()),
            bname: None,
        };
        group.call_master(Command::request_with(request::END_TRANSACTION, &header))
    }

    fn assert_rejects(&self, group: &ReplicaGroup, verdict: i32) -> Result<()> {
        let code = self.end(group, verdict)?.code;
        assert_ne!(code, response::SUCCESS, "{} of {} takes a second outcome", self.id, self.topic);
        ensure!(code == response::ILLEGAL_OPERATION, "a verdict for {} gets code {code}", self.id);
        Ok(())
    }

    fn show(&self, group: &ReplicaGroup) -> Result<HalfMessageRow> {
        let name = TxnSelector { half: Some(self.stored.queue_offset.0), ..TxnSelector::default() };
        let response = call(group, Command::request(request::TXN_SHOW).with_body(body::to_json(&name)))?;
        Ok(body::from_json::<TxnDetails>("half", &response.body)?.half)
    }
}

/// Connects a producer of a group. It gets checks, and responds to none.
fn producer(group: &ReplicaGroup, producers: &str) -> Result<BlockingFrameClient> {
    let mut peer = BlockingFrameClient::connect(group.replicas()[group.master()?])?;
    let producer = ProducerData { group_name: producers.into(), ..ProducerData::default() };
    let data = HeartbeatData { client_id: "silent".into(), producer_data_set: vec![producer], ..Default::default() };
    succeeded(peer.call(Command::request(request::HEART_BEAT).with_body(body::to_json(&data)), TIMEOUT)?)?;
    Ok(peer)
}

fn parked_ids(group: &ReplicaGroup, topic: &str) -> Result<Vec<String>> {
    let query = TxnListQuery { parked: true, topic: Some(topic.into()), ..TxnListQuery::default() };
    let response = call(group, Command::request(request::TXN_LIST).with_body(body::to_json(&query)))?;
    Ok(body::from_json::<TxnPage>("page", &response.body)?.rows.into_iter().map(|row| row.transaction_id).collect())
}

pub(super) fn outcomes(group: &ReplicaGroup, name: &str) -> Result<StateCheckFn> {
    let topic = new_topic(group, "halves", name)?;
    let committed = HalfMessage::send(group, &topic, "committed", "1000")?;
    let rolled_back = HalfMessage::send(group, &topic, "rolled-back", "1000")?;
    let ended_later = HalfMessage::send(group, &topic, "ended-later", "1000")?;
    let open = HalfMessage::send(group, &topic, "open", "1000")?;
    let parked = HalfMessage::send(group, &topic, "parked", "1")?;
    succeeded(committed.end(group, TRANSACTION_COMMIT)?)?;
    succeeded(rolled_back.end(group, TRANSACTION_ROLLBACK)?)?;
    // The count cannot grow once this producer has gone, so a master that forgets it cannot catch up.
    let mut silent = producer(group, &topic)?;
    while open.show(group)?.checks < Some(CHECKS) || parked_ids(group, &topic)?.is_empty() {
        silent.receive(TIMEOUT)?.context("no check comes")?;
    }
    Ok(Box::new(move |group| {
        let shown = open.show(group)?;
        assert!(shown.state == TxnState::Open && shown.checks >= Some(CHECKS), "{shown:?}");
        assert_eq!(parked_ids(group, &topic)?, ["parked"]);
        parked.assert_rejects(group, TRANSACTION_COMMIT)?;
        rolled_back.assert_rejects(group, TRANSACTION_COMMIT)?;
        committed.assert_rejects(group, TRANSACTION_ROLLBACK)?;
        succeeded(committed.end(group, TRANSACTION_COMMIT)?)?;
        succeeded(ended_later.end(group, TRANSACTION_COMMIT)?)?;
        has_exactly(group, &topic, &["committed", "ended-later"])
    }))
}

pub(super) fn audit(group: &ReplicaGroup, name: &str) -> Result<StateCheckFn> {
    let topic = new_topic(group, "audited", name)?;
    let half = HalfMessage::send(group, &topic, "resolved", "1000")?;
    let action = TxnActionRequest {
        half: Some(half.stored.queue_offset.0),
        parked: None,
        confirm: half.id.into(),
        verdict: Some(TxnVerdict::Commit),
        by: "ada".into(),
    };
    call(group, Command::request(request::TXN_RESOLVE).with_body(body::to_json(&action)))?;
    Ok(Box::new(move |group| {
        let text = std::fs::read_to_string(group.store(group.master()?).join("checkback/audit.jsonl"))?;
        let lines = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        // One line announces the action, and one has its outcome.
        let count = lines.filter(|line| line["group"] == topic.as_str()).count();
        assert!(count <= 2, "the master's audit has {count} lines about {topic}:\n{text}");
        ensure!(count == 2, "the master's audit has {count} lines about {topic}:\n{text}");
        has_exactly(group, &topic, &["resolved"])
    }))
}
