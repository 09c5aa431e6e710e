//! Follows the advice of `mq store verify` and of failed starts literally. Afterwards the broker must start and have its
//! messages.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::SendMessage;
use mq_store::RepairAdvice;

use crate::process::{MqProcess, run_mq, run_mq_for_stderr};
use crate::wire::WireClient;

const MESSAGES: usize = 12;
const LOG: &str = "commitlog/00000000000000016384";
/// Small files, so that there are several of each kind.
const CONF: &str = "mappedFileSizeCommitLog=16384\nmappedFileSizeConsumeQueue=100\nmappedFileSizeTimerLog=4096\n\
                    maxHashSlotNum=7\nmaxIndexNum=10\n";

/// A broker's directory, beside its configuration.
struct StoreFixture {
    directory: tempfile::TempDir,
}

impl StoreFixture {
    fn new() -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        fs::write(directory.path().join("broker.conf"), CONF).expect("written");
        Self { directory }
    }

    fn store(&self) -> PathBuf {
        self.directory.path().join("store")
    }

    fn copy_from(other: &Self) -> Self {
        let copy = Self::new();
        copy_all(&other.store(), &copy.store());
        copy
    }

    fn paths(&self) -> [String; 2] {
        [self.directory.path().join("broker.conf"), self.store()].map(|path| path.display().to_string())
    }

    fn up(&self) -> MqProcess {
        MqProcess::up(&self.store(), &["-c", &self.paths()[0]])
    }

    /// Returns the error of a broker that must not start.
    fn start_error(&self) -> String {
        let [conf, store] = self.paths();
        let (success, output) =
            run_mq_for_stderr(&["up", "--store", &store, "--port", "0", "--namesrv-port", "0", "-c", &conf]);
        assert!(!success, "it started");
        output
    }

    fn run(&self, arguments: &[&str]) -> (bool, String) {
        let [conf, store] = self.paths();
        let (success, output, error) = run_mq(&[arguments, &["-c", &conf, "--store", &store]].concat());
        (success, output + &error)
    }

    /// The advice of each finding, by the file that it is about.
    fn advice(&self) -> BTreeMap<PathBuf, RepairAdvice> {
        let (_, output) = self.run(&["store", "verify", "--json"]);
        let report = output.lines().take_while(|line| *line != "}").chain(["}"]).collect::<Vec<_>>().join("\n");
        let report: serde_json::Value =
            serde_json::from_str(&report).unwrap_or_else(|error| panic!("{error}: {output}"));
        let findings = report["findings"].as_array().expect("a list").iter();
        let advice =
            |text: &str| RepairAdvice::ALL.into_iter().find(|advice| advice.to_string() == text).expect("known");
        let text = |value: &serde_json::Value| value.as_str().expect("text").to_owned();
        findings.map(|one| (text(&one["path"]).into(), advice(&text(&one["advice"])))).collect()
    }

    /// The broker starts, has every message that is not lost, and leaves a store without findings.
    fn assert_starts(&self, name: &str, loses_messages: bool) {
        let mq = self.up();
        let (texts, orders) = (WireClient::connect(mq.broker()).texts("orders"), orders());
        if loses_messages {
            assert!(texts.len() >= MESSAGES / 2 && texts.iter().all(|text| orders.contains(text)), "{name}: {texts:?}");
        } else {
            assert_eq!(texts, orders, "{name}");
        }
        assert!(mq.stop().success(), "{name}");
        let (success, output) = self.run(&["store", "verify"]);
        assert!(success && output.contains("\nno damage\n"), "{name}: {output}");
    }
}

fn copy_all(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("made");
    for entry in fs::read_dir(from).expect("a directory") {
        let entry = entry.expect("an entry");
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy_all(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).expect("copied");
        }
    }
}

fn orders() -> Vec<String> {
    (0..MESSAGES).map(|n| format!("{n:04000}")).collect()
}

