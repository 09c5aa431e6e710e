//! Searches a topic by tag, property and body. No index has these, so a search reads the queues. It reads a limited
//! amount for each page, and its cursor has the next offset of each queue.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use mq_client::{ClientError, Filter, ReceivedMessage};
use mq_protocol::body::MessageQueue;
use mq_protocol::ids::{QueueOffset, UnixMillis};

use crate::Admin;
use crate::queue_reader::BATCH;

/// A page ends after this many bytes of bodies, so that large messages do not make it slow.
const MAX_SCANNED_BYTES: usize = 64 << 20;

/// The conditions that a message has to meet, all of them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MessageFilter {
    /// One tag, or several joined by `||`. `*` takes all messages.
    pub tags: Option<String>,
    /// `NAME=VALUE`, or `NAME` for any value.
    pub property: Option<String>,
    /// A part of the body. The case matters.
    pub body: Option<String>,
}

impl MessageFilter {
    #[must_use]
    pub fn matches(&self, message: &ReceivedMessage) -> bool {
        let has_tag = |tags: &str| tags.trim() == "*" || tags.split("||").any(|tag| message.tags() == Some(tag.trim()));
        let has_property = |property: &str| match property.split_once('=') {
            Some((name, value)) => message.property(name) == Some(value),
            None => message.property(property).is_some(),
        };
        let has_text = |text: &str| memchr::memmem::find(&message.body, text.as_bytes()).is_some();
        self.tags.as_deref().is_none_or(has_tag)
            && self.property.as_deref().is_none_or(has_property)
            && self.body.as_deref().is_none_or(has_text)
    }
}

#[derive(Clone, Debug)]
pub struct MessageSearch {
    pub topic: String,
    pub filter: MessageFilter,
    /// The last store time that is searched.
    pub until: Option<UnixMillis>,
    /// A page ends after this many matches.
    pub max_matches: usize,
    /// A page ends after this many messages, also if none of them matches.
    pub max_scanned: usize,
}

/// Where a search continues. Its text has the form `SINCE,QUEUE-OFFSET_QUEUE-OFFSET.BROKER,…`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SearchCursor {
    /// A queue without an offset begins at this store time.
    since: UnixMillis,
    /// The next offset, by broker name and queue.
    offsets: BTreeMap<String, BTreeMap<u32, u64>>,
}

impl SearchCursor {
    /// Begins with the first message that was stored at this time or later.
    #[must_use]
    pub fn since(since: UnixMillis) -> Self {
        Self { since, offsets: BTreeMap::new() }
    }

    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split(',');
        let mut cursor = Self::since(UnixMillis(parts.next()?.parse().ok()?));
        for part in parts {
            let (queues, broker) = part.split_once('.')?;
            let offsets = cursor.offsets.entry(broker.to_owned()).or_default();
            for queue in queues.split('_') {
                let (id, offset) = queue.split_once('-')?;
                offsets.insert(id.parse().ok()?, offset.parse().ok()?);
            }
        }
        Some(cursor)
    }

    fn offset(&self, queue: &MessageQueue) -> Option<u64> {
        self.offsets.get(&queue.broker_name)?.get(&queue.queue_id).copied()
    }

    fn set_offset(&mut self, queue: &MessageQueue, offset: u64) {
        self.offsets.entry(queue.broker_name.clone()).or_default().insert(queue.queue_id, offset);
    }
}

impl fmt::Display for SearchCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.since.0)?;
        for (broker, offsets) in &self.offsets {
            let queues: Vec<String> = offsets.iter().map(|(id, offset)| format!("{id}-{offset}")).collect();
            write!(f, ",{}.{broker}", queues.join("_"))?;
        }
        Ok(())
    }
}

#[derive(Clone, Debug)]
pub struct SearchPage<T> {
    /// The matches, in the order of their store times.
    pub rows: Vec<T>,
    /// Continues after this page. After a complete page it finds the messages that arrive later.
    pub cursor: SearchCursor,
    /// False if a limit has ended the page before the last message.
    pub is_complete: bool,
    /// The number of messages that were compared with the filter.
    pub scanned: usize,
    /// The store time of the last of them.
    pub scanned_until: Option<UnixMillis>,
}

/// The unread part of one queue.
struct QueueScan<T> {
    queue: Arc<MessageQueue>,
    unpulled: Range<u64>,
    pulled: VecDeque<PulledMessage<T>>,
}

/// What a search keeps of a message until it is the oldest of all queues.
struct PulledMessage<T> {
    /// The store time, and the log offset for equal times.
    order: (UnixMillis, u64),
    offset: u64,
    body_bytes: usize,
    /// `None`: the message does not match.
    row: Option<T>,
}

