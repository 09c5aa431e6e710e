//! `mq store`: the scrub of a stopped broker's directory.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;

use crate::process::{MqProcess, run_mq, run_mq_for_stderr, run_mq_with_environment};
use crate::wire::WireClient;

/// A broker that holds three messages.
fn with_three_orders(store: &Path) -> MqProcess {
    let mq = MqProcess::up(store, &[]);
    let mut client = WireClient::connect(mq.broker());
    for text in ["one", "two", "three"] {
        client.send("orders", text);
    }
    mq
}

#[test]
fn verify_fails_only_when_the_store_is_damaged() {
    let directory = tempfile::tempdir().expect("a directory");
    let store = directory.path().to_str().expect("a plain path");
    let mq = with_three_orders(directory.path());
    let (success, output) = run_mq_for_stderr(&["store", "verify", "--store", store]);
    assert!(!success && output.contains("another process has this store open"), "{output}");
    assert!(mq.stop().success());

    let (success, output, error) = run_mq(&["store", "verify", "--store", store]);
    assert!(success && output.ends_with("\nno damage\n"), "{output}{error}");
    assert!(output.starts_with("3 records in log offsets 0.."), "{output}");

    let log = directory.path().join("commitlog/00000000000000000000");
    let file = fs::File::options().write(true).open(&log).expect("the log");
    // The magic of the first record.
    file.write_all_at(&[0], 5).expect("written");
    let (success, output, error) = run_mq(&["store", "verify", "--store", store]);
    assert!(!success && error.contains(&format!("{store} is damaged: 1 findings")), "{error}");
    assert!(output.contains(&format!("LOST {} bytes 0..", log.display())), "{output}");
    assert!(output.contains("affects topic orders queue 0 offsets 0 to 0"), "{output}");

    fs::write(directory.path().join("config/topics.json"), "{").expect("written");
    let (success, output, _) = run_mq(&["store", "verify", "--store", store, "--json"]);
    let report: serde_json::Value = serde_json::from_str(&output).expect("JSON");
    assert!(!success && report["damaged"] == true, "{report}");
    let paths: Vec<_> = report["findings"].as_array().expect("a list").iter().map(|one| &one["path"]).collect();
    assert!(paths.iter().any(|path| path.as_str().is_some_and(|path| path.ends_with("topics.json"))), "{report}");
}

#[test]
fn rebuild_restores_lost_queues_at_the_next_start() {
    let directory = tempfile::tempdir().expect("a directory");
    let store = directory.path().to_str().expect("a plain path");
    let mq = with_three_orders(directory.path());
    assert!(mq.stop().success());
    let queue = directory.path().join("consumequeue/orders/0/00000000000000000000");
    let file = fs::File::options().write(true).open(queue).expect("the queue");
    file.write_all_at(&[0; 40], 0).expect("written");
    let (success, output, _) = run_mq(&["store", "verify", "--store", store]);
    assert!(!success && output.contains("damaged, but no message is lost"), "{output}");
    assert!(run_mq_for_stderr(&["store", "rebuild", "--store", store]).0);
    let mq = MqProcess::up(directory.path(), &[]);
    assert_eq!(WireClient::connect(mq.broker()).texts("orders"), ["one", "two", "three"]);
    assert!(mq.stop().success());
    let (success, output, _) = run_mq(&["store", "verify", "--store", store]);
    assert!(success, "{output}");
}

#[test]
fn verify_does_not_create_a_missing_directory() {
    let directory = tempfile::tempdir().expect("a directory");
    let store = directory.path().join("none");
    let (success, output) = run_mq_for_stderr(&["store", "verify", "--store", store.to_str().expect("a plain path")]);
    assert!(!success && output.contains("there is no store at"), "{output}");
    assert!(!store.exists());
}

#[test]
fn directory_without_a_store_is_rejected_unchanged() {
    let directory = tempfile::tempdir().expect("a directory");
    fs::write(directory.path().join("notes.txt"), "no store").expect("written");
    for verb in ["verify", "rebuild"] {
        let (success, output) =
            run_mq_for_stderr(&["store", verb, "--store", directory.path().to_str().expect("a plain path")]);
        assert!(!success && output.contains("there is no store at"), "{output}");
    }
    assert_eq!(fs::read_dir(directory.path()).expect("a directory").count(), 1);
}

#[test]
fn verify_warns_once_when_file_sizes_differ_from_the_settings() {
    let directory = tempfile::tempdir().expect("a directory");
    let (store, conf) = (directory.path().join("store"), directory.path().join("broker.conf"));
    fs::write(&conf, "mappedFileSizeCommitLog=16777216\n").expect("written");
    let mq = MqProcess::up(&store, &["-c", conf.to_str().expect("a plain path")]);
    WireClient::connect(mq.broker()).send("orders", "one");
    assert!(mq.stop().success());
    let (success, output) = run_mq_for_stderr(&["store", "verify", "--store", store.to_str().expect("a plain path")]);
    assert!(success && output.matches("set mappedFileSizeCommitLog=16777216").count() == 1, "{output}");
}

#[test]
fn restore_rebuilds_a_broker_from_a_bucket_in_a_directory() {
    let directory = tempfile::tempdir().expect("a directory");
    let [bucket, conf, lost, restored] =
        ["bucket", "broker.conf", "lost", "restored"].map(|name| directory.path().join(name));
    fs::create_dir(&bucket).expect("created");
    let settings = format!("mappedFileSizeCommitLog=16777216\ntieredStoreFilePath={}\n", bucket.display());
    fs::write(&conf, settings).expect("written");
    let conf = conf.to_str().expect("a plain path");
    let mq = MqProcess::up(&lost, &["-c", conf]);
    WireClient::connect(mq.broker()).send("orders", "one");
    assert!(mq.stop().success());

    let restore = ["store", "restore", "-c", conf, "--store", restored.to_str().expect("a plain path")];
    let (success, _, error) = run_mq(&[&restore[..], &["--until", "1d"]].concat());
    assert!(!success && error.contains("is not restored") && error.contains("precedes the archive"), "{error}");
    // An invalid RUST_LOG leaves the default level.
    let (success, output, error) = run_mq_with_environment(&restore, &[("RUST_LOG", "mq=invalid")]);
    assert!(success && output.contains("the last restored record was stored at 20"), "{output}{error}");
    assert!(!error.contains("INFO"), "{error}");
    let (success, _, error) = run_mq(&restore);
    assert!(!success && error.contains("is not empty"), "{error}");
    let (_, _, error) = run_mq(&[&restore[..], &["--set", "brokerName=other"]].concat());
    assert!(error.contains("is other, but this store belongs to"), "{error}");

    let mq = MqProcess::up(&restored, &["-c", conf]);
    assert_eq!(WireClient::connect(mq.broker()).texts("orders"), ["one"]);
    assert!(mq.stop().success());
}