fn send(client: &mut WireClient, topic: &str, properties: &str, text: String) {
    let header = SendMessage {
        queue_id: 0,
        properties: Some(properties.into()),
        ..SendMessage::new("producers".into(), topic.into())
    };
    let mut command = Command::request(request::SEND_MESSAGE_V2).with_body(text.into_bytes());
    header.encode_v2(&mut command.ext);
    let reply = client.call(command);
    assert_eq!(reply.code, response::SUCCESS, "{:?}", reply.remark);
}

/// A cleanly closed store with data in every kind of file.
fn intact_store() -> StoreFixture {
    let fixture = StoreFixture::new();
    let mq = fixture.up();
    let mut client = WireClient::connect(mq.broker());
    for (n, text) in orders().into_iter().enumerate() {
        send(&mut client, "orders", &format!("KEYS\u{1}k{n}\u{2}"), text);
    }
    send(&mut client, "later", "TIMER_DELAY_SEC\u{1}3600\u{2}", "later".into());
    assert!(mq.stop().success());
    fixture.assert_starts("untouched", false);
    fixture
}

fn change(path: &Path, at: u64, bytes: usize, change: impl Fn(&mut u8)) {
    let file = fs::File::options().read(true).write(true).open(path).expect("there");
    let mut old = vec![0; bytes];
    file.read_exact_at(&mut old, at).expect("as long as that");
    old.iter_mut().for_each(change);
    file.write_all_at(&old, at).expect("written");
}

fn flip(path: &Path, at: u64) {
    change(path, at, 1, |byte| *byte ^= 0x20);
}

fn truncate(path: &Path) {
    let file = fs::File::options().write(true).open(path).expect("there");
    let bytes = file.metadata().expect("there").len();
    file.set_len(bytes / 2 + 3).expect("cut");
}

fn first_in(directory: &Path) -> PathBuf {
    let names = fs::read_dir(directory).expect("a directory").map(|entry| entry.expect("an entry").path());
    names.min().expect("a file")
}

/// One way to follow the advice about a file, given a backup of the store.
struct RepairProcedure {
    follow: fn(&StoreFixture, &Path, &StoreFixture),
    loses_messages: bool,
}

impl RepairProcedure {
    const fn new(follow: fn(&StoreFixture, &Path, &StoreFixture)) -> Self {
        Self { follow, loses_messages: false }
    }
}

fn rebuild(fixture: &StoreFixture, more: &[&str]) {
    let (success, output) = fixture.run(&[&["store", "rebuild"], more].concat());
    assert!(success, "{output}");
}

fn remedies(advice: RepairAdvice) -> &'static [RepairProcedure] {
    const START: RepairProcedure = RepairProcedure::new(|_, _, _| ());
    const REMOVE: RepairProcedure = RepairProcedure::new(|_, file, _| fs::remove_file(file).expect("removed"));
    const REBUILD: RepairProcedure = RepairProcedure::new(|fixture, _, _| rebuild(fixture, &[]));
    const RESTORE: RepairProcedure = RepairProcedure::new(|fixture, file, copy| {
        let within = file.strip_prefix(fixture.store()).expect("a file of the store");
        fs::copy(copy.store().join(within), file).expect("copied");
    });
    const SKIP_DAMAGED: RepairProcedure =
        RepairProcedure { follow: |fixture, _, _| rebuild(fixture, &["--skip-damaged"]), loses_messages: true };
    match advice {
        RepairAdvice::Start => &[START],
        RepairAdvice::Remove | RepairAdvice::RestoreOrRemoveJournal => &[REMOVE],
        RepairAdvice::StartOrRebuild => &[START, REBUILD],
        RepairAdvice::Rebuild | RepairAdvice::Correct => &[REBUILD],
        RepairAdvice::RestoreLog => &[RESTORE, SKIP_DAMAGED],
        RepairAdvice::RestoreTable => &[RESTORE],
        RepairAdvice::RestoreTableOrStart => &[RESTORE, START],
    }
}

