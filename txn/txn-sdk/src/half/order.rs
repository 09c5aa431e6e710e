//! Links each ordered message to its predecessor, the previous message of its order key. The key's row in
//! `checkback_order` holds that predecessor and the key's home, the queue that gets all its messages. The row is locked
//! first, and changes only together with a marker, because the next commit publishes whatever message it refers to.

use std::collections::{BTreeMap, BTreeSet};

use mq_client::{Message, MessageQueue, property};
use mq_protocol::java;

use super::HalfSender;
use crate::error::TxnError;
use crate::id::TransactionId;
use crate::tables::{
    order::{OrderKey, OrderRow},
    writes::OrderLink,
};

/// The last message of each key that has one.
#[derive(Default)]
pub(crate) struct LastMessages(BTreeMap<OrderKey, LastMessage>);

/// The last message of a key.
struct LastMessage {
    id: TransactionId,
    /// Its queue, as `BROKER_NAME:QUEUE_ID`.
    home: String,
}

/// The messages of one call of `publish`, with their predecessors and homes.
pub(crate) struct LinkedSet {
    pub(crate) messages: Vec<Message>,
    /// One link for each key.
    pub(crate) links: Vec<OrderLink>,
    /// The broker that has the home queues of all keys of the set.
    pub(crate) broker: String,
}

pub(crate) fn is_ordered(message: &Message) -> bool {
    message.properties().get(property::ORDER_KEY).is_some()
}

pub(crate) fn key_of(message: &Message) -> Option<OrderKey> {
    let key = message.properties().get(property::ORDER_KEY)?;
    Some(OrderKey { topic: message.topic().to_owned(), key: key.to_string() })
}

pub(crate) fn broker_of(home: &str) -> &str {
    home.rsplit_once(':').map_or(home, |(broker, _)| broker)
}

/// Where the keys of a set are before it is linked.
#[derive(Default)]
struct SetHomes<'h> {
    /// The broker of the first key that already has a home queue.
    broker: Option<&'h str>,
    has_new_key: bool,
    spans_brokers: bool,
}

fn homes_of<'h>(messages: &[Message], last_messages: &'h BTreeMap<OrderKey, LastMessage>) -> SetHomes<'h> {
    let mut homes = SetHomes::default();
    for key in messages.iter().filter_map(key_of) {
        match last_messages.get(&key).map(|last| broker_of(&last.home)) {
            Some(broker) => homes.spans_brokers |= *homes.broker.get_or_insert(broker) != broker,
            None => homes.has_new_key = true,
        }
    }
    homes
}

impl LastMessages {
    /// Adds what the database has for a key, unless the key is known.
    pub(crate) fn add(&mut self, key: OrderKey, OrderRow { last_tx_id, home }: OrderRow) -> Result<(), TxnError> {
        if last_tx_id.is_empty() {
            return Ok(());
        }
        match (TransactionId::try_from(last_tx_id.as_slice()), String::from_utf8(home)) {
            (Ok(id), Ok(home)) if home.contains(':') => self.0.entry(key).or_insert(LastMessage { id, home }),
            _ => return Err(TxnError::UnreadableOrderRow { topic: key.topic, key: key.key }),
        };
        Ok(())
    }

    /// Links a set with an ordered message, and makes the transaction `id` the last one of its keys.
    pub(crate) async fn link_next(
        &mut self,
        sender: &HalfSender,
        id: TransactionId,
        messages: Vec<Message>,
    ) -> Result<LinkedSet, TxnError> {
        let SetHomes { broker, has_new_key, spans_brokers } = homes_of(&messages, &self.0);
        if spans_brokers {
            // One of the brokers may have been drained into the other, which puts all keys on one broker after all.
            sender.refresh_route(messages[0].topic()).await;
        }
        let queues = if has_new_key { Box::pin(sender.home_queues(&messages, broker)).await? } else { Vec::new() };
        for key in messages.iter().filter_map(key_of) {
            if let Some(last) = self.0.get_mut(&key)
                && let Some((broker, queue)) = last.home.rsplit_once(':')
                && let Some(successor) = sender.client.successor_of(broker)
            {
                last.home = format!("{successor}:{queue}");
            }
        }
        let set = link(messages, &self.0, &queues)?;
        for link in &set.links {
            self.0.insert(link.key.clone(), LastMessage { id, home: link.home.clone() });
        }
        Ok(set)
    }
}

