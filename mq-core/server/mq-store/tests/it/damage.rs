//! Flips bits, truncates files, and zeroes or swaps blocks in every kind of file. The scrub or the start has to
//! find the damage, or the store's contents are unchanged.

mod timers;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use mq_protocol::ids::{QueueId, QueueOffset, UnixMillis};
use mq_protocol::record::{Message, StoredMessage};
use mq_store::backend::{Backend, CrashBackend, CrashMode, FileAllocationMode};
use mq_store::{
    AppendedRecordOffsets, IndexOptions, ManualClock, PullLimits, QueryKeyKind, ReadError, Store, StoreOptions,
    TimeWindow, rebuild, verify,
};
use mq_test_support::{CaseSampling, case_seed};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::history::records;
use crate::support::*;

fn options() -> StoreOptions {
    let index = Some(IndexOptions { slots: 23, entries: 80 });
    StoreOptions { segment_bytes: 16 << 10, queue_file_entries: 40, index, ..manual() }
}

fn open_at(backend: &CrashBackend) -> Result<Store, String> {
    let clock = Arc::new(ManualClock::at(NOW));
    Store::open(Arc::new(backend.clone()), options(), clock).map(|(store, _)| store).map_err(|error| error.to_string())
}

/// Everything that a user of the store can read.
type StoreContent =
    (Vec<StoredMessage>, BTreeMap<(String, u32), (u64, u64, Vec<StoredMessage>)>, BTreeMap<String, Vec<Vec<u8>>>);

fn content(store: &Store) -> Result<StoreContent, String> {
    let mut queues = BTreeMap::new();
    for topic in ["T", "U", "gone"] {
        for queue in 0..3 {
            let bounds = store.queue_bounds(topic, QueueId(queue));
            queues.insert((topic.to_owned(), queue), (bounds.min.0, bounds.max.0, drain(store, topic, queue)));
        }
    }
    let window = TimeWindow { from: NOW, to: UnixMillis(NOW.0 + 999) };
    let mut by_key = BTreeMap::new();
    for key in (0..150).map(|n| format!("u{n}")).chain((0..7).map(|n| format!("k{n}"))) {
        let found = store.query("T", &key, QueryKeyKind::Any, window, usize::MAX).map_err(|error| error.to_string())?;
        by_key.insert(key, found.records.iter().map(|record| record.to_vec()).collect());
    }
    Ok((records(store)?, queues, by_key))
}

/// A message with a unique key and a key that it shares with others.
fn keyed(n: u32, body: String) -> Message {
    let properties = format!("TAGS\u{1}tag\u{2}UNIQ_KEY\u{1}u{n}\u{2}KEYS\u{1}k{}\u{2}", n % 7);
    Message { properties: properties.into(), ..message("T", n % 2, body) }
}

/// A store with several segments and queue files, a deleted topic, and small files of all kinds.
fn prepare(closed: bool) -> CrashBackend {
    let backend = CrashBackend::new();
    let store = open_at(&backend).unwrap();
    for n in 0..150u32 {
        let body = "x".repeat((n as usize * 37) % 500);
        append(&store, vec![keyed(n, format!("{n}:{body}")), message("U", n % 3, format!("{n}"))]);
        append(&store, vec![tagged("gone", 0, "tag", "deleted")]);
        if n == 60 {
            store.delete_topic("gone").unwrap();
        }
        if n % 50 == 49 {
            store.settle().unwrap();
        }
    }
    store.flush().unwrap();
    if closed {
        store.close().unwrap();
    }
    drop(store);
    backend.crash(CrashMode::Keep, 0)
}

fn files(backend: &CrashBackend, directory: &str, found: &mut Vec<String>) {
    for entry in backend.list(directory).unwrap() {
        let path = if directory.is_empty() { entry.name } else { format!("{directory}/{}", entry.name) };
        if entry.is_directory { files(backend, &path, found) } else { found.push(path) }
    }
}