#[test]
fn advice_of_verify_restores_a_working_broker() {
    type Corruption = fn(&Path);
    let corruptions: [(&str, Corruption); 23] = [
        ("a byte of a message", |store| flip(&store.join(LOG), 700)),
        ("a byte of a message's size", |store| flip(&store.join("commitlog/00000000000000000000"), 2)),
        ("a byte at the end of the log", |store| flip(&last_segment(store), 60)),
        ("a sector of a message", |store| change(&store.join(LOG), 1024, 512, |byte| *byte ^= 0x55)),
        ("the length of the log", |store| truncate(&store.join(LOG))),
        ("a queue entry", |store| flip(&store.join("consumequeue/orders/0/00000000000000000100"), 6)),
        ("a queue's first entries", |store| {
            change(&store.join("consumequeue/orders/0/00000000000000000000"), 0, 60, |byte| *byte = 0);
        }),
        ("a queue's last entries", |store| {
            change(&store.join("consumequeue/orders/0/00000000000000000200"), 0, 40, |byte| *byte = 0);
        }),
        ("the length of a queue", |store| truncate(&store.join("consumequeue/orders/0/00000000000000000000"))),
        ("an index entry", |store| flip(&first_in(&store.join("index")), 40 + 4 * 7 + 20 + 3)),
        ("the length of an index file", |store| truncate(&first_in(&store.join("index")))),
        ("a checksum", |store| flip(&first_in(&store.join("checkback/checksums")), 512 + 5)),
        ("the length of the checksums", |store| truncate(&first_in(&store.join("checkback/checksums")))),
        ("the durable mark", |store| flip(&store.join("checkback/durable-mark"), 20)),
        ("the list of queues", |store| flip(&store.join("checkback/queues"), 20)),
        ("the checkpoint", |store| flip(&store.join("checkpoint"), 6)),
        ("the checkpoint's length", |store| truncate(&store.join("checkpoint"))),
        ("another process's mark", |store| fs::write(store.join("abort"), "1").expect("written")),
        ("an entry of the timers", |store| flip(&first_in(&store.join("timerlog")), 30)),
        ("the length of the wheel", |store| truncate(&store.join("timerwheel"))),
        ("a table", |store| flip(&store.join("config/topics.json"), 90)),
        ("a table's journal", |store| fs::write(store.join("config/topics.json.journal"), "x\nx\n").expect("written")),
        ("a table and its .bak", |store| {
            ["topics.json", "topics.json.bak"].iter().for_each(|name| truncate(&store.join("config").join(name)));
        }),
    ];
    let copy = intact_store();
    let mut followed = Vec::new();
    for (name, corrupt) in corruptions {
        let corrupted = || {
            let fixture = StoreFixture::copy_from(&copy);
            corrupt(&fixture.store());
            fixture
        };
        let advice = corrupted().advice();
        assert!(!advice.is_empty(), "{name} goes unnoticed");
        let remedy_count = advice.values().map(|advice| remedies(*advice).len()).max().unwrap_or(0);
        for remedy in 0..remedy_count {
            let fixture = corrupted();
            // The paths name the directory that they are in.
            let mut loses_messages = false;
            for (file, advice) in fixture.advice() {
                let remedies = remedies(advice);
                let remedy = &remedies[remedy.min(remedies.len() - 1)];
                (remedy.follow)(&fixture, &file, &copy);
                loses_messages |= remedy.loses_messages;
                followed.push(advice);
            }
            fixture.assert_starts(&format!("{name}: {:?}, remedy {remedy}", advice.values()), loses_messages);
        }
    }
    for advice in RepairAdvice::ALL {
        assert!(followed.contains(&advice), "nothing leads to {advice:?}");
    }
}

fn last_segment(store: &Path) -> PathBuf {
    let names =
        fs::read_dir(store.join("commitlog")).expect("a directory").map(|entry| entry.expect("an entry").path());
    names.max().expect("a file")
}

