//! Sends half messages and their ends. If an attempt may have been stored, it is not repeated at another broker. The
//! error says so instead.

use mq_protocol::ByteString;
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::header::{EndTransaction, SendMessageResponse};
use mq_protocol::message_id::parse_offset_id;
use mq_protocol::properties::{DELAY_PROPERTIES, MAX_ORDER_KEY_BYTES, name};
use mq_protocol::sys_flag;

use super::attempts::SendTarget;
use super::{HalfReceipt, OpenTransactionCountFn, Producer, SendStatus, Verdict};
use crate::client::{FailoverRetryPolicy, RequestOptions};
use crate::error::{CallError, ClientError, RouteError, SendError, SendFailure};
use crate::message::Message;
use crate::remoting::{BackoffWaitPolicy, LingerPolicy};

/// From this number of open transactions on, their requests wait for each other.
const LINGER_MIN_TRANSACTIONS: usize = 24;
/// The requests go when this fraction of the open transactions waits: one in four.
const LINGER_DIVISOR: usize = 4;

impl Producer {
    /// Stores a message that no consumer sees until [`Producer::end`] commits it. A receipt means that it is durably
    /// stored. After an error, [`SendError::may_be_stored`] says whether it may be stored nevertheless. Then the broker
    /// will ask about it.
    ///
    /// # Errors
    ///
    /// Fails as [`Producer::send`] does, but an attempt that may have been stored is never repeated. Further reasons
    /// are:
    /// * [`SendFailure::Invalid`]: the message has a delay.
    /// * [`SendFailure::Unsupported`]: a property needs a capability that the broker lacks.
    /// * [`SendFailure::NotDurable`]: the broker stored the message, but its disk or its slaves did not confirm it.
    pub async fn send_half(&self, message: Message) -> Result<HalfReceipt, SendError> {
        self.half(message, None).await
    }

    /// Stores a half message at the broker with this name, because all messages of one transaction must be at one
    /// broker. After a drain it goes to the successor.
    ///
    /// # Errors
    ///
    /// Fails as [`Producer::send_half`] does, or with [`RouteError::NoQueue`] if that broker has no queue of the topic.
    pub async fn send_half_at(&self, message: Message, broker: &str) -> Result<HalfReceipt, SendError> {
        self.half(message, Some(broker)).await
    }

    /// Rejects a half message that no broker would take, without sending anything.
    ///
    /// # Errors
    ///
    /// [`SendFailure::Invalid`] if the message has a delay, cannot be ordered, or is invalid as for [`Producer::send`].
    pub fn check_half(&self, message: &Message) -> Result<(), SendError> {
        // These would move the half message to the delay topic. On Apache's brokers it would lose its transaction there.
        let delay = DELAY_PROPERTIES.into_iter().find(|delay| message.properties.get(delay).is_some());
        let checked = match delay {
            Some(delay) => {
                Err(format!("a transactional message cannot have {delay}: only `delay_from_commit` can delay it"))
            }
            None => message.check(self.0.options.max_message_bytes).and_then(|()| check_order(message)),
        };
        let invalid =
            |reason| SendError::new(message.topic.clone(), ByteString::new(), 0, SendFailure::Invalid(reason));
        checked.map_err(invalid)
    }

    async fn half(&self, mut message: Message, broker: Option<&str>) -> Result<HalfReceipt, SendError> {
        self.check_half(&message)?;
        let topic = message.topic.clone();
        let home = message.properties.get(name::ORDER_HOME).cloned();
        let target = match home.as_deref().and_then(|home| home.rsplit_once(':')) {
            Some((broker, _)) => SendTarget::Home(broker),
            None => broker.map_or(SendTarget::Any, SendTarget::Broker),
        };
        if let SendTarget::Home(broker) | SendTarget::Broker(broker) = target {
            self.inner().refresh_if_away(&topic, broker).await;
        }
        message.properties.set(name::TRANSACTION_PREPARED, "true");
        message.properties.set(name::PRODUCER_GROUP, self.0.group.clone());
        let mut outgoing = self.prepare_checked(message);
        outgoing.header.sys_flag |= sys_flag::TRANSACTION_PREPARED;
        let (receipt, response) = self.send_with_retries(&outgoing, target, true).await?;
        let header: SendMessageResponse = response.header().expect("the receipt was made from it");
        if receipt.status != SendStatus::SendOk {
            return Err(outgoing.error(1, SendFailure::NotDurable(receipt.status)));
        }
        let Some((_, log_offset)) = parse_offset_id(&header.msg_id) else {
            let reason = format!("the half message's id {:?} contains no offset", header.msg_id);
            let address = ByteString::from(receipt.queue.broker_name.as_str());
            let error = CallError::Unreadable { address, request: outgoing.code, reason };
            return Err(outgoing.error(1, SendFailure::Call(error)));
        };
        Ok(HalfReceipt {
            group: self.0.group.clone(),
            topic,
            transaction_id: header.transaction_id.unwrap_or_else(|| receipt.message_id.clone()),
            message_id: receipt.message_id,
            broker_name: receipt.queue.broker_name.as_str().into(),
            half_offset: receipt.queue_offset,
            log_offset,
        })
    }