#[derive(Debug)]
enum FileCorruption {
    Flip { at: u64, bit: u8 },
    Cut { at: u64 },
    Zero { at: u64, bytes: u64 },
    Swap { at: u64, with: u64, bytes: u64 },
}

impl FileCorruption {
    fn roll(rng: &mut StdRng, len: u64) -> Self {
        let block = |rng: &mut StdRng| {
            let bytes: u64 = [20, 512, 4096][rng.random_range(0..3)];
            let bytes = bytes.min(len);
            (rng.random_range(0..=(len - bytes) / bytes) * bytes, bytes)
        };
        match rng.random_range(0..8) {
            0..4 => Self::Flip { at: rng.random_range(0..len), bit: rng.random_range(0..8) },
            4 => Self::Cut { at: rng.random_range(0..len) },
            5 | 6 => {
                let (at, bytes) = block(rng);
                Self::Zero { at, bytes }
            }
            _ => {
                let (at, bytes) = block(rng);
                Self::Swap { at, with: rng.random_range(0..=(len - bytes) / bytes) * bytes, bytes }
            }
        }
    }

    /// Returns false if the file's bytes did not change.
    fn apply(&self, backend: &CrashBackend, path: &str) -> bool {
        let file = backend.open(path).unwrap();
        let mut before = vec![0; file.bytes().unwrap() as usize];
        file.read_at(0, &mut before).unwrap();
        let mut bytes = before.clone();
        let block = |at: u64, len: u64| at as usize..(at + len) as usize;
        match *self {
            Self::Flip { at, bit } => bytes[at as usize] ^= 1 << bit,
            Self::Cut { at } => bytes.truncate(at as usize),
            Self::Zero { at, bytes: len } => bytes[block(at, len)].fill(0),
            Self::Swap { at, with, bytes: len } => {
                bytes[block(at, len)].copy_from_slice(&before[block(with, len)]);
                bytes[block(with, len)].copy_from_slice(&before[block(at, len)]);
            }
        }
        file.resize(bytes.len() as u64, FileAllocationMode::Sparse).unwrap();
        file.write_at(0, &bytes).unwrap();
        bytes != before
    }
}

/// Damages one of `paths` in a copy of `whole`. Returns `None` if the file's bytes did not change.
fn damaged_copy<'a>(
    whole: &CrashBackend,
    paths: &'a [impl AsRef<str>],
    seed: u64,
) -> Option<(&'a str, FileCorruption, CrashBackend)> {
    let mut rng = StdRng::seed_from_u64(case_seed(seed));
    let path: &str = paths[rng.random_range(0..paths.len())].as_ref();
    let damage = FileCorruption::roll(&mut rng, whole.open(path).unwrap().bytes().unwrap());
    let damaged = whole.crash(CrashMode::Keep, 0);
    damage.apply(&damaged, path).then_some((path, damage, damaged))
}

#[derive(Default, Debug)]
struct DamageStats {
    cases: u32,
    found_by_start: u32,
    found_by_scrub: u32,
    harmless: u32,
}

/// The kind of a file. Damage is spread evenly over the kinds.
fn kind(path: &str) -> &str {
    let kinds = [
        "commitlog",
        "consumequeue",
        "checkback/checksums",
        "checkback/durable-mark",
        "checkback/queues",
        "checkpoint",
        "index",
    ];
    kinds.into_iter().find(|kind| path.starts_with(kind)).unwrap_or("other")
}

