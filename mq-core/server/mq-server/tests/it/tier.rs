//! `mq tier`, `mq explain` and `mq doctor` on a broker whose archive is in a directory.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use mq_admin::{Admin, TopicSettings};
use mq_client::{ClientOptions, Message, Producer, TransactionCheck, Verdict};
use mq_test_support::{eventually_blocking, matching};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::runtime::Runtime;

use crate::process::{MqProcess, render_at_width, run_mq, run_mq_with_environment, run_mq_with_input};
use crate::wire::WireClient;

/// Each message of [`TierFixture::archive_all`] ends a part, and an archived file is removed at once.
const SETTINGS: &str = "brokerName=broker-a\nmappedFileSizeCommitLog=65536\ntieredStorePartBytes=1024\n\
    tieredStoreGroupCommitTimeout=10\ntieredStoreLocalReservedTime=0\ncleanResourceInterval=50\n";

struct TierFixture {
    mq: MqProcess,
    namesrv: String,
    conf: String,
    runtime: Runtime,
    directory: TempDir,
}

impl TierFixture {
    fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let [conf, bucket, store] = ["broker.conf", "bucket", "store"].map(|name| directory.path().join(name));
        fs::create_dir(&bucket).unwrap();
        let paths = format!("tieredStoreFilePath={}\nstorePathRootDir={}\n", bucket.display(), store.display());
        fs::write(&conf, format!("{SETTINGS}{paths}")).unwrap();
        let conf = conf.display().to_string();
        let mq = MqProcess::up(&store, &["-c", &conf]);
        let namesrv = mq.address("name server").to_string();
        Self { mq, namesrv, conf, runtime: Runtime::new().unwrap(), directory }
    }

    /// Runs a command that talks to the broker.
    fn run(&self, words: &str) -> (bool, String, String) {
        run_mq(&words.split(' ').chain(["-n", self.namesrv.as_str(), "--json"]).collect::<Vec<_>>())
    }

    fn json(&self, words: &str) -> Value {
        let (_, output, error) = self.run(words);
        serde_json::from_str(&output).unwrap_or_else(|_| panic!("mq {words}: {output}{error}"))
    }

    fn status(&self, column: &str) -> u64 {
        self.json("tier status")[0][column].as_u64().unwrap()
    }

    fn wait_uploaded(&self) {
        eventually_blocking("the log is uploaded", || matching(self.status("pending_bytes"), |bytes| *bytes == 0));
    }

    /// Fills the log until all that it has now is only in the archive.
    fn archive_all(&self) {
        let status = self.json("tier status");
        let end = status[0]["uploaded_end"].as_u64().unwrap() + status[0]["pending_bytes"].as_u64().unwrap();
        let mut client = WireClient::connect(self.mq.broker());
        let body: &str = "x".repeat(2 << 10).leak();
        for _ in 0..64 {
            client.send("FILL", body);
        }
        eventually_blocking("the files are removed", || matching(self.status("local_start"), |start| *start >= end));
        self.wait_uploaded();
    }

    /// Sends a half message for each key, and ends it.
    fn transact(&self, verdicts: &[(&str, Verdict)]) {
        self.runtime.block_on(async {
            let producer = Producer::builder(&self.namesrv).group("order-service");
            let producer = producer.checker(async |_: TransactionCheck| Verdict::Unknown).build().await.unwrap();
            for &(key, verdict) in verdicts {
                let message = Message::new("ORDER_PAID", "{}").key(key).check_after(Duration::from_secs(3600));
                let half = producer.send_half(message).await.unwrap();
                producer.end(&half, verdict).await.unwrap();
            }
            producer.close().await;
        });
        for (key, _) in verdicts {
            eventually_blocking(*key, || {
                matching(self.json(&format!("explain {key}")), |explanation| step(explanation, "verdict").is_some())
            });
        }
    }

    /// Returns the files of the bucket's parts, oldest first.
    fn parts(&self) -> Vec<PathBuf> {
        let mut files = files_below(&self.directory.path().join("bucket"));
        files.retain(|path| path.ancestors().any(|folder| folder.ends_with("log")));
        files.sort();
        files
    }
}