    /// Lets a request wait for others if many transactions are open, because client and broker have less work with
    /// several at once. It goes when a part of the open transactions waits, because the others may be busy elsewhere.
    pub(super) fn linger(&self) -> LingerPolicy {
        let open = self.0.options.open_transactions.as_ref().map_or(0, OpenTransactionCountFn::count);
        if open < LINGER_MIN_TRANSACTIONS { LingerPolicy::Immediate } else { LingerPolicy::UpTo(open / LINGER_DIVISOR) }
    }

    /// Ends a transaction and waits until the broker has it on disk. `Unknown` only tells the broker to ask later.
    ///
    /// A single broker and Apache's brokers get a retry only if they certainly did not get the request. A replica group
    /// gets retries until the send timeout, at its present master, because a repeated verdict changes nothing there.
    /// After an error with [`ClientError::may_have_happened`] leave the rest to the checkback.
    ///
    /// # Errors
    ///
    /// [`ClientError::Route`] if the client knows no master of the half message's broker. [`ClientError::Call`] if the
    /// broker does not respond within the send timeout, or rejects the verdict. Checkback's broker rejects it with
    /// `ILLEGAL_OPERATION` if the half message is parked or already has the opposite verdict.
    pub async fn end(&self, half: &HalfReceipt, verdict: Verdict) -> Result<(), ClientError> {
        let no_broker = || RouteError::NoBroker { topic: half.topic.clone(), broker: half.broker_name.clone() };
        let address = self.inner().routes.master_of(&half.broker_name).ok_or_else(no_broker)?;
        let lacks_idempotence = self.inner().is_known_to_lack(&address, "first-verdict");
        let retry = if lacks_idempotence { FailoverRetryPolicy::IfNotApplied } else { FailoverRetryPolicy::Always };
        let options = RequestOptions {
            linger: self.linger(),
            ..RequestOptions::with_timeout(self.0.options.send_timeout, retry)
        };
        let command = end_command(half, verdict, false);
        if verdict == Verdict::Unknown {
            let on_backoff = BackoffWaitPolicy::WaitUntil(options.deadline);
            self.inner().connection_to_master(&address, on_backoff).await?.oneway(command).await?;
        } else {
            self.inner().call_master_with(&address, &command, options).await?;
        }
        self.trace_end(half, verdict);
        Ok(())
    }
}

fn check_order(message: &Message) -> Result<(), String> {
    let Some(key) = message.properties.get(name::ORDER_KEY) else { return Ok(()) };
    if key.len() > MAX_ORDER_KEY_BYTES {
        let bytes = key.len();
        return Err(format!("the order key takes {bytes} bytes, the limit is {MAX_ORDER_KEY_BYTES}: use a hash of it"));
    }
    let delay = message.properties.get(name::DELAY_FROM_COMMIT_MS);
    if delay.is_some() && delay != message.properties.get(name::WAITED_MS) {
        return Err("a message cannot have both a delay and a commit order: leave one of them out".into());
    }
    Ok(())
}

pub(super) fn end_command(half: &HalfReceipt, verdict: Verdict, from_check: bool) -> Command {
    let commit_or_rollback = match verdict {
        Verdict::Commit => sys_flag::TRANSACTION_COMMIT,
        Verdict::Rollback => sys_flag::TRANSACTION_ROLLBACK,
        Verdict::Unknown => sys_flag::TRANSACTION_NONE,
    };
    let header = EndTransaction {
        topic: Some(half.topic.clone()),
        producer_group: half.group.clone(),
        tran_state_table_offset: half.half_offset,
        commit_log_offset: half.log_offset,
        commit_or_rollback,
        from_transaction_check: Some(from_check),
        msg_id: Some(half.message_id.clone()),
        transaction_id: Some(half.transaction_id.clone()),
        bname: Some(half.broker_name.clone()),
    };
    Command::request_with(request::END_TRANSACTION, &header)
}
