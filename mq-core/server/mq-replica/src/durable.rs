//! Wakes tasks when the store's durable mark moves.

use std::sync::Arc;

use mq_protocol::ids::LogOffset;
use mq_store::{Store, StoreListener};
use tokio::sync::watch;

struct DurableOffsetWatch(watch::Sender<LogOffset>);

impl StoreListener for DurableOffsetWatch {
    fn durable(&self, up_to: LogOffset) {
        self.0.send_replace(up_to);
    }
}

/// Nothing may be written to the store during this call.
pub(crate) fn watch(store: &Store) -> watch::Receiver<LogOffset> {
    let (sender, receiver) = watch::channel(store.durable());
    store.subscribe(Arc::new(DurableOffsetWatch(sender)));
    receiver
}
