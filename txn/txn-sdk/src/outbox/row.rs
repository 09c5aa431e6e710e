//! Turns a message into a row of the outbox, and back.

use mq_client::{Message, Properties, property};

use crate::id::{TRANSACTION_ID_PROPERTY, TransactionId};
use crate::tables::{outbox::WaitingRow, writes::OutboxRow};

/// The property that names the original transaction on a message that the relay published. `mq explain` reads it.
const OUTBOX_ID_PROPERTY: &str = property::SDK_OUTBOX_TRANSACTION;

/// Returns the row of a message.
pub(crate) fn row<'m>(id: TransactionId, group: &'m str, message: &'m Message) -> OutboxRow<'m> {
    let (topic, properties) = (message.topic(), message.properties().encode());
    OutboxRow { id, group, topic, properties, body: message.body(), flag: message.user_flag() }
}

/// A message that waits.
pub(crate) struct PendingOutboxMessage {
    /// The id of the message's transaction.
    pub(crate) id: Vec<u8>,
    pub(crate) attempts: u32,
    topic: String,
    /// `None`: the properties cannot be read, so the message is not sent.
    properties: Option<Properties>,
    body: Vec<u8>,
    flag: i32,
}

impl PendingOutboxMessage {
    pub(crate) fn new(topic: &str, WaitingRow { id, properties, body, flag, attempts }: WaitingRow) -> Self {
        Self {
            id,
            attempts: u32::try_from(attempts).unwrap_or(u32::MAX),
            topic: topic.to_owned(),
            properties: String::from_utf8(properties).ok().map(|text| Properties::parse(&text.into())),
            body,
            flag: i32::try_from(flag).unwrap_or_default(),
        }
    }

    pub(crate) fn keys(&self) -> &str {
        self.properties.as_ref().and_then(|properties| properties.get(property::KEYS)).map_or("", |keys| &**keys)
    }

    /// Returns the copy that the relay sends. `None`: the row is damaged.
    pub(crate) fn message(&self) -> Option<Message> {
        let id = TransactionId::try_from(self.id.as_slice()).ok()?;
        let message = Message::new(self.topic.as_str(), self.body.clone()).flag(self.flag);
        let properties = self.properties.as_ref()?.iter();
        let message = properties.fold(message, |message, (name, value)| message.property(name.clone(), value.clone()));
        Some(relayed(message, id))
    }
}

/// Makes the copy that leaves the outbox. All copies of a row have one unique key, by which consumers recognise them.
pub(crate) fn relayed(message: Message, id: TransactionId) -> Message {
    let message = message.property(property::UNIQ_KEY, id.outbox_unique_key()).property(TRANSACTION_ID_PROPERTY, "");
    message.property(OUTBOX_ID_PROPERTY, id.to_string())
}
