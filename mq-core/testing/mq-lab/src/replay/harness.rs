//! The participants of a scenario: producers that send half messages and verdicts and receive checks, and a reader of
//! visible messages. They block, and speak the wire protocol.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail};
use mq_protocol::body::{self, HeartbeatData, ProducerData, TxnListQuery, TxnPage};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::{
    CheckTransactionState, EndTransaction, PullMessage, QueryMessage, SendMessage, SendMessageResponse,
};
use mq_protocol::ids::{LogOffset, QueueId, QueueOffset, UnixMillis};
use mq_protocol::message_id::parse_offset_id;
use mq_protocol::properties::{Properties, name};
use mq_protocol::record::{StoredMessage, decode_all};
use mq_protocol::sys_flag::{self, transaction_bits};
use mq_protocol::topic;
use mq_test_support::BlockingFrameClient;

use super::BrokerSettingsPreset;

/// The brokers' `transactionCheckInterval`.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The limit for events that must happen, also on a slow machine.
pub(super) const TIMEOUT: Duration = Duration::from_secs(90);
/// How long to wait for events that must not happen: longer than all checks of the short settings.
pub(super) const QUIET_PERIOD: Duration = Duration::from_secs(8);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const READERS: &str = "replay-readers";

pub struct ReplayHarness {
    pub broker: SocketAddr,
    pub profile: BrokerSettingsPreset,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TransactionVerdict {
    Commit,
    Rollback,
    Unknown,
}

impl TransactionVerdict {
    fn bits(self) -> i32 {
        match self {
            Self::Commit => sys_flag::TRANSACTION_COMMIT,
            Self::Rollback => sys_flag::TRANSACTION_ROLLBACK,
            Self::Unknown => sys_flag::TRANSACTION_NONE,
        }
    }
}

/// A half message, as its sender or a check identifies it.
#[derive(Clone, Debug)]
pub(super) struct HalfMessage {
    pub(super) key: String,
    half_offset: QueueOffset,
    pub(super) log_offset: LogOffset,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct BrokerResponse {
    pub(super) code: i32,
    remark: String,
}

impl BrokerResponse {
    pub(super) fn is_success(&self) -> bool {
        self.code == response::SUCCESS
    }
}

impl std::fmt::Display for BrokerResponse {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.is_success() { f.write_str("accepted") } else { write!(f, "rejected ({})", self.code) }
    }
}

impl ReplayHarness {
    pub(super) fn producer(&self, group: &str, client: &str) -> Result<Producer> {
        let peer = BlockingFrameClient::connect(self.broker)?;
        let mut producer = Producer { peer, group: group.into(), checks: VecDeque::new() };
        let data = HeartbeatData {
            client_id: format!("127.0.0.1@{client}"),
            producer_data_set: vec![ProducerData { group_name: group.into(), ..ProducerData::default() }],
            ..HeartbeatData::default()
        };
        let response = producer.call(Command::request(request::HEART_BEAT).with_body(body::to_json(&data)))?;
        if response.code != response::SUCCESS {
            bail!("the heartbeat of {group} is rejected: {response:?}");
        }
        Ok(producer)
    }

    /// The bodies of all visible messages of a topic.
    pub(super) fn visible(&self, topic: &str) -> Result<Vec<Vec<u8>>> {
        let mut peer = BlockingFrameClient::connect(self.broker)?;
        let mut bodies = Vec::new();
        loop {
            let header = PullMessage::new(READERS.into(), topic.into(), QueueId(0), bodies.len() as i64);
            let response = peer.call(Command::request_with(request::PULL_MESSAGE, &header), TIMEOUT)?;
            match response.code {
                response::SUCCESS => {
                    let messages = decode_all(&response.body).context("a pull's messages")?;
                    bodies.extend(messages.into_iter().map(|stored| stored.message.body.to_vec()));
                }
                response::PULL_NOT_FOUND | response::PULL_RETRY_IMMEDIATELY => return Ok(bodies),
                response::PULL_OFFSET_MOVED | response::TOPIC_NOT_EXIST => return Ok(bodies),
                code => bail!("pull of {topic}: code {code}, {:?}", response.remark),
            }
        }
    }

    /// The number of messages in the topic, once it has been stable for a while.
    pub(super) fn copies(&self, topic: &str) -> Result<usize> {
        let mut copies = self.visible(topic)?.len();
        let mut since = Instant::now();
        while since.elapsed() < QUIET_PERIOD {
            sleep(POLL_INTERVAL);
            let now = self.visible(topic)?.len();
            if now != copies {
                (copies, since) = (now, Instant::now());
            }
        }
        Ok(copies)
    }

    pub(super) fn becomes_visible(&self, topic: &str) -> Result<bool> {
        wait_for(TIMEOUT, || Ok(!self.visible(topic)?.is_empty()))
    }

    /// Returns true once the half message is parked, in the topic for operators.
    pub(super) fn is_parked(&self, body: &str) -> Result<bool> {
        Ok(self.visible(topic::CHECK_MAX_TIME)?.iter().any(|parked| parked == body.as_bytes()))
    }

