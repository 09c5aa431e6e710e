//! A table whose changes are on disk before they are visible.
//!
//! Changes that arrive during a write share the next one, and one of the waiting callers writes for all. Readers never
//! wait for the disk.

use std::cell::LazyCell;
use std::sync::{Arc, OnceLock};

use arc_swap::{ArcSwap, Guard};
use bytes::Bytes;
use mq_protocol::body;
use parking_lot::{Condvar, Mutex};
use serde::Serialize;
use serde_json::Value;

use crate::tables::config_file::ConfigSaveError;
use crate::tables::merge_patch;
use crate::tables::table_file::TableFile;

/// A table in memory. Each write clones it, so clones should be cheap.
pub(crate) trait TableContents: Clone + Send + Sync + 'static {
    /// Returns the form for the file.
    fn file_form(&self) -> impl Serialize;

    /// Returns the JSON Merge Patch that turns the file form of `former` into this one. A table that can be large
    /// compares only its changed entries.
    fn patch_since(&self, former: &Self) -> Option<Value> {
        merge_patch::between(&as_json(&former.file_form()), &as_json(&self.file_form()))
    }
}

/// Returns one version of a table as JSON. Most versions are never serialized.
pub(crate) type LazyTableJson = Box<dyn Fn() -> Bytes + Send>;

/// A version of a table, in the form of its file.
pub(crate) enum TableUpdate {
    Whole(Value),
    /// The `patch` leads to it from the version that the observer got before, if there is one and it differs.
    Patched {
        table: LazyTableJson,
        patch: Option<Value>,
    },
}

impl TableUpdate {
    fn patched<T: TableContents>(table: Arc<T>, patch: Option<Value>) -> Self {
        Self::Patched { table: Box::new(move || body::to_json(&table.file_form())), patch }
    }
}

pub(crate) type TableObserver = Box<dyn Fn(TableUpdate) + Send + Sync>;

/// A table of any kind that can be shown to a [`TableObserver`].
pub(crate) trait ObservableTable {
    /// Passes the current table to the observer. If it `keeps_observing`, it also gets each later version before any
    /// reader does.
    fn observe(&self, observer: TableObserver, keeps_observing: bool);
}

impl<T: TableContents> ObservableTable for DurableTable<T> {
    fn observe(&self, observer: TableObserver, keeps_observing: bool) {
        let _no_write = self.acquire_unless(|| false);
        observer(TableUpdate::patched(self.current.load_full(), None));
        *self.observer.lock() = keeps_observing.then_some(observer);
    }
}

pub(super) fn as_json(table: &impl Serialize) -> Value {
    serde_json::to_value(table).expect("tables have text keys and printable values")
}

pub(crate) struct DurableTable<T> {
    /// Locked until `current` has what was written.
    file: Mutex<TableFile>,
    observer: Mutex<Option<TableObserver>>,
    /// The table that is on disk.
    current: ArcSwap<T>,
    staged: Mutex<StagedTableChanges<T>>,
    /// Notified when a write ends.
    written: Condvar,
}

struct StagedTableChanges<T> {
    /// The table with the changes that wait for a write.
    table: Arc<T>,
    next: Arc<SharedSaveResult>,
    has_writer: bool,
}

/// The outcome of a write, shared by all whose changes it had.
type SharedSaveResult = OnceLock<Result<(), Arc<ConfigSaveError>>>;

impl<T: TableContents> DurableTable<T> {
    pub(crate) fn new(file: TableFile, table: T) -> Self {
        let table = Arc::new(table);
        let staged = Mutex::new(StagedTableChanges { table: table.clone(), next: Arc::default(), has_writer: false });
        let file = Mutex::new(file);
        Self { file, observer: Mutex::default(), current: ArcSwap::new(table), staged, written: Condvar::new() }
    }

    pub(crate) fn current(&self) -> Guard<Arc<T>> {
        self.current.load()
    }

    /// Moves the changes in the table's journal into its JSON file. Changes wait meanwhile.
    pub(crate) fn compact(&self) -> Result<(), ConfigSaveError> {
        let mut file = self.file.lock();
        let table = self.current.load_full();
        file.compact(&table.file_form())
    }