/// Gives each ordered message of a set its predecessor and its home. New keys get their homes from `queues`.
fn link(
    messages: Vec<Message>,
    last_messages: &BTreeMap<OrderKey, LastMessage>,
    queues: &[MessageQueue],
) -> Result<LinkedSet, TxnError> {
    let keys: BTreeSet<_> = messages.iter().filter_map(key_of).collect();
    let mut broker = keys.iter().find_map(|key| last_messages.get(key)).map(|last| broker_of(&last.home).to_owned());
    let mut links = Vec::new();
    for key in keys {
        let last = last_messages.get(&key);
        let home = match last {
            Some(last) => Some(last.home.clone()),
            None => choose_home(&key, broker.as_deref(), &messages, queues),
        };
        match home {
            Some(home) if broker.as_deref().is_none_or(|broker| broker == broker_of(&home)) => {
                broker = Some(broker_of(&home).to_owned());
                links.push(OrderLink { key, predecessor: last.map(|last| last.id), home });
            }
            _ => return Err(TxnError::SetAcrossBrokers { topic: key.topic, key: key.key }),
        }
    }
    let messages = messages.into_iter().map(|message| with_link(message, &links)).collect();
    Ok(LinkedSet { messages, links, broker: broker.expect("an ordered set has a key") })
}

/// Chooses a queue by the key's hash: on `broker` if the set has one already, or else on any that has all topics of the set.
fn choose_home(key: &OrderKey, broker: Option<&str>, set: &[Message], queues: &[MessageQueue]) -> Option<String> {
    let served: BTreeSet<_> = queues.iter().map(|queue| (queue.broker_name.as_str(), queue.topic.as_str())).collect();
    let mut candidates: Vec<_> = queues.iter().filter(|queue| queue.topic == key.topic).collect();
    candidates.retain(|queue| match broker {
        Some(broker) => queue.broker_name == broker,
        None => set.iter().all(|message| served.contains(&(queue.broker_name.as_str(), message.topic()))),
    });
    let hash = java::string_hash(&key.key).unsigned_abs() as usize;
    let queue = candidates[hash.checked_rem(candidates.len())?];
    Some(format!("{}:{}", queue.broker_name, queue.queue_id))
}

fn with_link(message: Message, links: &[OrderLink]) -> Message {
    let key = key_of(&message);
    let Some(link) = links.iter().find(|link| Some(&link.key) == key.as_ref()) else { return message };
    let after = link.predecessor.map(|id| id.to_string()).unwrap_or_default();
    message.property(property::ORDER_AFTER, after).property(property::ORDER_HOME, link.home.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Makes a message from `TOPIC/KEY`, or an unordered one from `TOPIC/`.
    fn message(text: &str) -> Message {
        let (topic, key) = text.split_once('/').unwrap();
        Message::new(topic.to_owned(), "x").property(property::ORDER_KEY, key.to_owned())
    }

    #[test]
    fn keys_of_a_set_get_homes_on_one_broker_name() {
        let queues = [("T", "a", 0), ("T", "a", 1), ("T", "b", 0), ("T", "b", 1), ("U", "b", 0)].map(
            |(topic, broker, queue_id)| MessageQueue { topic: topic.into(), broker_name: broker.into(), queue_id },
        );
        let last_messages = BTreeMap::from([("T/x", "a:7"), ("T/y", "b:0")].map(|(key, home)| {
            (key_of(&message(key)).unwrap(), LastMessage { id: TransactionId::generate(), home: home.into() })
        }));
        // The hash of "d" is 100, and that of "g" is 103.
        for (set, expected) in [
            ("T/d", Some("a:0")),
            ("T/g", Some("b:1")),
            ("T/x", Some("a:7")),
            ("T/d T/d", Some("a:0")),
            ("T/d T/g", Some("a:0 a:1")),
            ("T/d T/y", Some("b:0 b:0")),
            ("T/d U/", Some("b:0")),
            ("T/x T/y", None),
            ("T/x U/d", None),
        ] {
            let linked = link(set.split(' ').map(message).collect(), &last_messages, &queues).ok();
            let homes = linked.map(|set| set.links.into_iter().map(|link| link.home).collect::<Vec<_>>().join(" "));
            assert_eq!(homes.as_deref(), expected, "{set}");
        }
    }
}