impl Admin {
    /// Returns a cursor that finds only the messages that arrive from now on.
    pub async fn cursor_at_end(&self, topic: &str) -> Result<SearchCursor, ClientError> {
        let mut cursor = SearchCursor::since(mq_client::now());
        for (key, offsets) in self.topic_stats(topic).await?.offset_table {
            cursor.set_offset(&key.0, offsets.max_offset);
        }
        Ok(cursor)
    }

    /// Returns the next page of a search. Beyond the page's limits, it reads one pull ahead in each queue. `row` keeps what
    /// the caller needs of a match, because a body may have megabytes.
    pub async fn search<T>(
        &self,
        search: &MessageSearch,
        mut cursor: SearchCursor,
        row: fn(ReceivedMessage) -> T,
    ) -> Result<SearchPage<T>, ClientError> {
        let mut scans = Vec::new();
        let mut oldest = BinaryHeap::new();
        for (key, offsets) in self.topic_stats(&search.topic).await?.offset_table {
            let start = self.search_start(&key.0, offsets.min_offset..offsets.max_offset, &cursor).await?;
            cursor.set_offset(&key.0, start);
            let mut scan =
                QueueScan { queue: Arc::new(key.0), unpulled: start..offsets.max_offset, pulled: VecDeque::new() };
            if let Some(order) = self.next_in_queue(&mut scan, search, row).await? {
                oldest.push(Reverse((order, scans.len())));
                scans.push(scan);
            }
        }
        let mut page = SearchPage { rows: Vec::new(), cursor, is_complete: false, scanned: 0, scanned_until: None };
        let mut bytes = 0;
        while page.rows.len() < search.max_matches && page.scanned < search.max_scanned && bytes < MAX_SCANNED_BYTES {
            let Some(Reverse((_, index))) = oldest.pop() else { break };
            let scan = &mut scans[index];
            let message = scan.pulled.pop_front().expect("a queue in the heap has a pulled message");
            page.cursor.set_offset(&scan.queue, message.offset + 1);
            page.scanned += 1;
            page.scanned_until = Some(message.order.0);
            bytes += message.body_bytes;
            page.rows.extend(message.row);
            if let Some(order) = self.next_in_queue(scan, search, row).await? {
                oldest.push(Reverse((order, index)));
            }
        }
        page.is_complete = oldest.is_empty();
        Ok(page)
    }

    /// Returns the offset at which the cursor continues in a queue that has the offsets `stored`.
    async fn search_start(
        &self,
        queue: &MessageQueue,
        stored: Range<u64>,
        cursor: &SearchCursor,
    ) -> Result<u64, ClientError> {
        match cursor.offset(queue) {
            Some(offset) if offset > stored.end => Err(ClientError::Invalid(format!(
                "queue {} of {} on {} now ends before offset {offset}, so the search has to begin again",
                queue.queue_id, queue.topic, queue.broker_name
            ))),
            Some(offset) => Ok(offset.max(stored.start)),
            None if stored.is_empty() || cursor.since.0 <= 0 => Ok(stored.start),
            None => Ok(self.offset_at(queue, cursor.since).await?.0.max(stored.start)),
        }
    }

    /// Returns the order of the queue's next message, and pulls it if necessary. `None`: the search has no more in this queue.
    async fn next_in_queue<T>(
        &self,
        scan: &mut QueueScan<T>,
        search: &MessageSearch,
        row: fn(ReceivedMessage) -> T,
    ) -> Result<Option<(UnixMillis, u64)>, ClientError> {
        while scan.pulled.is_empty() && !scan.unpulled.is_empty() {
            let from = scan.unpulled.start;
            let pulled = self.0.peek(&scan.queue, QueueOffset(from), BATCH, &Filter::all()).await?;
            scan.unpulled.start = if pulled.next.0 > from { pulled.next.0 } else { scan.unpulled.end };
            for message in pulled.messages {
                let is_late = search.until.is_some_and(|until| message.store_timestamp > until);
                if is_late || message.queue_offset.0 >= scan.unpulled.end {
                    scan.unpulled.start = scan.unpulled.end;
                    break;
                }
                scan.pulled.push_back(PulledMessage {
                    order: (message.store_timestamp, message.log_offset.0),
                    offset: message.queue_offset.0,
                    body_bytes: message.body.len(),
                    row: search.filter.matches(&message).then(|| row(message)),
                });
            }
        }
        Ok(scan.pulled.front().map(|message| message.order))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursor_is_read_from_its_text() {
        for text in ["0", "-5,0-12_1-7.broker-a,3-0.eu.b_1"] {
            assert_eq!(SearchCursor::parse(text).map(|cursor| cursor.to_string()).as_deref(), Some(text));
        }
        for text in ["", "x", "0,", "0,1.a", "0,1-x.a"] {
            assert_eq!(SearchCursor::parse(text), None, "{text}");
        }
    }
}
