//! The record that opens the next file of the log early, and the records for which no file has to end.

use std::net::SocketAddr;

use mq_protocol::ids::UnixMillis;
use mq_protocol::record_view::RecordView;
use mq_protocol::topic;
use mq_store::{AppendError, Store};

use super::record::{ControlRecord, RECORDS, SNAPSHOTS};

pub(crate) fn open_next_file(store: &Store, host: SocketAddr, now: UnixMillis) -> Result<(), AppendError> {
    store.begin_next_file(&ControlRecord::FileOpened.message(RECORDS, host, now))
}

/// Returns true for the records that even an idle master writes. They contain no message.
pub(crate) fn is_bookkeeping(record: &RecordView<'_>) -> bool {
    record.topic == topic::CONTROL && [RECORDS, SNAPSHOTS].contains(&record.queue_id)
}