    /// Unique keys of a group's half messages without a verdict. `None` if the broker has no such request.
    pub(super) fn open_half_messages(&self, group: &str) -> Result<Option<Vec<String>>> {
        let query = TxnListQuery { group: Some(group.into()), ..TxnListQuery::default() };
        let command = Command::request(request::TXN_LIST).with_body(body::to_json(&query));
        let response = BlockingFrameClient::connect(self.broker)?.call(command, TIMEOUT)?;
        match response.code {
            response::SUCCESS => {
                let page: TxnPage = body::from_json("open half messages", &response.body)?;
                Ok(Some(page.rows.into_iter().map(|half| half.transaction_id).collect()))
            }
            response::REQUEST_CODE_NOT_SUPPORTED => Ok(None),
            code => bail!("the list of half messages: code {code}, {:?}", response.remark),
        }
    }

    /// Unique keys of the messages with this business key.
    pub(super) fn find(&self, topic: &str, key: &str) -> Result<Vec<String>> {
        let header = QueryMessage {
            topic: topic.into(),
            key: key.into(),
            max_num: 32,
            begin_timestamp: UnixMillis(0),
            end_timestamp: UnixMillis(i64::MAX),
            unique_key_query: Some(false),
            index_type: None,
        };
        let response = BlockingFrameClient::connect(self.broker)?
            .call(Command::request_with(request::QUERY_MESSAGE, &header), TIMEOUT)?;
        if response.code != response::SUCCESS {
            return Ok(Vec::new());
        }
        let found = decode_all(&response.body).context("the messages of a key")?;
        let unique = |stored: StoredMessage| stored.message.property(name::UNIQ_KEY).unwrap_or_default().to_owned();
        Ok(found.into_iter().map(unique).collect())
    }

    /// Waits for a check of a half message. Returns `None` if the message is parked instead.
    pub(super) fn check_or_parked(&self, producer: &mut Producer, body: &str) -> Result<Option<HalfMessage>> {
        let mut check = None;
        wait_for(TIMEOUT, || {
            let parked = self.is_parked(body)?;
            check = producer.check(CHECK_INTERVAL / 4)?;
            Ok(check.is_some() || parked)
        })?;
        Ok(check)
    }

    /// Finds the end of the log by adding a message to it.
    pub(super) fn log_end(&self, producer: &mut Producer) -> Result<LogOffset> {
        let sent = producer.send("replay-probes", b"probe", &[], sys_flag::TRANSACTION_NONE, now())?;
        Ok(accepted(sent)?.log_offset)
    }
}

/// Returns true as soon as `holds` does, or false after the time.
pub(super) fn wait_for(timeout: Duration, mut holds: impl FnMut() -> Result<bool>) -> Result<bool> {
    let deadline = Instant::now() + timeout;
    while !holds()? {
        if Instant::now() > deadline {
            return Ok(false);
        }
        sleep(POLL_INTERVAL);
    }
    Ok(true)
}

pub(super) fn now() -> UnixMillis {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).expect("the clock is after 1970");
    UnixMillis(since.as_millis() as i64)
}

/// A connection of a producer group. It does not respond to checks by itself.
pub(super) struct Producer {
    peer: BlockingFrameClient,
    group: String,
    checks: VecDeque<HalfMessage>,
}

