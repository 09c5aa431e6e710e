//! Runs the servers of a release beside today's. `RELEASED_MQ_BIN` names the release's program.

use std::fs;
use std::path::Path;

use mq_net::PortPicker;
use mq_test_support::eventually_blocking;
use serde_json::Value;

use crate::admin::AdminCli;
use crate::process::{MqProcess, program, run_program};
use crate::wire::WireClient;

const SMALL_FILES: &str = "--set brokerName=broker-a --set mappedFileSizeCommitLog=1048576";

fn released_program() -> String {
    std::env::var("RELEASED_MQ_BIN").expect("`make test-releases` builds the release's program")
}

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

struct Replica {
    address: String,
    command_line: String,
    process: Option<MqProcess>,
}

impl Replica {
    fn start(program: &str, directory: &Path, port: u16, name_server: &str) -> Self {
        let command_line = format!(
            "broker --store {} --port {port} -n {name_server} {SMALL_FILES} --set enableControllerMode=true",
            directory.join(port.to_string()).display()
        );
        let process = Some(MqProcess::ready_program(program, &words(&command_line)));
        Self { address: format!("127.0.0.1:{port}"), command_line, process }
    }

    fn upgrade(&mut self) {
        assert!(self.process.take().unwrap().stop().success());
        self.process = Some(MqProcess::ready_program(&program(), &words(&self.command_line)));
    }
}

/// Waits until three replicas are in sync, and returns the master's address.
fn master_of_healthy_group(cli: &AdminCli) -> String {
    eventually_blocking("three replicas are in sync", || {
        let rows: Vec<Value> = serde_json::from_str(&cli.run("cluster status").1).ok()?;
        let count = |name: &str, value: &str| rows.iter().filter(|row| row[name] == value).count();
        let is_healthy = count("state", "in sync") == 3 && count("role", "SLAVE") == 2;
        let master = rows.iter().find(|row| is_healthy && row["role"] == "MASTER")?;
        master["address"].as_str().map(str::to_owned)
    })
}

#[test]
#[ignore = "needs the program of a release"]
fn replica_group_is_upgraded_one_replica_at_a_time_with_its_master_last() {
    let (released, directory) = (released_program(), tempfile::tempdir().unwrap());
    let mut picker = PortPicker::default();
    let [port, ports @ ..] = [(); 4].map(|()| picker.pick().unwrap());
    let controller = directory.path().join("controller");
    let line = format!("namesrv --port {port} --controller {}", controller.display());
    let _name_server = MqProcess::ready_program(&released, &words(&line));
    let cli = AdminCli { name_server: format!("127.0.0.1:{port}") };
    let mut replicas = ports.map(|port| Replica::start(&released, directory.path(), port, &cli.name_server));
    cli.json("cluster bootstrap broker-a --replicas 3 --wait 2m");
    let succeed = |words: &str| eventually_blocking(format!("mq admin {words}"), || cli.run(words).0);
    succeed("topic create T");

    let master = master_of_healthy_group(&cli);
    replicas.sort_by_key(|replica| replica.address == master);
    for (step, replica) in replicas.iter_mut().enumerate() {
        succeed(&format!("message send T x --key key{step}"));
        replica.upgrade();
        master_of_healthy_group(&cli);
    }
    for step in 0..replicas.len() {
        assert_eq!(cli.wait_for_json(&format!("message query T key{step}"))[0]["body"], "x");
    }
}

#[test]
#[ignore = "needs the program of a release"]
fn release_neither_opens_todays_store_nor_restores_todays_archive() {
    let directory = tempfile::tempdir().unwrap();
    let [store, restored, bucket, conf] =
        ["store", "restored", "bucket", "broker.conf"].map(|name| directory.path().join(name).display().to_string());
    fs::create_dir(&bucket).unwrap();
    fs::write(&conf, format!("brokerName=broker-a\nmappedFileSizeCommitLog=1048576\ntieredStoreFilePath={bucket}\n"))
        .unwrap();
    let mq = MqProcess::up(Path::new(&store), &["-c", &conf]);
    WireClient::connect(mq.broker()).send("T", "paid");
    assert!(mq.stop().success());

    for (line, reason) in [
        (format!("store verify --store {store}"), "newer release"),
        (format!("store restore -c {conf} --store {restored}"), "newer version"),
    ] {
        let (success, error) = run_program(&released_program(), &words(&line));
        assert!(!success && error.contains(reason), "{line}: {error}");
    }
}
