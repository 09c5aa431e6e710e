//! The producer of a long life: it sends messages of every kind, responds to checkbacks, and tells the model what to expect.

use std::collections::BTreeMap;
use std::time::Duration;

use mq_protocol::batch::{self, BatchItem};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::{CheckTransactionState, EndTransaction, SendMessageResponse};
use mq_protocol::ids::{LogOffset, QueueOffset};
use mq_protocol::message_id::parse_offset_id;
use mq_protocol::record::StoredMessage;
use mq_protocol::sys_flag::{TRANSACTION_COMMIT, TRANSACTION_ROLLBACK};
use mq_test_support::eventually;

use super::cluster::ShardUnderTest;
use super::model::QueueName;
use super::plan::{LEVELS, MessageKind, QueueSelector, Verdict};
use crate::group::{call_ok, call_with_retry};
use crate::harness::SendBuilder;

pub(super) const PRODUCERS: &str = "producers";
const REUSED_ID: &str = "reused";
/// The test waits for the checkback of a transaction that has been open for this long.
const CHECK_DUE_AFTER: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct ModelCheckedProducer {
    sent: u32,
    /// The service's database: the verdict of the last transaction with each body.
    verdicts: BTreeMap<String, Verdict>,
    open: Vec<UnendedTransaction>,
}

struct UnendedTransaction {
    body: String,
    id: String,
    to: QueueName,
    half: (QueueOffset, LogOffset),
    began: Duration,
    /// False once its topic was deleted.
    must_publish: bool,
}

impl ModelCheckedProducer {
    /// Notes that the topic of some open transactions was deleted.
    pub(super) fn abandon(&mut self, topic: &str) {
        self.open.iter_mut().for_each(|transaction| transaction.must_publish &= transaction.to.0 != topic);
    }
}

/// Makes END_TRANSACTION as Java's client does.
fn end(id: &str, (offset, log_offset): (QueueOffset, LogOffset), verdict: Verdict, is_check: bool) -> Command {
    let header = EndTransaction {
        topic: None,
        producer_group: PRODUCERS.into(),
        tran_state_table_offset: offset,
        commit_log_offset: log_offset,
        commit_or_rollback: if verdict == Verdict::Commit { TRANSACTION_COMMIT } else { TRANSACTION_ROLLBACK },
        from_transaction_check: Some(is_check),
        msg_id: Some(id.into()),
        transaction_id: Some(id.into()),
        bname: None,
    };
    Command::request_with(request::END_TRANSACTION, &header)
}

impl ShardUnderTest {
    pub(super) fn queue_of(&self, target: QueueSelector) -> QueueName {
        (target.topic, target.queue % self.model.queue_count(target.topic))
    }

    pub(super) async fn send(&mut self, target: QueueSelector, kind: MessageKind, reuses_id: bool) {
        self.producer.sent += 1;
        let body = format!("{kind:?} {}", self.producer.sent);
        let id = if reuses_id { REUSED_ID.to_owned() } else { format!("id-{}", self.producer.sent) };
        let to = self.queue_of(target);
        let mut send = SendBuilder::to(to.0).body(body.clone()).property("UNIQ_KEY", id.clone());
        send.header.queue_id = to.1.cast_signed();
        let (send, bodies, delay) = match kind {
            MessageKind::Plain => (send, vec![body], None),
            MessageKind::Level(level) => {
                (send.property("DELAY", (level + 1).to_string()), vec![body], Some(LEVELS[level]))
            }
            MessageKind::Timer(delay) => {
                (send.property("TIMER_DELAY_SEC", delay.as_secs().to_string()), vec![body], Some(delay))
            }
            MessageKind::Batch => {
                let bodies = ["a", "b"].map(|part| format!("{body}{part}"));
                let items = bodies.clone().map(|body| BatchItem { flag: 0, body: body.into(), properties: "".into() });
                let batch =
                    SendBuilder { code: request::SEND_BATCH_MESSAGE, ..send }.body(batch::encode(&items).unwrap());
                (batch, bodies.into(), None)
            }
            MessageKind::OpenTransaction(verdict) => {
                self.begin(send, to, &id, verdict).await;
                return;
            }
            MessageKind::Transaction(verdict) => return self.transact(send, to, &id, &[verdict]).await,
            MessageKind::SameObjectTwice(first, second) => return self.transact(send, to, &id, &[first, second]).await,
        };
        let (_, in_doubt) = self.store(send.command()).await;
        for body in bodies {
            self.expect(to, &body, delay, in_doubt);
        }
    }

