use mq_protocol::body::{from_json, to_json};
use mq_protocol::ids::LogOffset;
use mq_store::FileBackend;

use super::*;

const NOW: UnixMillis = UnixMillis(1_000);
const Q0: QueueId = QueueId(0);

fn in_directory(directory: &tempfile::TempDir) -> OffsetTable {
    let config = BrokerConfig { store_root: directory.path().into(), ..BrokerConfig::default() };
    let backend = Arc::new(FileBackend::new(directory.path()).expect("a directory"));
    OffsetTable::open(&config, backend, NOW).expect("opens")
}

#[test]
fn only_a_reset_lowers_an_offset() {
    let directory = tempfile::tempdir().expect("a directory");
    let offsets = in_directory(&directory);
    for (commit, end, held) in [(5, 9, 5), (3, 9, 5), (8, 9, 8), (8, 8, 8), (6, 8, 8), (6, 7, 6), (9, 7, 9), (7, 7, 7)]
    {
        offsets.commit("g", "t", Q0, QueueOffset(commit), QueueOffset(end));
        assert_eq!(offsets.get("g", "t", Q0), Some(QueueOffset(held)), "{commit} of {end}");
    }
    offsets.reset("g", "t", Q0, QueueOffset(2));
    assert_eq!(offsets.get("g", "t", Q0), Some(QueueOffset(2)));
    assert_eq!(offsets.get("g", "t", QueueId(1)), None);
    assert_eq!(offsets.get("other", "t", Q0), None);
}

#[test]
fn lite_topics_leave_room_for_ordinary_groups() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut offsets = in_directory(&directory);
    offsets.limit = 4;
    let lite = offsets.lite("parent");
    let stored = ["a", "b", "c", "d", "a"].map(|name| lite.set_position("g", name, LogOffset(1)).is_ok());
    assert_eq!(stored, [true, true, true, false, true]);
    lite.set_anchor("a", LiteAnchor { below: LogOffset(1), messages: 1 });
    assert_eq!(offsets.admit("g", "t", Q0), Ok(()));
}

#[test]
fn lite_positions_are_omitted_only_from_a_table_that_exceeds_its_room() {
    let directory = tempfile::tempdir().expect("a directory");
    let offsets = in_directory(&directory);
    offsets.reset("g", "t", Q0, QueueOffset(7));
    for number in 0..500_u64 {
        offsets.lite("chat").set_position("g", &number.to_string(), LogOffset(number.pow(4))).expect("there is room");
    }
    let bytes = to_json(&offsets.snapshot_within(usize::MAX)).len();
    for (room, expected) in [(bytes + bytes / 10, (501, false)), (bytes - 1, (1, true))] {
        let reported: StoredOffsets = from_json("table", &to_json(&offsets.snapshot_within(room))).expect("a table");
        assert_eq!((reported.offsets().count(), reported.omits_lite), expected, "{room} for {bytes} bytes");
    }
}

#[test]
fn commits_are_ignored_until_a_redirection_is_taken() {
    let directory = tempfile::tempdir().expect("a directory");
    let offsets = in_directory(&directory);
    let commit = |offset| offsets.commit("g", "t", Q0, QueueOffset(offset), QueueOffset(9));
    let held = || offsets.get("g", "t", Q0);
    commit(5);
    offsets.redirect("g", "t", Q0, QueueOffset(3));
    offsets.redirect("g", "t", Q0, QueueOffset(2));
    commit(7);
    assert_eq!(held(), Some(QueueOffset(2)));
    for (group, topic, queue) in [("h", "t", 0), ("g", "u", 0), ("g", "t", 1)] {
        assert_eq!(offsets.take_redirection(group, topic, QueueId(queue)), None);
    }
    offsets.reset("g", "t", Q0, QueueOffset(1));
    assert_eq!(offsets.take_redirection("g", "t", Q0), Some(QueueOffset(1)), "the newest wish");
    assert_eq!(offsets.take_redirection("g", "t", Q0), None);
    commit(4);
    assert_eq!(held(), Some(QueueOffset(4)));
    let forgets: [fn(&OffsetTable); 2] = [|offsets| offsets.forget_topic("t"), |offsets| offsets.forget_group("g")];
    for forget in forgets {
        offsets.redirect("g", "t", Q0, QueueOffset(1));
        forget(&offsets);
        assert_eq!(offsets.take_redirection("g", "t", Q0), None);
    }
}