pub(crate) fn files_below(directory: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    paths.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect()
}

/// Returns the text of the first step of this stage.
fn step<'e>(explanation: &'e Value, stage: &str) -> Option<&'e str> {
    explanation["timeline"].as_array()?.iter().find(|step| step["stage"] == stage)?["what"].as_str()
}

#[test]
fn archived_transactions_are_explained_with_few_requests() {
    let fixture = TierFixture::start();
    fixture.transact(&[("order-7", Verdict::Commit), ("order-8", Verdict::Rollback)]);
    fixture.archive_all();

    let before = fixture.status("gets");
    let committed = fixture.json("explain order-7");
    let gets = fixture.status("gets") - before;
    assert_eq!(step(&committed, "verdict"), Some("committed"), "{committed}");
    assert!(step(&committed, "half").is_some() && step(&committed, "visible").is_some(), "{committed}");
    assert!((1..=10).contains(&gets), "{gets} requests");

    let rolled_back = fixture.json("explain order-8");
    assert_eq!(step(&rolled_back, "verdict"), Some("rolled back: nothing is published"), "{rolled_back}");
    assert_eq!(rolled_back["missing"], json!([]));
}

#[test]
fn archived_transaction_is_not_explained_when_its_topic_was_deleted() {
    let fixture = TierFixture::start();
    fixture.transact(&[("order-7", Verdict::Commit)]);
    fixture.archive_all();
    for words in ["admin topic delete ORDER_PAID --yes", "admin topic create ORDER_PAID"] {
        assert!(fixture.run(words).0, "{words}");
    }
    let explanation = fixture.json("explain order-7");
    assert_eq!(explanation["timeline"], json!([]), "{explanation}");
    assert_eq!(explanation["missing"][0]["stage"], "half", "{explanation}");
}

#[test]
fn lost_objects_are_reported_by_verify_and_by_explain() {
    let fixture = TierFixture::start();
    fixture.transact(&[("order-7", Verdict::Commit)]);
    fixture.archive_all();
    let verify = || run_mq(&["tier", "verify", "-c", &fixture.conf]);
    eventually_blocking("the archive is intact", || matching(verify(), |(success, ..)| *success));

    // The first file of the log is gone from the disk, so the broker cannot upload its parts again.
    let parts = fixture.parts();
    let lost = &parts[..parts.len() / 4];
    for part in lost {
        fs::write(part, vec![0; fs::read(part).unwrap().len()]).unwrap();
    }
    let (success, output, _) = verify();
    assert!(!success, "{output}");
    for part in lost {
        assert!(output.contains(part.file_name().unwrap().to_str().unwrap()), "{}: {output}", part.display());
    }

    let (success, output, error) = fixture.run("explain order-7");
    let explanation: Value = serde_json::from_str(&output).unwrap();
    assert!(!success && error.contains("incomplete"), "{error}");
    assert_eq!(explanation["missing"].as_array().unwrap().len(), 1, "{explanation}");
    assert_eq!(explanation["missing"][0]["stage"], "search");
}

#[test]
fn conflict_fails_the_status_until_a_confirmed_fork() {
    let mut fixture = TierFixture::start();
    WireClient::connect(fixture.mq.broker()).send("ORDERS", "first");
    fixture.wait_uploaded();
    let (success, _, error) = fixture.run("tier fork broker-a --yes");
    assert!(!success && error.contains("has no conflict"), "{error}");

    // An empty broker with the same name finds a bucket that is ahead of its log.
    assert!(fixture.mq.stop().success());
    fixture.mq = MqProcess::up(&fixture.directory.path().join("empty"), &["-c", &fixture.conf]);
    fixture.namesrv = fixture.mq.address("name server").to_string();
    eventually_blocking("a conflict", || matching(fixture.json("tier status"), |rows| rows[0]["state"] == "conflict"));
    assert!(!fixture.run("tier status").0);

    let fork = |typed| run_mq_with_input(&["tier", "fork", "broker-a", "-n", &fixture.namesrv], typed);
    let (success, _, error) = fork("yes");
    assert!(!success && error.contains("After a fork") && error.contains("nothing was done"), "{error}");
    let (success, _, error) = fork("broker-a");
    assert!(success, "{error}");
    eventually_blocking("no conflict", || matching(fixture.run("tier status"), |(success, ..)| *success));
}