#[test]
fn no_damage_goes_unnoticed_and_changes_what_is_read() {
    // DAMAGE_CASES=20000 makes more cases. `make proof` runs all of them, and CI a share.
    let cases: u64 = std::env::var("DAMAGE_CASES").map_or(250, |cases| cases.parse().unwrap());
    let mut tallies: BTreeMap<(String, bool), DamageStats> = BTreeMap::new();
    let mut silent = Vec::new();
    for closed in [true, false] {
        let whole = prepare(closed);
        let report = verify(Arc::new(whole.clone()), &options()).unwrap();
        assert_eq!(report.findings, [], "closed {closed}");
        let expected = content(&open_at(&whole.crash(CrashMode::Keep, 0)).unwrap()).unwrap();
        let mut paths = Vec::new();
        files(&whole, "", &mut paths);
        let mut by_kind: BTreeMap<&str, Vec<&String>> = BTreeMap::new();
        paths
            .iter()
            .filter(|path| kind(path) != "other")
            .for_each(|path| by_kind.entry(kind(path)).or_default().push(path));
        for (kind, paths) in by_kind {
            for seed in CaseSampling::from_env().one_in(4, 0..cases) {
                let Some((path, damage, damaged)) = damaged_copy(&whole, &paths, seed) else { continue };
                let tally = tallies.entry((kind.to_owned(), closed)).or_default();
                tally.cases += 1;
                let findings = verify(Arc::new(damaged.clone()), &options()).map_or(1, |report| report.findings.len());
                match open_at(&damaged) {
                    Err(_) => tally.found_by_start += 1,
                    Ok(_) if findings > 0 => tally.found_by_scrub += 1,
                    Ok(store) if content(&store).as_ref() == Ok(&expected) => tally.harmless += 1,
                    Ok(_) => silent.push(format!("closed {closed}, seed {seed}: {damage:?} of {path}")),
                }
            }
        }
    }
    let cases: u32 = tallies.values().map(|tally| tally.cases).sum();
    println!("{cases} cases");
    tallies.iter().for_each(|(class, tally)| println!("{class:?}: {tally:?}"));
    assert!(silent.is_empty(), "{} cases went unnoticed:\n{}", silent.len(), silent.join("\n"));
}

/// Every message of every queue as a consumer reads it after a start: its bytes, or the error.
fn consumed(store: &Store) -> BTreeMap<(&'static str, u32, u64), Result<Vec<u8>, String>> {
    let mut consumed = BTreeMap::new();
    let tag = tagged("T", 0, "tag", "").tags_code();
    for (topic, queue) in ["T", "U", "gone"].into_iter().flat_map(|topic| (0..3).map(move |queue| (topic, queue))) {
        let bounds = store.queue_bounds(topic, QueueId(queue));
        for offset in bounds.min.0..bounds.max.0 {
            let read = || {
                let one = PullLimits { messages: 1, ..ALL };
                let is_wanted = |tags_code| tags_code == if topic == "U" { 0 } else { tag };
                let mut pulled = store.pull(topic, QueueId(queue), QueueOffset(offset), one, &is_wanted)?;
                if !store.is_verified(&pulled) {
                    store.check(&mut pulled)?;
                }
                // A pull skips a message in a skipped range.
                let record = Bytes::from(pulled.slices.concat());
                let found = StoredMessage::decode(&record).is_ok_and(|found| found.queue_offset.0 == offset);
                Ok::<_, ReadError>(if found { record.to_vec() } else { Vec::new() })
            };
            consumed.insert((topic, queue, offset), read().map_err(|error| error.to_string()));
        }
    }
    consumed
}