#[test]
fn advice_of_a_failed_start_restores_a_working_broker() {
    type StoreAction = fn(&StoreFixture, &StoreFixture);
    type StartFailureCase = (StoreAction, &'static str, &'static [(StoreAction, bool)]);
    const KEEPS: bool = false;
    const LOSES: bool = true;
    const RESTORE_LOG: StoreAction = |fixture, copy| {
        fs::copy(copy.store().join(LOG), fixture.store().join(LOG)).expect("copied");
    };
    const CORRECT: StoreAction = |fixture, _| rebuild(fixture, &[]);
    const SKIP_DAMAGED: StoreAction = |fixture, _| rebuild(fixture, &["--skip-damaged"]);
    let cases: [StartFailureCase; 7] = [
        (
            |fixture, _| flip(&last_segment(&fixture.store()), 60),
            "run `mq store rebuild`, which corrects single wrong bytes, or restore the file from a copy; without one, \
             `mq store rebuild --skip-damaged`",
            &[(CORRECT, KEEPS), (SKIP_DAMAGED, KEEPS)],
        ),
        (|fixture, _| truncate(&fixture.store().join(LOG)), "restore it from a copy", &[(RESTORE_LOG, KEEPS)]),
        (
            |fixture, _| fs::remove_file(fixture.store().join(LOG)).expect("removed"),
            "restore it from a copy; without one, `mq store rebuild --skip-damaged`",
            &[(RESTORE_LOG, KEEPS), (SKIP_DAMAGED, LOSES)],
        ),
        (
            |fixture, _| tables(fixture).iter().for_each(|table| truncate(table)),
            "restore it from a copy, or remove it and its .bak to start without its entries",
            &[(
                |fixture, copy| {
                    for (table, intact) in tables(fixture).iter().zip(tables(copy)) {
                        fs::copy(intact, table).expect("copied");
                    }
                },
                KEEPS,
            )],
        ),
        (
            |fixture, _| {
                fs::write(fixture.store().join("config/broker.properties"), "flushDiskType=x").expect("written")
            },
            "correct the line or remove it",
            &[(|fixture, _| fs::write(fixture.store().join("config/broker.properties"), "").expect("written"), KEEPS)],
        ),
        (
            |fixture, _| configure(fixture, "flushDiskType=SOMETIMES"),
            "SYNC_FLUSH or ASYNC_FLUSH is expected",
            &[(|fixture, _| configure(fixture, "flushDiskType=ASYNC_FLUSH"), KEEPS)],
        ),
        (
            |fixture, _| configure(fixture, "bindAddress=0.0.0.0\nbrokerIP1=127.0.0.1"),
            "Use a loopback address",
            &[(|fixture, _| configure(fixture, "bindAddress=127.0.0.1"), KEEPS)],
        ),
    ];
    let copy = intact_store();
    for (corrupt, advice, remedies) in cases {
        for (follow, loses_messages) in remedies {
            let fixture = StoreFixture::copy_from(&copy);
            corrupt(&fixture, &copy);
            let start_error = fixture.start_error();
            assert!(start_error.contains(advice), "{advice}: {start_error}");
            follow(&fixture, &copy);
            fixture.assert_starts(advice, *loses_messages);
        }
    }
    let fixture = StoreFixture::copy_from(&copy);
    tables(&fixture).iter().for_each(|table| truncate(table));
    tables(&fixture).iter().for_each(|table| fs::remove_file(table).expect("removed"));
    assert!(fixture.up().stop().success(), "it starts without its topics");
}

/// The table of topics and its `.bak`.
fn tables(fixture: &StoreFixture) -> [PathBuf; 2] {
    ["topics.json", "topics.json.bak"].map(|name| fixture.store().join("config").join(name))
}

fn configure(fixture: &StoreFixture, line: &str) {
    fs::write(fixture.directory.path().join("broker.conf"), format!("{CONF}{line}\n")).expect("written");
}

/// The second configuration has the file sizes that most guides to Apache RocketMQ use.
#[test]
fn store_opens_when_configured_file_sizes_differ() {
    let copy = intact_store();
    for conf in ["", "mappedFileSizeCommitLog=1073741824\nmappedFileSizeConsumeQueue=300000\n"] {
        let fixture = StoreFixture::copy_from(&copy);
        fs::write(fixture.directory.path().join("broker.conf"), conf).expect("written");
        let mq = fixture.up();
        assert_eq!(WireClient::connect(mq.broker()).texts("orders"), orders());
        assert!(mq.stop().success());
        fixture.assert_starts(conf, false);
    }
}
