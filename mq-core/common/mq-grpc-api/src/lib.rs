//! RocketMQ 5's gRPC protocol, for servers and clients alike: the code that is generated from `proto/`, and a
//! [`Channel`] for the generated client. Nothing here knows the broker.

mod channel;
mod channel_error;
mod codec;
mod entry_limit;
pub mod time;

pub use channel::Channel;
pub use channel_error::ChannelError;

/// The package `apache.rocketmq.v2`.
#[allow(clippy::all, clippy::pedantic, clippy::nursery, clippy::restriction, reason = "generated code")]
pub mod v2 {
    include!("generated/apache.rocketmq.v2.rs");
}

/// The encoded descriptors of `proto/` and its imports, for server reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!("generated/descriptors.bin");

/// The keys of a call's metadata.
pub mod metadata {
    /// The user's name, and its signature of [`DATE_TIME`].
    pub const AUTHORIZATION: &str = "authorization";
    /// The time of the call by the client's clock.
    pub const DATE_TIME: &str = "x-mq-date-time";
    /// Every call needs it. All calls with one id belong to one client.
    pub const CLIENT_ID: &str = "x-mq-client-id";
    /// The version of the client library, such as `5.0.5`.
    pub const CLIENT_VERSION: &str = "x-mq-client-version";
    /// The language of the client library. The settings name it more reliably: Node's client says `HTTP` here.
    pub const LANGUAGE: &str = "x-mq-language";
    /// Checkback's own key. With the value `first`, a receive starts a new group at the oldest message.
    pub const CONSUME_FROM: &str = "x-checkback-consume-from";
    /// Checkback's own key. With the value `true`, a receive is orderly even if its group is not. With `key`, the broker
    /// schedules the group's deliveries, and the member runs the messages of a key in their order.
    pub const CONSUME_ORDER: &str = "x-checkback-consume-order";
    /// Checkback's own key. In a heartbeat, it names the topic of a consumer that sends no settings.
    pub const TOPIC: &str = "x-checkback-topic";
    /// Checkback's own key: the tag expression for [`TOPIC`] in UTF-8. Without it, the consumer wants all tags.
    pub const TAGS: &str = "x-checkback-tags-bin";
    /// Checkback's own key. In a ChangeInvisibleDuration, it has the error of the message's handler in UTF-8.
    pub const HANDLER_ERROR: &str = "x-checkback-error-bin";
    /// Checkback's own key. In a ChangeInvisibleDuration, it has the handler's outcome: `failed`, `later` or `permanent`.
    pub const OUTCOME: &str = "x-checkback-outcome";
    /// A header of Checkback's responses, with the value `1`. Apache's proxy lacks it, and ignores Checkback's properties.
    pub const CHECKBACK_BROKER: &str = "x-checkback-broker";
    /// The time that the client waits for the call: at most eight digits and a unit.
    pub const TIMEOUT: &str = "grpc-timeout";
}