/// A store rejects the messages that damage to the log has hit. It corrects a single wrong byte. It repairs a damaged
/// queue file from the log.
#[test]
#[ignore = "slow"]
fn after_a_clean_restart_no_damaged_message_is_given_out_and_none_is_missing() {
    let cases: u64 = std::env::var("DAMAGE_CASES").map_or(250, |cases| cases.parse().unwrap());
    let whole = prepare(true);
    let expected = consumed(&open_at(&whole.crash(CrashMode::Keep, 0)).unwrap());
    assert!(expected.len() > 350 && expected.values().all(|read| read.as_ref().is_ok_and(|bytes| !bytes.is_empty())));
    let mut paths = Vec::new();
    files(&whole, "", &mut paths);
    for kind in ["commitlog", "consumequeue"] {
        let mut rejected = 0;
        let mut rejected_starts = 0;
        let paths: Vec<&String> = paths.iter().filter(|path| path.starts_with(kind)).collect();
        for seed in CaseSampling::from_env().one_in(4, 0..cases) {
            let Some((path, damage, damaged)) = damaged_copy(&whole, &paths, seed) else { continue };
            let Ok(store) = open_at(&damaged) else {
                rejected_starts += 1;
                continue;
            };
            let found = consumed(&store);
            assert!(found.keys().eq(expected.keys()), "{damage:?} of {path}: other messages");
            for (topic, queue, offset) in found.keys() {
                let entry = store.entry(topic, QueueId(*queue), QueueOffset(*offset)).unwrap().unwrap();
                // Callers that move messages must be able to skip a damaged one.
                let error = store.read(entry.log_offset).err();
                assert!(error.is_none_or(|error| error.damaged_at().is_some()), "{damage:?} of {path}");
            }
            let wrong: Vec<_> = found.iter().filter(|(place, read)| **read != expected[place]).collect();
            for (place, read) in &wrong {
                assert!(kind == "commitlog" && read.is_err(), "{damage:?} of {path}: {place:?} is read as {read:?}");
            }
            if let FileCorruption::Flip { .. } = damage {
                assert!(wrong.is_empty(), "{damage:?} of {path}: {wrong:?}");
            }
            rejected += wrong.len();
        }
        println!("{kind}: {rejected} messages and {rejected_starts} starts were rejected");
        assert_eq!(rejected > 0, kind == "commitlog");
        assert_eq!(rejected_starts > 0, kind == "commitlog");
    }
}

/// Overwrites some bytes, so that more than one byte of a range is wrong.
fn smudge(backend: &CrashBackend, path: &str, at: u64, bytes: usize) {
    let file = backend.open(path).unwrap();
    let mut old = vec![0; bytes];
    file.read_at(at, &mut old).unwrap();
    old.iter_mut().for_each(|byte| *byte ^= 0x55);
    file.write_at(at, &old).unwrap();
}

/// Runs with and without checksums, because a log that Apache wrote has none.
#[test]
fn the_entry_of_a_damaged_record_stays_and_its_reader_gets_the_damage_as_an_error() {
    for checksums in [true, false] {
        let backend = CrashBackend::new();
        let open = || {
            let options = StoreOptions { checksums, segment_bytes: 256 << 10, ..manual() };
            Store::open(Arc::new(backend.clone()), options, Arc::new(ManualClock::at(NOW))).unwrap().0
        };
        let store = open();
        let sent: Vec<_> = (0..30).map(|n| append(&store, vec![message("T", 0, format!("{n:05000}"))])).collect();
        store.close().unwrap();
        drop(store);
        for damaged in [0, 3, 4] {
            smudge(&backend, "commitlog/00000000000000000000", sent[damaged].start.0 + 2000, 40);
        }
        // Damage the tags code of the entry behind the damaged record. Its message is still found.
        smudge(&backend, "consumequeue/T/0/00000000000000000000", 5 * 20 + 12, 8);
        let store = open();
        for (offset, sent) in sent.iter().enumerate() {
            let entry = store.entry("T", QueueId(0), QueueOffset(offset as u64)).unwrap().unwrap();
            assert_eq!((entry.log_offset, entry.tags_code), (sent.start, 0), "offset {offset}");
            match store.read(entry.log_offset) {
                Ok(read) => assert_eq!(read.unwrap().message.body, format!("{offset:05000}")),
                Err(error) => {
                    assert!([0, 3, 4].contains(&offset), "offset {offset}: {error}");
                    assert_eq!(error.damaged_at(), Some(sent.start));
                }
            }
        }
        // A pull compares damaged entries again, so it may have to wait for the disk.
        for (from, is_whole) in [(0, false), (4, false), (5, true)] {
            let are_verified = store.are_entries_verified("T", QueueId(0), QueueOffset(from), 1);
            assert_eq!(are_verified, is_whole || !checksums, "from {from}");
        }
    }
}

