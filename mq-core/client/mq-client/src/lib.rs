//! An async RocketMQ client: producers (also transactional), push and pull consumers. Speaks the remoting protocol of
//! Apache RocketMQ 5.x, with Checkback's broker or with Apache's.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use mq_client::{Message, Producer};
//!
//! let producer = Producer::builder("127.0.0.1:9876").group("orders").build().await?;
//! let receipt = producer.send(Message::new("ORDER_PLACED", "{}").key("order-7")).await?;
//! println!("{} is at {} of {:?}", receipt.message_id, receipt.queue_offset, receipt.queue);
//! # Ok(()) }
//! ```
//!
//! Credentials and TLS come from the environment ([`SecurityOptions::from_env`]), unless a builder gets `security`. TLS
//! needs the cargo feature `tls`.
//!
//! If a background task of the client panics, the client fails with all its producers and consumers, and the process
//! continues: see [`Client::supervisor`]. A panic in a message handler only makes its messages come again.

#![deny(missing_docs, clippy::missing_errors_doc)]

mod client;
mod clock;
mod consumer;
mod error;
mod lag;
mod masters;
mod message;
mod name_servers;
mod producer;
mod random_id;
mod raw;
mod remoting;
mod route;
mod security;
mod tasks;
mod trace;

pub use client::{Client, ClientOptions, local_ip_for};
pub use clock::now;
pub use consumer::{
    AllocationStrategy, ConsumeAction, ConsumeFrom, Filter, FlowControlLimits, MachineRoomResolver, MessageHandler,
    PullConsumer, PullConsumerBuilder, PullResult, PullStatus, PushConsumer, PushConsumerBuilder, PushOptions,
    QueueOwnership, ScheduledOptions,
};
pub use error::{CallError, ClientError, Rejection, RequestError, RouteError, SendError, SendFailure};
pub use message::{Message, ReceivedMessage};
pub use mq_auth::{Credentials, Secret};
#[cfg(feature = "tls")]
pub use mq_net::{TlsConnector, TlsError};
pub use mq_process::{Supervisor, TaskPanicError};
pub use mq_protocol::body::{InboxStatus, MessageQueue, StuckKey, TxnActionRequest};
pub use mq_protocol::ids::{LogOffset, QueueOffset, UnixMillis};
pub use mq_protocol::properties::{Properties, name as property};
pub use mq_protocol::rejections::RejectionCause;
pub use producer::{
    CheckResponse, HalfReceipt, MAX_PARTS, OpenTransactionCountFn, Producer, ProducerBuilder, ProducerOptions,
    SendReceipt, SendStatus, TransactionCheck, TransactionChecker, Verdict,
};
pub use raw::RawClient;
pub use security::{SecurityError, SecurityOptions};
pub use trace::{TRACE_TOPIC, TraceRecord, TracedMessage, TracedMessageKind};
