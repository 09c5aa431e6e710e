//! Consume queues: the log offsets of each queue's messages, in queue order. They are derived from the log.

mod consume_queue;
mod entry;
mod files;
mod queue_list;
mod table;

pub(crate) use consume_queue::{ConsumeQueue, partition_point};
pub use entry::QueueEntry;
pub(crate) use files::QueueFilePool;
pub use queue_list::saved_queue_offsets;
pub(crate) use queue_list::{QUEUE_LIST, SavedQueueList};
pub(crate) use table::{QueueTable, WriteOutScope};

pub(crate) const DIRECTORY: &str = "consumequeue";