/// 40 messages with keys. Most are short. The last two are long, because each start compares the end of the log.
fn prepare_keyed() -> (CrashBackend, Vec<AppendedRecordOffsets>) {
    let backend = CrashBackend::new();
    let store = open_long(&backend);
    let lengths = (0..40).map(|n| if n == 21 { 9000 } else { 150 }).chain([60_000, 60_000]);
    let sent = lengths.enumerate().map(|(n, length)| append(&store, vec![keyed(n as u32, format!("{n:0length$}"))]));
    let sent = sent.collect();
    store.close().unwrap();
    (backend, sent)
}

fn open_long(backend: &CrashBackend) -> Store {
    open(backend, StoreOptions { segment_bytes: 256 << 10, ..manual() }).0
}

/// A record's own checksum only covers its body. If a caller moved a damaged message, its wrong properties would get a
/// valid checksum.
#[test]
fn no_message_is_read_with_damaged_properties_and_damage_to_one_body_loses_no_other_message() {
    let (whole, sent) = prepare_keyed();
    let read = |store: &Store| -> Vec<_> {
        sent.iter().map(|sent| store.read(sent.start).map(|read| read.unwrap().message)).collect()
    };
    let expected = read(&open_long(&whole.crash(CrashMode::Keep, 0)));
    let start = sent[20].start.0;
    let end = sent[20].end.0;
    let neighbours: Vec<usize> = (0..40).filter(|n| sent[*n].start.0 < 8192 && sent[*n].end.0 > 4096).collect();
    for (name, damage, lost) in [
        ("its body", vec![(start + 100, 9)], vec![20]),
        (
            "its body, and one byte of the keys of the next message",
            vec![(start + 100, 9), (sent[21].end.0 - 2, 1)],
            vec![20],
        ),
        ("from its properties to the next message", vec![(end - 3, 12)], vec![20, 21]),
        ("its keys, which may be those of any message there", vec![(end - 3, 2)], neighbours),
    ] {
        let damaged = whole.crash(CrashMode::Keep, 0);
        for (at, bytes) in damage {
            smudge(&damaged, "commitlog/00000000000000000000", at, bytes);
        }
        let found = read(&open_long(&damaged));
        for (n, (found, expected)) in found.iter().zip(&expected).enumerate() {
            match found {
                Ok(found) => {
                    assert!(found == expected.as_ref().unwrap(), "{name}: message {n} has {}", found.properties)
                }
                Err(error) => assert_eq!(error.damaged_at(), Some(sent[n].start), "{name}: {error}"),
            }
        }
        assert_eq!((0..found.len()).filter(|n| found[*n].is_err()).collect::<Vec<_>>(), lost, "{name}");
    }
}

/// These bytes are the generator polynomial of the CRC-32. Four wrong bytes with this pattern look like a single wrong
/// fifth byte.
#[test]
fn read_fails_when_wider_damage_looks_like_one_wrong_byte() {
    let (damaged, sent) = prepare_keyed();
    let properties = "TAGS\u{1}tag\u{2}UNIQ_KEY\u{1}u20\u{2}KEYS\u{1}k6\u{2}".len() as u64;
    let behind_body = sent[20].end.0 - properties - 2 - 2;
    let log = damaged.open("commitlog/00000000000000000000").unwrap();
    let mut bytes = [0; 4];
    log.read_at(behind_body - 4, &mut bytes).unwrap();
    assert_eq!(&bytes, b"0020");
    bytes.iter_mut().zip([0x41, 0x06, 0x71, 0xDB]).for_each(|(byte, wrong)| *byte ^= wrong);
    log.write_at(behind_body - 4, &bytes).unwrap();
    let store = open_long(&damaged);
    let one = PullLimits { messages: 1, ..ALL };
    let mut pulled = store.pull("T", QueueId(0), QueueOffset(10), one, &|_| true).unwrap();
    assert!(!store.is_verified(&pulled));
    let rejected = store.check(&mut pulled).unwrap_err();
    assert_eq!(rejected.damaged_at(), Some(sent[20].start), "{rejected}");
}