    /// Changes the table and returns once the change is on disk and visible. `edit` returns what it changed, if
    /// anything. If it fails, it must not have changed anything.
    pub(crate) fn change<R, E: From<Arc<ConfigSaveError>>>(
        &self,
        edit: impl FnOnce(&mut T) -> Result<Option<R>, E>,
    ) -> Result<Option<R>, E> {
        let (changed, write) = self.stage(edit)?;
        if let Some(write) = write {
            if let Some(permit) = self.acquire_unless(|| write.get().is_some()) {
                permit.write();
            }
            write.get().cloned().expect("it has ended")?;
        }
        Ok(changed)
    }

    /// Like [`Self::change`], and calls `then` before a later change becomes visible, even if nothing changed.
    pub(crate) fn change_and<E: From<Arc<ConfigSaveError>>>(
        &self,
        edit: impl FnOnce(&mut T) -> Result<Option<()>, E>,
        then: impl FnOnce(bool) -> Result<(), E>,
    ) -> Result<(), E> {
        let permit = self.acquire_unless(|| false).expect("in its turn");
        let (changed, write) = self.stage(edit)?;
        if let Some(write) = write {
            permit.write();
            write.get().cloned().expect("it has ended")?;
        }
        then(changed.is_some())
    }

    fn stage<R, E>(
        &self,
        edit: impl FnOnce(&mut T) -> Result<Option<R>, E>,
    ) -> Result<(Option<R>, Option<Arc<SharedSaveResult>>), E> {
        let mut staged = self.staged.lock();
        let nothing_waits = Arc::ptr_eq(&staged.table, &self.current.load());
        let changed = edit(Arc::make_mut(&mut staged.table));
        if nothing_waits && !matches!(changed, Ok(Some(_))) {
            staged.table = self.current.load_full();
            return Ok((changed?, None));
        }
        // An edit may change nothing because an earlier change did the same. Wait for the write of that one.
        Ok((changed?, Some(staged.next.clone())))
    }

    /// Waits for permission to write. `None`: it is no longer needed.
    fn acquire_unless(&self, is_done: impl Fn() -> bool) -> Option<TableWritePermit<'_, T>> {
        let mut staged = self.staged.lock();
        while !is_done() {
            if !staged.has_writer {
                staged.has_writer = true;
                return Some(TableWritePermit(self));
            }
            self.written.wait(&mut staged);
        }
        None
    }
}

/// Permission to write, for one caller at a time.
struct TableWritePermit<'s, T>(&'s DurableTable<T>);

impl<T: TableContents> TableWritePermit<'_, T> {
    /// Writes all waiting changes.
    fn write(&self) {
        let saved = self.0;
        let (table, write) = {
            let mut staged = saved.staged.lock();
            (staged.table.clone(), std::mem::take(&mut staged.next))
        };
        let mut file = saved.file.lock();
        let former = saved.current.load_full();
        let patch = LazyCell::new(|| table.patch_since(&former));
        let outcome = file.save(&former.file_form(), &table.file_form(), || (*patch).clone()).map_err(Arc::new);
        if let (Ok(()), Some(observer)) = (&outcome, &*saved.observer.lock()) {
            observer(TableUpdate::patched(table.clone(), (*patch).clone()));
        }
        drop(patch);
        let mut staged = saved.staged.lock();
        if outcome.is_ok() {
            saved.current.store(table);
        } else {
            // Changes made during the failed write are based on the failed ones, and fail with them.
            staged.table = saved.current.load_full();
            let _ = std::mem::take(&mut staged.next).set(outcome.clone());
        }
        let _ = write.set(outcome);
    }
}