#[test]
fn next_master_ignores_commits_while_a_reset_is_pending() {
    let directories = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
    let [master, next] = directories.each_ref().map(in_directory);
    master.redirect("g", "t", Q0, QueueOffset(2));
    assert_eq!(master.note_pull("g", "t", Q0, ConsumerConnectionId(1), 7), Some(QueueOffset(2)));
    next.replay(true, &master.record_all());
    next.copy_resets(master.resets());
    next.commit("g", "t", Q0, QueueOffset(7), QueueOffset(9));
    assert_eq!(next.get("g", "t", Q0), Some(QueueOffset(2)));
    assert_eq!(next.note_pull("g", "t", Q0, ConsumerConnectionId(2), 2), None);
    next.commit("g", "t", Q0, QueueOffset(4), QueueOffset(9));
    assert_eq!(next.get("g", "t", Q0), Some(QueueOffset(4)));
}

#[test]
fn offsets_beyond_the_queue_end_are_clamped_after_a_crash() {
    let directory = tempfile::tempdir().expect("a directory");
    let offsets = in_directory(&directory);
    for (topic, offset) in [("short", 7), ("long", 7), ("gone", 7)] {
        offsets.reset("g", topic, Q0, QueueOffset(offset));
    }
    let end_of = |topic: &str, _| {
        QueueOffset(match topic {
            "short" => 4,
            "long" => 9,
            _ => 0,
        })
    };
    assert_eq!((offsets.clamp_to_queue_ends(end_of), offsets.clamp_to_queue_ends(end_of)), (2, 0));
    for (topic, held) in [("short", 4), ("long", 7), ("gone", 0)] {
        assert_eq!(offsets.get("g", topic, Q0), Some(QueueOffset(held)), "{topic}");
    }
}

#[test]
fn saved_offsets_survive_a_restart_unless_deleted() {
    let directory = tempfile::tempdir().expect("a directory");
    let offsets = in_directory(&directory);
    for (group, topic) in [("g", "t"), ("g", "%RETRY%g"), ("h", "t")] {
        offsets.commit(group, topic, QueueId(3), QueueOffset(7), QueueOffset(7));
    }
    offsets.save(NOW).expect("saved");
    let again = in_directory(&directory);
    assert_eq!(again.snapshot_within(usize::MAX), offsets.snapshot_within(usize::MAX));
    again.forget_topic("t");
    assert_eq!(again.topics_of("g"), ["%RETRY%g"]);
    again.forget_group("g");
    again.save(NOW).expect("saved");
    assert!(in_directory(&directory).snapshot_within(usize::MAX).offset_table.is_empty());
}