#[test]
fn a_flipped_bit_behind_the_end_of_a_queue_adds_no_message() {
    let whole = prepare(true);
    let clock = Arc::new(ManualClock::at(NOW));
    let (store, report) = Store::open(Arc::new(whole.crash(CrashMode::Keep, 0)), options(), clock).unwrap();
    assert_eq!(report.scanned_records, 0, "an intact store is trusted");
    let next = store.queue_bounds("T", QueueId(0)).max;
    // The size field of the next message's entry.
    let at = next.0 % 40 * 20 + 11;
    assert!(FileCorruption::Flip { at, bit: 4 }.apply(&whole, &format!("consumequeue/T/0/{:020}", next.0 / 40 * 800)));
    let store = open_at(&whole).unwrap();
    assert_eq!(store.queue_bounds("T", QueueId(0)).max, next);
    assert_eq!(append(&store, vec![message("T", 0, "next")]).records[0].1, next);
}

/// Damage wider than a byte, without a copy of the store: only the damaged messages are lost.
#[test]
fn skipped_range_loses_only_the_damaged_messages() {
    let cases: u64 = std::env::var("DAMAGE_CASES").map_or(150, |cases| cases.parse().unwrap());
    for closed in [true, false] {
        let whole = prepare(closed);
        let expected = consumed(&open_at(&whole.crash(CrashMode::Keep, 0)).unwrap());
        let mut paths = Vec::new();
        files(&whole, "commitlog", &mut paths);
        let mut all_lost = 0;
        for seed in CaseSampling::from_env().one_in(4, 0..cases) {
            let Some((path, damage, damaged)) = damaged_copy(&whole, &paths, seed) else { continue };
            let name = format!("closed {closed}, seed {seed}: {damage:?} of {path}");
            let rebuilt = rebuild(Arc::new(damaged.clone()), &options(), true).unwrap();
            let store = open_at(&damaged).unwrap_or_else(|error| panic!("{name}: {error}"));
            let found = consumed(&store);
            let lost: Vec<_> = expected.iter().filter(|(place, read)| found.get(*place) != Some(read)).collect();
            // A damaged sector puts the messages in its range of 4,096 bytes in doubt, and also those in the next
            // ranges.
            assert!(lost.is_empty() || !rebuilt.skipped_ranges.is_empty(), "{name}: {lost:?}");
            let hit: u64 = rebuilt.skipped_ranges.iter().map(|part| part.end - part.start).sum();
            assert!(lost.len() as u64 <= hit / 92, "{name}: {} lost in {hit} bytes", lost.len());
            for ((topic, queue, offset), _) in &lost {
                let read = found.get(&(*topic, *queue, *offset));
                assert!(read.is_none_or(|read| read.as_ref().is_ok_and(Vec::is_empty)), "{name}: {read:?}");
            }
            for (topic, queue) in [("T", 0), ("T", 1), ("U", 2)] {
                let last =
                    expected.keys().filter(|place| (place.0, place.1) == (topic, queue)).map(|place| place.2).max();
                let next = append(&store, vec![message(topic, queue, "next")]).records[0].1;
                // The list of queues is from the last start or clean end. After a crash it lacks the newest messages.
                assert!(!closed || next.0 > last.unwrap(), "{name}: offset {next} is used twice");
            }
            store.flush().unwrap();
            store.close().unwrap();
            drop(store);
            let report = verify(Arc::new(damaged.clone()), &options()).unwrap();
            assert_eq!(report.findings, [], "{name}");
            all_lost += lost.len();
        }
        assert!(all_lost > 0);
    }
}