#[test]
fn retention_of_a_topic_is_set_and_reset() {
    let fixture = TierFixture::start();
    for (retention, expected, shown) in [("2d", Some(48), "48h"), ("default", None, "default")] {
        let (success, output, error) = fixture.run(&format!("admin topic update ORDERS --retention {retention}"));
        assert!(success, "{error}");
        assert!(output.contains(&format!("retention: {shown}")), "{output}");
        assert_eq!(fixture.json("admin topic status ORDERS")[0]["retention_hours"].as_u64(), expected);
        let configs = fixture.runtime.block_on(async {
            Admin::new(ClientOptions::new(&fixture.namesrv)).unwrap().topic_configs("ORDERS").await.unwrap()
        });
        assert_eq!(TopicSettings::retention_hours(&configs[0].1), expected);
    }
    assert!(fixture.run("admin topic update ORDERS --retention 90m").2.contains("whole hours"));
}

#[test]
fn narrow_status_shows_the_branch() {
    let fixture = TierFixture::start();
    WireClient::connect(fixture.mq.broker()).send("ORDERS", "first");
    fixture.wait_uploaded();
    let status = fixture.json("tier status");
    let output = render_at_width(120, &["tier", "status", "-n", &fixture.namesrv]);
    assert!(output.contains(status[0]["branch"].as_str().unwrap()), "{output}");
}

#[test]
fn doctor_warns_of_an_empty_master_whose_archive_has_a_branch() {
    let fixture = TierFixture::start();
    WireClient::connect(fixture.mq.broker()).send("ORDERS", "first");
    fixture.wait_uploaded();
    let empty = fixture.directory.path().join("empty").display().to_string();
    for (role, expected) in [("brokerRole=ASYNC_MASTER", "WARN"), ("brokerRole=SLAVE", "OK")] {
        let (_, output, error) = run_mq(&["doctor", "-c", &fixture.conf, "--store", &empty, "--set", role, "--json"]);
        let findings: Vec<Value> = serde_json::from_str(&output).expect(&error);
        let archive = findings.iter().find(|finding| finding["what"] == "archive").unwrap();
        assert_eq!(archive["verdict"], expected, "{archive}");
    }
}

#[test]
fn doctor_checks_the_bucket_and_the_key_file() {
    let directory = tempfile::tempdir().unwrap();
    let [store, bucket, keys] =
        ["store", "bucket", "keys"].map(|name| directory.path().join(name).display().to_string());
    fs::create_dir(&bucket).unwrap();
    let settings = [format!("tieredStoreFilePath={bucket}"), format!("tieredStoreEncryptionKeyFile={keys}")];
    for (key, expected) in [("7".repeat(64), "OK"), ("short".to_owned(), "FAIL")] {
        fs::write(&keys, key).unwrap();
        let (_, output, _) =
            run_mq(&["doctor", "--store", &store, "--set", &settings[0], "--set", &settings[1], "--json"]);
        let findings: Vec<Value> = serde_json::from_str(&output).unwrap();
        let archive = findings.iter().find(|finding| finding["what"] == "archive").unwrap();
        assert_eq!(archive["verdict"], expected, "{archive}");
    }
}

#[test]
#[cfg_attr(not(feature = "s3"), ignore = "needs the feature `s3`")]
fn doctor_says_when_a_bucket_has_no_credentials() {
    let store = tempfile::tempdir().unwrap();
    for key in ["", "key"] {
        let variables = [
            ("MQ_CONF_objectStoreBucket", "archive"),
            ("MQ_CONF_objectStoreEndpoint", "http://127.0.0.1:1"),
            ("AWS_ACCESS_KEY_ID", key),
            ("AWS_SECRET_ACCESS_KEY", key),
        ];
        let arguments = ["doctor", "--store", store.path().to_str().unwrap(), "--json"];
        let (_, output, _) = run_mq_with_environment(&arguments, &variables);
        assert_eq!(output.contains("credentials are missing"), key.is_empty(), "{output}");
    }
}
