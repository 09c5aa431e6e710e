//! The readers of a long life: a tool that reads whole queues, a group that pulls, and a group that pops.

use std::time::Duration;

use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::{GetMinOffset, OffsetResponse, PopMessage, PullMessageResponse};
use mq_protocol::ids::QueueId;
use mq_protocol::record::{self, StoredMessage};
use mq_protocol::topic::TOOLS_GROUP;
use mq_test_support::eventually;

use super::cluster::ShardUnderTest;
use super::model::{MasterIncarnation, QueueContents, QueueName};
use super::plan::{HOUR, LEVELS, PostPullAction, QueueSelector};
use crate::group::{call_ok, call_with_retry};
use crate::harness::{Client, PullBuilder, commit_offset, query_offset};
use crate::pop::{self, PoppedMessage};
use crate::retries;

pub(super) const PULLERS: &str = "pullers";
pub(super) const POPPERS: &str = "poppers";
pub(super) const RETRIES: &str = "%RETRY%pullers";
pub(super) const DEAD_LETTERS: &str = "%DLQ%pullers";

pub(super) fn body_of(stored: &StoredMessage) -> String {
    String::from_utf8(stored.message.body.to_vec()).unwrap()
}

/// Pulls a queue from `next` to its end. Returns the end, and the messages. The model judges the gaps between them.
pub(super) async fn pull_to_end(
    client: &mut Client,
    name: QueueName,
    mut next: u64,
    group: &str,
) -> (u64, Vec<StoredMessage>) {
    let mut messages = Vec::new();
    let end =
        eventually("the queue is read", async || pull_available(client, name, group, &mut next, &mut messages).await)
            .await;
    (end, messages)
}

/// Pulls from `next` for as long as the broker has messages. Returns the end of the queue, or the response that stopped it.
async fn pull_available(
    client: &mut Client,
    name: QueueName,
    group: &str,
    next: &mut u64,
    messages: &mut Vec<StoredMessage>,
) -> Result<u64, String> {
    loop {
        let mut pull = PullBuilder::new(name.0, name.1, next.cast_signed());
        pull.0.consumer_group = group.into();
        let response = call_with_retry(client, pull.command()).await;
        // The broker creates the topics of retries and dead letters when it needs them.
        if response.code == response::TOPIC_NOT_EXIST {
            messages.clear();
            return Ok(0);
        }
        let header: PullMessageResponse = response.header().unwrap_or_else(|_| panic!("{name:?}: {response:?}"));
        let from = *next;
        for stored in record::decode_all(&response.body).unwrap() {
            assert!(stored.queue_offset.0 >= *next, "{name:?} goes back from {next} to {stored:?}");
            *next = stored.queue_offset.0 + 1;
            messages.push(stored);
        }
        *next = (*next).max(header.next_begin_offset.0).max(header.min_offset.0);
        if *next == from && response.remark.as_deref() == Some("OFFSET_TOO_SMALL") {
            // A slave sends a reader to its master, and does not say where a gap ends.
            *next += 1;
        }
        if *next == header.max_offset.0 {
            return Ok(*next);
        }
        if *next == from {
            return Err(format!("{name:?} cannot be read at {next}: {response:?}"));
        }
    }
}

/// Reads a whole queue as a tool does.
pub(super) async fn read_queue(client: &mut Client, name: QueueName) -> QueueContents {
    let header = GetMinOffset { topic: name.0.into(), queue_id: QueueId(name.1), bname: None };
    let first = call_ok(client, Command::request_with(request::GET_MIN_OFFSET, &header)).await;
    let (end, messages) =
        pull_to_end(client, name, first.header::<OffsetResponse>().unwrap().offset.0, TOOLS_GROUP).await;
    let log_offsets = messages.iter().map(|stored| stored.log_offset.0).collect();
    let bodies = messages.iter().map(|stored| (stored.queue_offset.0, body_of(stored))).collect();
    QueueContents { end, bodies, log_offsets }
}

/// Makes a pop of one message.
fn pop_header(topic: &str, invisible_for: Duration) -> PopMessage {
    let invisible_time = invisible_for.as_millis().try_into().unwrap();
    PopMessage { invisible_time, max_msg_nums: 1, ..pop::pop(POPPERS, topic) }
}

impl ShardUnderTest {
    /// Gives both groups an offset in a new topic, so that they need its messages. A tool's commit survives a kill.
    pub(super) async fn subscribe(&mut self, topic: &str) {
        let mut tool = self.shard.connect().await;
        for group in [PULLERS, POPPERS] {
            call_ok(&mut tool, commit_offset(group, topic, 0, 0)).await;
        }
    }