impl Producer {
    /// Sends a request. Retries while the broker is busy, as clients do.
    fn call(&mut self, command: Command) -> Result<Command> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let response = self.call_once(command.clone())?;
            if response.code != response::SYSTEM_BUSY || Instant::now() > deadline {
                return Ok(response);
            }
            sleep(POLL_INTERVAL);
        }
    }

    fn call_once(&mut self, command: Command) -> Result<Command> {
        let opaque = self.peer.write(command);
        self.peer.flush()?;
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            match self.peer.receive(left)?.context("the broker does not respond")? {
                response if response.is_response() && response.opaque == opaque => return Ok(response),
                other => self.on_frame(&other)?,
            }
        }
    }

    fn on_frame(&mut self, frame: &Command) -> Result<()> {
        if frame.code == request::CHECK_TRANSACTION_STATE && !frame.is_response() {
            let header: CheckTransactionState = frame.header()?;
            let half = StoredMessage::decode(&frame.body).context("the half message of a check")?;
            self.checks.push_back(HalfMessage {
                key: half.message.property(name::UNIQ_KEY).unwrap_or_default().to_owned(),
                half_offset: header.tran_state_table_offset,
                log_offset: header.commit_log_offset,
            });
        }
        Ok(())
    }

    pub(super) fn half(&mut self, topic: &str, body: &str) -> Result<HalfMessage> {
        accepted(self.try_half(topic, body, &[])?)
    }

    pub(super) fn try_half(
        &mut self,
        topic: &str,
        body: &str,
        more: &[(&str, &str)],
    ) -> Result<Result<HalfMessage, BrokerResponse>> {
        self.send(topic, body.as_bytes(), more, sys_flag::TRANSACTION_PREPARED, now())
    }

    pub(super) fn half_born_at(&mut self, topic: &str, body: &str, born: UnixMillis) -> Result<HalfMessage> {
        accepted(self.send(topic, body.as_bytes(), &[], sys_flag::TRANSACTION_PREPARED, born)?)
    }

    pub(super) fn compressed_half(&mut self, topic: &str, body: &[u8]) -> Result<HalfMessage> {
        let flags = sys_flag::TRANSACTION_PREPARED | sys_flag::COMPRESSED;
        accepted(self.send(topic, body, &[], flags, now())?)
    }

    fn send(
        &mut self,
        topic: &str,
        body: &[u8],
        more: &[(&str, &str)],
        sys_flag: i32,
        born_timestamp: UnixMillis,
    ) -> Result<Result<HalfMessage, BrokerResponse>> {
        let key = unique_key();
        let mut properties: Properties =
            [(name::UNIQ_KEY, key.as_str()), (name::WAIT, "true")].into_iter().chain(more.iter().copied()).collect();
        if transaction_bits(sys_flag) == sys_flag::TRANSACTION_PREPARED {
            properties.set(name::TRANSACTION_PREPARED, "true");
            properties.set(name::PRODUCER_GROUP, self.group.as_str());
        }
        let header = SendMessage {
            // One queue, so that a reader only has to look at one.
            default_topic_queue_nums: Some(1),
            sys_flag,
            born_timestamp,
            properties: Some(properties.encode()),
            ..SendMessage::new(self.group.as_str().into(), topic.into())
        };
        let mut command = Command::request(request::SEND_MESSAGE_V2).with_body(body.to_vec());
        header.encode_v2(&mut command.ext);
        let response = self.call(command)?;
        if response.code != response::SUCCESS {
            return Ok(Err(broker_response(&response)));
        }
        let header: SendMessageResponse = response.header()?;
        let (_, log_offset) = parse_offset_id(&header.msg_id).context("no offset id in the response")?;
        Ok(Ok(HalfMessage { key, half_offset: header.queue_offset, log_offset }))
    }

    /// Sends the producer's own verdict after its local transaction.
    pub(super) fn end(&mut self, half: &HalfMessage, verdict: TransactionVerdict) -> Result<BrokerResponse> {
        self.send_verdict(half, verdict, false)
    }

    /// Sends the verdict for a check and waits for the response, so that later requests arrive after it.
    pub(super) fn respond(&mut self, check: &HalfMessage, verdict: TransactionVerdict) -> Result<BrokerResponse> {
        self.send_verdict(check, verdict, true)
    }

    fn send_verdict(
        &mut self,
        half: &HalfMessage,
        verdict: TransactionVerdict,
        from_check: bool,
    ) -> Result<BrokerResponse> {
        let header = EndTransaction {
            topic: None,
            producer_group: self.group.as_str().into(),
            tran_state_table_offset: half.half_offset,
            commit_log_offset: half.log_offset,
            commit_or_rollback: verdict.bits(),
            from_transaction_check: Some(from_check),
            msg_id: Some(half.key.as_str().into()),
            transaction_id: Some(half.key.as_str().into()),
            bname: None,
        };
        let command = Command::request_with(request::END_TRANSACTION, &header);
        // Not every broker responds to an unknown verdict.
        if verdict == TransactionVerdict::Unknown {
            self.peer.write(command.oneway());
            self.peer.flush()?;
            return Ok(BrokerResponse { code: response::SUCCESS, remark: String::new() });
        }
        Ok(broker_response(&self.call(command)?))
    }

    /// The broker's next check, if one arrives in time.
    pub(super) fn check(&mut self, timeout: Duration) -> Result<Option<HalfMessage>> {
        let deadline = Instant::now() + timeout;
        while self.checks.is_empty() {
            let left = deadline.saturating_duration_since(Instant::now());
            let Some(frame) = self.peer.receive(left)? else { return Ok(None) };
            self.on_frame(&frame)?;
        }
        Ok(self.checks.pop_front())
    }

    pub(super) fn expect_check(&mut self) -> Result<HalfMessage> {
        self.check(TIMEOUT)?.context("the broker sends no check")
    }

    /// Responds "unknown" to all checks for a while, and returns their number.
    pub(super) fn respond_unknown(&mut self, timeout: Duration) -> Result<u32> {
        let deadline = Instant::now() + timeout;
        let mut times = 0;
        while let Some(check) = self.check(deadline.saturating_duration_since(Instant::now()))? {
            self.respond(&check, TransactionVerdict::Unknown)?;
            times += 1;
        }
        Ok(times)
    }
}

fn accepted(sent: Result<HalfMessage, BrokerResponse>) -> Result<HalfMessage> {
    sent.map_err(|response| anyhow::anyhow!("the message is {response}: {}", response.remark))
}

fn broker_response(response: &Command) -> BrokerResponse {
    BrokerResponse { code: response.code, remark: response.remark.as_deref().unwrap_or_default().to_owned() }
}

fn unique_key() -> String {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    let process = std::process::id();
    let number = NEXT.fetch_add(1, Ordering::Relaxed);
    format!("C0DE{process:012X}{number:016X}")
}