#[test]
fn killed_process_loses_only_changes_that_are_not_in_the_journal() {
    let directory = tempfile::tempdir().expect("a directory");
    let table = directory.path().join("config/consumerOffset.json");
    let offsets = in_directory(&directory);
    let commit = |offsets: &OffsetTable, group, offset| {
        offsets.commit(group, "t", Q0, QueueOffset(offset), QueueOffset(offset));
        assert!(offsets.has_changes());
    };
    commit(&offsets, "g", 1);
    commit(&offsets, "gone", 1);
    offsets.write_journal();
    let before = offsets.snapshot_within(usize::MAX).offset_table;
    commit(&offsets, "g", 2);
    assert_eq!(in_directory(&directory).snapshot_within(usize::MAX).offset_table, before, "without a table");
    offsets.save(NOW).expect("saved");
    for offset in 3..9 {
        commit(&offsets, "g", offset);
        offsets.write_journal();
    }
    offsets.reset("g", "t", Q0, QueueOffset(4));
    offsets.forget_group("gone");
    offsets.reset("h", "t", Q0, QueueOffset(4));
    commit(&offsets, "single", 1);
    offsets.forget("single", "t", Q0);
    assert_eq!(offsets.topics_of("single"), [""; 0]);
    offsets.write_journal();
    let again = in_directory(&directory);
    assert_eq!(
        again.snapshot_within(usize::MAX).offset_table,
        offsets.snapshot_within(usize::MAX).offset_table,
        "with a table"
    );
    assert_eq!((again.get("h", "t", Q0), again.get("gone", "t", Q0)), (Some(QueueOffset(4)), None));

    // If the table cannot be written, the journal continues from the previous one.
    let blocked = table.with_extension(format!("json.{}.tmp", std::process::id()));
    std::fs::create_dir(&blocked).expect("made");
    commit(&again, "g", 7);
    again.save(NOW).expect_err("the way is blocked");
    commit(&again, "g", 8);
    again.write_journal();
    std::fs::remove_dir(&blocked).expect("removed");
    assert_eq!(in_directory(&directory).get("g", "t", Q0), Some(QueueOffset(8)), "from the table before");

    std::fs::write(&table, r#"{"offsetTable":{"t@g":{0:3}}}"#).expect("Apache wrote it");
    assert_eq!(in_directory(&directory).get("g", "t", Q0), Some(QueueOffset(3)));
}

#[test]
fn journal_applies_only_to_the_table_that_it_names_last() {
    type FileAction = fn(&std::path::Path, &[u8]);
    let copy_put_back: FileAction = |table, older| std::fs::write(table, older).expect("written");
    let both_removed: FileAction = |table, _| {
        std::fs::remove_file(table).expect("removed");
        std::fs::remove_file(table.with_extension("json.bak")).expect("removed");
    };
    let removed: FileAction = |table, _| std::fs::remove_file(table).expect("removed");
    let damaged: FileAction = |table, _| std::fs::write(table, "{").expect("written");
    for (what, action, held) in [
        ("a copy was put back", copy_put_back, Some(1)),
        ("the table was removed with its .bak", both_removed, None),
        ("the table was removed, its .bak stands in", removed, Some(3)),
        ("the table was damaged, its .bak stands in", damaged, Some(3)),
    ] {
        let directory = tempfile::tempdir().expect("a directory");
        let table = directory.path().join("config/consumerOffset.json");
        let offsets = in_directory(&directory);
        let mut saved = Vec::new();
        for offset in 1..=2 {
            offsets.commit("g", "t", Q0, QueueOffset(offset), QueueOffset(offset));
            offsets.save(NOW).expect("saved");
            saved.push(std::fs::read(&table).expect("a table"));
        }
        offsets.commit("g", "t", Q0, QueueOffset(3), QueueOffset(3));
        offsets.write_journal();
        action(&table, &saved[0]);
        let again = in_directory(&directory);
        assert_eq!(again.get("g", "t", Q0), held.map(QueueOffset), "{what}");
        again.commit("g", "t", Q0, QueueOffset(9), QueueOffset(9));
        again.write_journal();
        assert_eq!(in_directory(&directory).get("g", "t", Q0), Some(QueueOffset(9)), "{what}: it goes on");
    }
}

#[test]
fn unreadable_journal_does_not_prevent_a_start() {
    let directory = tempfile::tempdir().expect("a directory");
    let journal = directory.path().join("checkback/offset-journal");
    let offsets = in_directory(&directory);
    offsets.commit("g", "t", Q0, QueueOffset(1), QueueOffset(1));
    offsets.save(NOW).expect("saved");
    std::fs::remove_file(&journal).expect("removed");
    std::fs::create_dir(&journal).expect("what no file can replace");
    let again = in_directory(&directory);
    assert_eq!(again.get("g", "t", Q0), Some(QueueOffset(1)), "from the table");
    again.commit("g", "t", Q0, QueueOffset(2), QueueOffset(2));
    assert!(!again.write_journal(), "there is none");
    std::fs::remove_dir(&journal).expect("removed");
    again.save(NOW).expect("saved, and the journal begun");
    again.commit("g", "t", Q0, QueueOffset(3), QueueOffset(3));
    again.write_journal();
    assert_eq!(in_directory(&directory).get("g", "t", Q0), Some(QueueOffset(3)));
}

#[test]
fn table_is_saved_early_when_the_journal_overflows() {
    let directory = tempfile::tempdir().expect("a directory");
    let offsets = in_directory(&directory);
    let group = "g".repeat(200);
    let commit = |offset| offsets.commit(&group, "t", Q0, QueueOffset(offset), QueueOffset(offset));
    commit(1);
    assert!(!offsets.write_journal());
    (2..30_000).for_each(commit);
    assert!(offsets.write_journal(), "more than 4 MiB waited: the table is wanted");
    assert_eq!(in_directory(&directory).get(&group, "t", Q0), Some(QueueOffset(1)), "nothing behind the gap");
    let blocked = directory.path().join(format!("config/consumerOffset.json.{}.tmp", std::process::id()));
    std::fs::create_dir_all(&blocked).expect("made");
    offsets.save(NOW).expect_err("the way is blocked");
    assert!(!offsets.write_journal() && offsets.has_changes(), "it is tried again in its time");
    std::fs::remove_dir(&blocked).expect("removed");
    offsets.save(NOW).expect("saved");
    assert_eq!(in_directory(&directory).get(&group, "t", Q0), Some(QueueOffset(29_999)));
    commit(30_000);
    offsets.write_journal();
    assert_eq!(in_directory(&directory).get(&group, "t", Q0), Some(QueueOffset(30_000)), "the journal goes on");
}

#[test]
fn damaged_journal_is_replayed_up_to_the_damage() {
    let directory = tempfile::tempdir().expect("a directory");
    let journal = directory.path().join("checkback/offset-journal");
    let offsets = in_directory(&directory);
    let mut ends = Vec::new();
    for offset in 1..6 {
        offsets.commit("g", "t", Q0, QueueOffset(offset), QueueOffset(offset));
        offsets.write_journal();
        ends.push(std::fs::metadata(&journal).expect("a journal").len());
    }
    let whole = std::fs::read(&journal).expect("a journal");
    for at in 0..whole.len() {
        for cut in [false, true] {
            let mut bytes = whole.clone();
            if cut {
                bytes.truncate(at)
            } else {
                bytes[at] ^= 0x10
            }
            std::fs::write(&journal, &bytes).expect("written");
            let held = ends.iter().take_while(|end| **end <= at as u64).count() as u64;
            let again = in_directory(&directory);
            let found = again.get("g", "t", Q0);
            assert_eq!(found, (held > 0).then_some(QueueOffset(held)), "byte {at}, cut {cut}");
            again.commit("g", "t", Q0, QueueOffset(9), QueueOffset(9));
            again.write_journal();
            assert_eq!(in_directory(&directory).get("g", "t", Q0), Some(QueueOffset(9)), "it goes on");
        }
    }
}

#[test]
fn journal_does_not_outgrow_its_limit() {
    let directory = tempfile::tempdir().expect("a directory");
    let journal = directory.path().join("checkback/offset-journal");
    let offsets = in_directory(&directory);
    let bytes = || std::fs::metadata(&journal).expect("a journal").len();
    let group = "g".repeat(200);
    let mut longest = Vec::new();
    for offset in 1..160_000 {
        offsets.commit(&group, "t", Q0, QueueOffset(offset), QueueOffset(offset));
        if offset % 1000 == 0 && offsets.write_journal() {
            longest.push(bytes());
            offsets.save(NOW).expect("saved");
            assert!(bytes() < 100, "begun anew");
        }
    }
    assert!(!longest.is_empty() && longest.iter().all(|bytes| *bytes < 17 << 20), "{longest:?}");
}

#[test]
fn files_of_apache_and_torn_files_are_tolerated() {
    let unquoted = r#"{"dataVersion":{"counter":3},"groupTopicMap":{"g":["t"]},"offsetTable":{"t@g":{0:250,1:-1}}}"#;
    let quoted = r#"{"offsetTable":{"t@g":{"0":250},"no separator":{"0":1}}}"#;
    for (main, bak, held) in [
        (Some(unquoted), None, Some(250)),
        (Some(quoted), None, Some(250)),
        (Some(&unquoted[..60]), Some(quoted), Some(250)),
        (Some(""), Some(quoted), Some(250)),
        (None, Some(quoted), Some(250)),
        (None, None, None),
    ] {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("config/consumerOffset.json");
        std::fs::create_dir_all(path.parent().expect("config")).expect("made");
        main.iter().for_each(|text| std::fs::write(&path, text).expect("written"));
        bak.iter().for_each(|text| std::fs::write(path.with_extension("json.bak"), text).expect("written"));
        let offsets = in_directory(&directory);
        assert_eq!(offsets.get("g", "t", Q0), held.map(QueueOffset), "{main:?} {bak:?}");
    }
}

#[test]
fn only_new_offsets_are_rejected_at_the_limit() {
    let directory = tempfile::tempdir().expect("a directory");
    let offsets = OffsetTable { limit: 3, ..in_directory(&directory) };
    let commit = |group, topic, queue, offset| {
        let admitted = offsets.admit(group, topic, QueueId(queue));
        offsets.commit(group, topic, QueueId(queue), QueueOffset(offset), QueueOffset(99));
        admitted
    };
    for queue in 0..3 {
        commit("g", "T", queue, 1).expect("there is room");
    }
    let error = commit("h", "T", 0, 1).expect_err("there is none");
    assert!(error.to_string().contains("3 consumer offsets, its limit"), "{error}");
    assert_eq!(offsets.get("h", "T", QueueId(0)), None);
    commit("g", "T", 0, 2).expect("it is there");
    assert_eq!(offsets.get("g", "T", QueueId(0)), Some(QueueOffset(2)));
    for gone in [|offsets: &OffsetTable| offsets.forget_group("g"), |offsets: &OffsetTable| offsets.forget_topic("T")] {
        gone(&offsets);
        for queue in 0..3 {
            commit("g", "T", queue, 1).expect("there is room again");
        }
        commit("g", "U", 0, 1).expect_err("for three");
    }
}
