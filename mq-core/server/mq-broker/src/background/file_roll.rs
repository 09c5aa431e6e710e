//! Ends the last file of a quiet master's log early, because only a file that has ended can expire. [`decide`] is pure,
//! and `file_roll_cases.txt` lists its cases.

use std::sync::Arc;
use std::time::Duration;

use mq_protocol::ids::{LogOffset, UnixMillis};
use mq_store::backend::DiskUsage;
use mq_store::{AppendError, Store};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::broker::Broker;
use crate::control::{is_bookkeeping, open_next_file};

/// A file ends once its first message is this old. So it expires less than a day after that message.
const MAX_MESSAGE_AGE: Duration = Duration::from_secs(23 * 3600);

struct RollInput {
    /// The age of the file's first message. `None`: it has only the broker's bookkeeping.
    message_age: Option<Duration>,
    usage: DiskUsage,
    segment_bytes: u64,
    min_free_bytes: u64,
    is_any_replica_full: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RollAction {
    Wait,
    /// The rest of the file is the reserve of a disk that fills up, so it stays usable.
    WaitForRoom,
    Roll,
}

fn decide(input: &RollInput) -> RollAction {
    let can_end_early = i32::try_from(input.segment_bytes).is_ok();
    if !can_end_early || input.message_age.is_none_or(|age| age < MAX_MESSAGE_AGE) {
        return RollAction::Wait;
    }
    // Not every file system frees a blank, so the disk must have room for another file after the new one.
    let has_room = input.usage.has_room(2 * input.segment_bytes, input.min_free_bytes);
    if has_room && !input.is_any_replica_full { RollAction::Roll } else { RollAction::WaitForRoom }
}

/// What is known of the log's last file.
#[derive(Clone, Copy, Default)]
struct LastFile {
    base: LogOffset,
    /// The search for a message continues here.
    searched_until: LogOffset,
    first_message_at: Option<UnixMillis>,
    has_warned: bool,
}

impl LastFile {
    /// Returns the state after the records that are new. A time in the future, or a damaged record, counts from now.
    fn updated(self, store: &Store, now: UnixMillis) -> Self {
        let end = store.end();
        let base = LogOffset(end.0 - end.0 % store.segment_bytes());
        let known = if base == self.base { self } else { Self { base, searched_until: base, ..Self::default() } };
        let searched_until = known.searched_until.max(store.visible());
        let first_message_at = known.first_message_at.or_else(|| {
            let first = store.scan_for(known.searched_until, |record| !is_bookkeeping(record)).next()?;
            Some(first.map_or(now, |first| first.store_timestamp))
        });
        Self { searched_until, first_message_at: first_message_at.map(|at| at.min(now)), ..known }
    }
}

pub(crate) async fn run(broker: Arc<Broker>, stop: CancellationToken) {
    let interval = broker.settings.config.clean_interval.max(Duration::from_millis(10));
    let mut file = LastFile::default();
    while timeout(interval, stop.cancelled()).await.is_err() {
        match broker.run_blocking(move |broker| roll_if_due(broker, file)).await {
            Ok(updated) => file = updated,
            Err(error) => warn!(%error, "the last file of the log cannot be ended; this will be retried"),
        }
    }
}

fn roll_if_due(broker: &Broker, file: LastFile) -> Result<LastFile, AppendError> {
    let store = &broker.log.store;
    let now = broker.clock.now();
    let mut file = file.updated(store, now);
    // After a crash or a failover, the log may end with a blank. That file has no age until a record follows.
    let ends_with_blank = store.end() == file.base && file.base > store.min_local();
    let input = RollInput {
        message_age: if ends_with_blank { Some(Duration::MAX) } else { file.first_message_at.map(|at| now.since(at)) },
        usage: store.disk_usage()?,
        segment_bytes: store.segment_bytes(),
        min_free_bytes: broker.settings.live().min_free_disk_bytes,
        is_any_replica_full: broker.replication.role.is_any_replica_full(),
    };
    match decide(&input) {
        RollAction::WaitForRoom if !file.has_warned => {
            file.has_warned = true;
            warn!(
                file = %file.base,
                "the messages in the last file of the log cannot expire, because a disk lacks room for two more files; \
                 enlarge the disk"
            );
        }
        RollAction::Wait | RollAction::WaitForRoom => {}
        RollAction::Roll => {
            open_next_file(store, broker.log.store_host, now)?;
            info!(file = %file.base, "the last file of the log has ended early, so that its messages can expire");
        }
    }
    Ok(file)
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use mq_store::{ManualClock, MemoryBackend, StoreOptions};

    use super::*;
    use crate::control::ControlRecorder;

    #[test]
    fn file_with_only_bookkeeping_has_no_message() {
        let (now, host) = (UnixMillis(1), SocketAddr::from(([127, 0, 0, 1], 1)));
        let clock = Arc::new(ManualClock::at(now));
        let options = StoreOptions { segment_bytes: 64 << 10, ..StoreOptions::default() };
        let (store, _) = Store::open(Arc::new(MemoryBackend::default()), options, clock.clone()).unwrap();
        open_next_file(&store, host, now).unwrap();
        ControlRecorder::new(store.clone(), host, clock).snapshot(Vec::new(), Vec::new()).unwrap();
        store.flush().unwrap();
        let file = LastFile::default().updated(&store, now);
        assert_eq!((file.searched_until, file.first_message_at), (store.end(), None));
    }

    #[test]
    fn last_file_is_ended_as_the_table_says() {
        mq_test_support::assert_cases(include_str!("file_roll_cases.txt"), |case| {
            let input = RollInput {
                message_age: case.value("age").map(Duration::from_secs),
                usage: DiskUsage { used_bytes: 0, limit_bytes: case.value("free").unwrap_or(u64::MAX) },
                segment_bytes: case.value("file").unwrap_or(10),
                min_free_bytes: 5,
                is_any_replica_full: case.flag("full_replica"),
            };
            format!("{:?}", decide(&input))
        });
    }
}