    /// Plays a consumer that is started, reads one queue from the group's offset to its end, and commits.
    pub(super) async fn pull(&mut self, target: QueueSelector, then: PostPullAction) {
        let name = self.queue_of(target);
        let offset = self.committed_offset(name).await;
        self.observe().await;
        self.model.check_offset(name, offset, self.shard.term().await).unwrap_or_else(|error| panic!("{error}"));
        let (end, messages) = pull_to_end(&mut self.client, name, offset, PULLERS).await;
        let received: Vec<u64> = messages.iter().map(|stored| stored.queue_offset.0).collect();
        self.model.check_skip(name, offset..end, &received).unwrap_or_else(|error| panic!("{error}"));
        match (then, messages.last()) {
            (PostPullAction::SeekBack, Some(_)) => {
                self.commit(name, end).await;
                pull_to_end(&mut self.client, name, end - 1, PULLERS).await;
                self.commit(name, end - 1).await;
                let offset = self.committed_offset(name).await;
                let term = self.shard.term().await;
                return self.model.check_offset(name, offset, term).unwrap_or_else(|error| panic!("{error}"));
            }
            (PostPullAction::Retry(level), Some(last)) => self.send_back(name, last, Some(level)).await,
            (PostPullAction::DeadLetter, Some(last)) => self.send_back(name, last, None).await,
            _ => {}
        }
        self.commit(name, end).await;
    }

    async fn committed_offset(&mut self, (topic, queue): QueueName) -> u64 {
        let response = call_with_retry(&mut self.client, query_offset(PULLERS, topic, queue, None)).await;
        if response.code == response::QUERY_NOT_FOUND {
            // Java's client then starts at the end.
            return read_queue(&mut self.client, (topic, queue)).await.end;
        }
        response.header::<OffsetResponse>().unwrap_or_else(|_| panic!("{response:?}")).offset.0
    }

    async fn commit(&mut self, name: QueueName, offset: u64) {
        let term = self.shard.term().await;
        let response =
            call_with_retry(&mut self.client, commit_offset(PULLERS, name.0, name.1, offset.cast_signed())).await;
        // A new master does not know which consumer has the queue.
        assert!(response.code == response::SUCCESS || term != self.shard.term().await, "{response:?}");
        self.model.commit(name, offset, term);
    }

    /// Sends a message back for a retry after a delay level, or else to the dead letters.
    async fn send_back(&mut self, from: QueueName, stored: &StoredMessage, level: Option<usize>) {
        let body = body_of(stored);
        if self.model.may_be_gone(&body) && !self.model.is_needed(from, stored.queue_offset.0) {
            return;
        }
        let wire_level = level.map_or(-1, |level| i32::try_from(level).unwrap() + 1);
        let (_, in_doubt) = self.store(retries::back(stored.log_offset, PULLERS, wire_level, None)).await;
        let topic = if level.is_some() { RETRIES } else { DEAD_LETTERS };
        self.expect((topic, 0), &body, level.map(|level| LEVELS[level]), in_doubt);
    }

    /// Pops a message, and acknowledges it unless it `abandons` it for some time. Returns false if there is none.
    pub(super) async fn pop_one(&mut self, topic: &'static str, abandons: Option<Duration>) -> bool {
        let header = pop_header(topic, abandons.unwrap_or(HOUR));
        let term = self.shard.term().await;
        let response = call_with_retry(&mut self.client, pop::command(&header)).await;
        let Some(popped) = pop::messages(&header, &response).pop() else { return false };
        self.handle_popped(&popped, term, abandons).await;
        true
    }

    /// Pops messages until there is none, or a pop fails. It reads no queue, so it works while the bucket does not.
    pub(super) async fn pop_available(&mut self, topic: &str) -> Vec<(PoppedMessage, MasterIncarnation)> {
        let header = pop_header(topic, HOUR);
        let mut all = Vec::new();
        loop {
            let term = self.shard.term().await;
            let response = self.client.call(pop::command(&header)).await;
            if response.code == response::SERVICE_NOT_AVAILABLE {
                return all;
            }
            let Some(popped) = pop::messages(&header, &response).pop() else { return all };
            all.push((popped, term));
        }
    }

    /// Explains a popped message by the model, and acknowledges it unless the consumer `abandons` it.
    pub(super) async fn handle_popped(
        &mut self,
        popped: &PoppedMessage,
        term: MasterIncarnation,
        abandons: Option<Duration>,
    ) {
        // The message may have arrived since the queues were read last.
        self.observe().await;
        self.model.pop(popped.body(), term, abandons).unwrap_or_else(|error| panic!("{error}"));
        if abandons.is_none() {
            call_ok(&mut self.client, popped.ack()).await;
        }
    }
}