    /// Repeats a request until it succeeds. Also returns the number of attempts that an election has left in doubt.
    pub(super) async fn store(&mut self, request: Command) -> (Command, usize) {
        let mut in_doubt = 0;
        let response = eventually("the request is accepted", async || {
            let response = self.client.call(request.clone()).await;
            if response.code == response::SUCCESS {
                return Ok(response);
            }
            assert_eq!(response.code, response::SERVICE_NOT_AVAILABLE, "{:?}", response.remark);
            let remark = response.remark.unwrap_or_default();
            in_doubt += usize::from(remark.contains("[IN_DOUBT]"));
            Err(remark)
        })
        .await;
        (response, in_doubt)
    }

    /// Expects a message once, and allows a copy for each attempt that is in doubt.
    pub(super) fn expect(&mut self, to: QueueName, body: &str, delay: Option<Duration>, in_doubt: usize) {
        (0..=in_doubt).for_each(|copy| self.model.expect(to, body, delay, copy == 0));
    }

    /// Sends a half message. Returns false if an attempt is in doubt, which may have left another one.
    async fn begin(&mut self, send: SendBuilder, to: QueueName, id: &str, verdict: Verdict) -> bool {
        let body = String::from_utf8(send.body.to_vec()).unwrap();
        let (response, in_doubt) = self.store(send.half(id).command()).await;
        if verdict == Verdict::Commit {
            (0..in_doubt).for_each(|_| self.model.expect(to, &body, None, false));
        }
        let sent: SendMessageResponse = response.header().unwrap();
        let half = (sent.queue_offset, parse_offset_id(&sent.msg_id).unwrap().1);
        self.producer.verdicts.insert(body.clone(), verdict);
        self.producer.open.push(UnendedTransaction {
            body,
            id: id.to_owned(),
            to,
            half,
            began: self.model.now,
            must_publish: true,
        });
        in_doubt == 0
    }

    async fn transact(&mut self, send: SendBuilder, to: QueueName, id: &str, verdicts: &[Verdict]) {
        for verdict in verdicts {
            let is_certain = self.begin(send.clone(), to, id, *verdict).await;
            self.end_transaction(self.producer.open.len() - 1, None).await;
            if !is_certain {
                // The database has one verdict for each body, and a checkback may still ask for this one.
                break;
            }
        }
    }

    pub(super) async fn end_oldest_transaction(&mut self) {
        if !self.producer.open.is_empty() {
            self.end_transaction(0, None).await;
        }
    }

    /// Ends an open transaction. `checked` has the offsets that a checkback has named.
    async fn end_transaction(&mut self, position: usize, checked: Option<(QueueOffset, LogOffset)>) {
        let UnendedTransaction { body, id, to, half, must_publish, .. } = self.producer.open.remove(position);
        let verdict = self.producer.verdicts[&body];
        call_ok(&mut self.client, end(&id, checked.unwrap_or(half), verdict, checked.is_some())).await;
        if verdict == Verdict::Commit {
            self.model.expect(to, &body, None, must_publish);
        }
    }

    pub(super) async fn respond_to_checkbacks(&mut self) {
        while let Some(check) = self.client.take_request(request::CHECK_TRANSACTION_STATE) {
            let header: CheckTransactionState = check.header().unwrap();
            let half = (header.tran_state_table_offset, header.commit_log_offset);
            let body = String::from_utf8(StoredMessage::decode(&check.body).unwrap().message.body.to_vec()).unwrap();
            if let Some(position) = self.producer.open.iter().position(|transaction| transaction.body == body) {
                self.end_transaction(position, Some(half)).await;
            } else {
                let request = end(&header.msg_id.unwrap(), half, self.producer.verdicts[&body], true);
                call_with_retry(&mut self.client, request).await;
            }
        }
    }

    /// Returns the body of a transaction that the broker should have checked by now.
    pub(super) fn unchecked_transaction(&self) -> Option<&str> {
        let is_due = |transaction: &&UnendedTransaction| transaction.began + CHECK_DUE_AFTER <= self.model.now;
        self.producer.open.iter().find(is_due).map(|transaction| transaction.body.as_str())
    }
}