impl<T> Drop for TableWritePermit<'_, T> {
    fn drop(&mut self) {
        self.0.staged.lock().has_writer = false;
        self.0.written.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::mpsc::{Receiver, Sender, channel};
    use std::thread;

    use serde::Serializer;

    use super::*;
    use crate::tables::config_file::ConfigFile;

    /// A test table. Each write reports its start and waits until it may continue.
    #[derive(Clone)]
    struct GatedTestTable {
        numbers: Vec<usize>,
        writes: Arc<AtomicUsize>,
        begins: Sender<()>,
        goes_on: Arc<Mutex<Receiver<()>>>,
    }

    impl TableContents for GatedTestTable {
        fn file_form(&self) -> impl Serialize {
            self
        }
    }

    impl Serialize for GatedTestTable {
        fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            self.writes.fetch_add(1, Ordering::SeqCst);
            let _ = self.begins.send(());
            self.goes_on.lock().recv().expect("the test goes on");
            self.numbers.serialize(serializer)
        }
    }

    type ChangeResult = Result<Option<()>, Arc<ConfigSaveError>>;

    fn add(saved: &DurableTable<GatedTestTable>, number: usize) -> ChangeResult {
        saved.change(|table| {
            let is_new = !table.numbers.contains(&number);
            Ok(is_new.then(|| table.numbers.push(number)))
        })
    }

    /// While one change is being written, makes ten more and one duplicate. Calls `meanwhile`, then lets the writes
    /// continue.
    fn change_concurrently(
        directory: &std::path::Path,
        meanwhile: impl FnOnce(),
    ) -> (DurableTable<GatedTestTable>, Vec<ChangeResult>) {
        let ((begins, begun), (go_on, goes_on)) = (channel(), channel());
        let goes_on = Arc::new(Mutex::new(goes_on));
        let table = GatedTestTable { numbers: Vec::new(), writes: Arc::default(), begins, goes_on };
        let (file, _) = TableFile::open::<Vec<usize>>(directory, "numbers.json").expect("opened");
        let saved = DurableTable::new(file, table);
        let outcomes = thread::scope(|scope| {
            let saved = &saved;
            let first = scope.spawn(|| add(saved, 0));
            begun.recv().expect("the first write begins");
            let others: Vec<_> = (1..=11).map(|n| scope.spawn(move || add(saved, n.min(10)))).collect();
            mq_test_support::eventually_blocking("all changes are staged", || {
                saved.staged.lock().table.numbers.len() >= 11
            });
            assert!(saved.current().numbers.is_empty(), "nothing is seen before it is on disk");
            meanwhile();
            (0..12).for_each(|_| go_on.send(()).expect("the writes wait"));
            [first].into_iter().chain(others).map(|one| one.join().expect("no panic")).collect()
        });
        (saved, outcomes)
    }

    #[test]
    fn changes_that_come_during_a_write_share_the_next_one() {
        let directory = tempfile::tempdir().expect("a directory");
        let (saved, outcomes) = change_concurrently(directory.path(), || ());
        assert!(outcomes.iter().all(Result::is_ok), "{outcomes:?}");
        assert_eq!(outcomes.iter().flatten().flatten().count(), 11, "one of them was there already");
        let current = saved.current();
        assert_eq!(current.numbers.len(), 11);
        // The duplicate may have arrived after the second write began.
        assert!((2..=3).contains(&current.writes.load(Ordering::SeqCst)), "{:?}", current.writes);
        let on_disk: Option<Vec<usize>> = ConfigFile::new(directory.path(), "numbers.json").load().expect("read");
        assert_eq!(on_disk.as_ref(), Some(&current.numbers));
    }

    #[test]
    fn failed_write_rolls_back_dependent_changes() {
        let directory = tempfile::tempdir().expect("a directory");
        let config = directory.path().join("config");
        let block = || std::fs::write(&config, "a file where the directory should be").expect("written");
        let (saved, outcomes) = change_concurrently(&config, block);
        assert!(outcomes.iter().all(Result::is_err), "{outcomes:?}");
        assert!(saved.current().numbers.is_empty() && saved.staged.lock().table.numbers.is_empty());
        std::fs::remove_file(&config).expect("removed");
        assert_eq!(add(&saved, 7).expect("written"), Some(()));
        assert_eq!(saved.current().numbers, [7]);
    }
}
