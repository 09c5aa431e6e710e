//! The queues of a deleted topic lose their files, and keep their numbering.

use std::sync::Arc;

use mq_protocol::ids::{QueueId, QueueOffset};
use mq_store::backend::{Backend, CrashBackend, CrashMode, InjectedFault};
use mq_store::{FileBackend, QueueBounds, Store, verify};

use crate::support::{append, bodies, manual, message, open};

/// Gives both queues of `T` this many messages, and deletes it.
fn fill_and_delete(store: &Store, messages: u64) {
    append(store, vec![message("KEPT", 0, "kept")]);
    for _ in 0..messages {
        append(store, vec![message("T", 0, "old"), message("T", 1, "old")]);
    }
    store.settle().unwrap();
    store.delete_topic("T").unwrap();
}

fn send_new(store: &Store) -> QueueOffset {
    let offset = append(store, vec![message("T", 0, "new")]).records[0].1;
    store.flush().unwrap();
    offset
}

#[test]
fn retired_queues_have_no_directory_and_keep_their_numbering() {
    // A file has ten entries.
    for messages in [1, 10, 25] {
        let directory = tempfile::tempdir().unwrap();
        let backend = FileBackend::new(directory.path()).unwrap();
        let topics = || backend.list("consumequeue").unwrap().into_iter().map(|entry| entry.name).collect::<Vec<_>>();
        let (store, _) = open(&backend, manual());
        fill_and_delete(&store, messages);
        store.retire_queues(|_| true).unwrap();
        assert_eq!(topics(), ["KEPT"]);
        store.close().unwrap();
        drop(store);

        let (store, report) = open(&backend, manual());
        assert_eq!(report.scanned_records, 0);
        assert_eq!(topics(), ["KEPT"]);
        assert_eq!(send_new(&store), QueueOffset(messages));
        store.close().unwrap();
        drop(store);

        assert!(verify(Arc::new(backend.clone()), &manual()).unwrap().findings.is_empty(), "{messages} messages");
        let (store, _) = open(&backend, manual());
        assert_eq!(bodies(&store, "T", 0), ["new"]);
        assert_eq!(store.queue_end("T", QueueId(1)), QueueOffset(messages));
    }
}

#[test]
fn power_cut_during_the_retirement_or_the_next_use_of_a_queue_keeps_its_numbering() {
    const MESSAGES: u64 = 13;
    for operation in 0.. {
        let backend = CrashBackend::new();
        let (store, _) = open(&backend, manual());
        fill_and_delete(&store, MESSAGES);
        let cut = backend.operations() + operation;
        backend.plan(cut, InjectedFault::PowerCut);
        let _ = store.retire_queues(|_| true);
        let is_acknowledged = store.append(&[[message("T", 0, "new")]]).is_ok() && store.flush().is_ok();
        let _ = store.settle();
        let was_cut = backend.operations() > cut;
        for mode in CrashMode::ALL {
            let (store, _) = open(&backend.crash(mode, operation), manual());
            let empty = QueueBounds { min: QueueOffset(MESSAGES), max: QueueOffset(MESSAGES) };
            assert_eq!(store.queue_bounds("T", QueueId(1)), empty, "{mode:?} at {operation}");
            let found = bodies(&store, "T", 0);
            assert!(found == ["new"] || (found.is_empty() && !is_acknowledged), "{mode:?} at {operation}: {found:?}");
            assert_eq!(send_new(&store).0, MESSAGES + found.len() as u64, "{mode:?} at {operation}");
        }
        if !was_cut {
            break;
        }
    }
}
