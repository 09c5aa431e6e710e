//! A file of the log that ends early.

use std::sync::Arc;
use std::time::Duration;

use mq_protocol::ids::LogOffset;
use mq_store::backend::{CrashBackend, CrashMode, InjectedFault};
use mq_store::{Backend, ManualClock, MemoryBackend, Store, StoreOptions};

use crate::support::{NOW, append, bodies, manual, message, open};

const FILE_BYTES: u64 = 16 << 20;

fn large() -> StoreOptions {
    StoreOptions { segment_bytes: FILE_BYTES, ..manual() }
}

#[test]
fn ended_file_has_the_age_of_the_next_files_first_record() {
    let clock = Arc::new(ManualClock::at(NOW));
    let (store, _) = Store::open(Arc::new(MemoryBackend::new()), manual(), clock.clone()).unwrap();
    append(&store, vec![message("T", 0, "old")]);
    let hour = Duration::from_secs(3600);
    clock.advance(hour);
    store.begin_next_file(&message("T", 0, "new")).unwrap();
    store.flush().unwrap();
    let oldest = store.oldest_segment().unwrap().unwrap();
    assert_eq!((oldest.end, oldest.closed_at), (LogOffset(4096), NOW.plus(hour)));
    assert_eq!(bodies(&store, "T", 0), ["old", "new"]);
}

#[test]
fn power_cut_while_a_file_ends_loses_no_message() {
    for operation in 0.. {
        let disk = CrashBackend::new();
        let (store, _) = open(&disk, large());
        append(&store, vec![message("T", 0, "old")]);
        store.flush().unwrap();
        disk.plan(disk.operations() + operation, InjectedFault::PowerCut);
        let is_durable = store.begin_next_file(&message("T", 0, "new")).is_ok() && store.flush().is_ok();
        drop(store);
        for mode in CrashMode::ALL {
            let (store, _) = open(&disk.crash(mode, operation), large());
            let found = bodies(&store, "T", 0);
            assert!(found == ["old", "new"] || found == ["old"] && !is_durable, "{operation}, {mode:?}: {found:?}");
        }
        if is_durable {
            break;
        }
    }
}

#[test]
fn follower_needs_only_the_head_of_a_long_blank() {
    let (master, _) = open(&MemoryBackend::new(), large());
    let blank_at = append(&master, vec![message("T", 0, "old")]).end;
    master.begin_next_file(&message("T", 0, "new")).unwrap();
    let disk = MemoryBackend::new();
    let (slave, _) = open(&disk, StoreOptions { is_follower: true, ..large() });
    let with_head = master.log_bytes(LogOffset::ZERO..blank_at.plus(8)).unwrap();
    assert_eq!(slave.receive(LogOffset::ZERO, &with_head).unwrap() as u64, FILE_BYTES);
    let next = LogOffset(FILE_BYTES);
    slave.receive(next, &master.log_bytes(next..master.end()).unwrap()).unwrap();
    slave.flush().unwrap();

    assert_eq!(bodies(&slave, "T", 0), ["old", "new"]);
    let whole = LogOffset::ZERO..master.end();
    assert_eq!(slave.checksum_of(whole.clone()).unwrap(), master.checksum_of(whole).unwrap());
    assert_eq!(disk.list("commitlog").unwrap().len(), 2);
}
