//! `mq up --nodes 3` and `mq up --brokers 2`, and `mq admin cluster` on their replica groups.

use std::fs::File;
use std::net::TcpStream;
use std::os::unix::fs::FileExt;
use std::path::Path;

use mq_test_support::{eventually_blocking, matching};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::admin::AdminCli;
use crate::console::ConsoleClient;
use crate::process::{MqProcess, run_mq, run_mq_for_stderr};

struct LocalCluster {
    mq: MqProcess,
    cli: AdminCli,
}

impl LocalCluster {
    fn up(store: &Path) -> Self {
        Self::up_with(store, "--nodes=3")
    }

    fn up_with(store: &Path, flag: &str) -> Self {
        let mq = MqProcess::up(store, &[flag, "--console-port", "0"]);
        let name_server =
            mq.stdout_lines.iter().find_map(|line| line.strip_prefix("name servers ")).unwrap().to_owned();
        Self { mq, cli: AdminCli { name_server } }
    }

    /// Waits until three replicas are in sync and one of them leads. Returns their rows, the master's first.
    fn in_sync(&self) -> Vec<Value> {
        let is_healthy = |status: &Value| {
            let count =
                |name: &str, value: &str| status.as_array().unwrap().iter().filter(|row| row[name] == value).count();
            [count("state", "in sync"), count("role", "MASTER"), count("role", "SLAVE")] == [3, 1, 2]
        };
        let mut rows = self.cli.wait_until("cluster status", is_healthy).as_array().unwrap().clone();
        rows.sort_by_key(|row| row["role"] != "MASTER");
        rows
    }

    /// Repeats a command until it succeeds. On a busy machine an election may come between.
    fn retry_until_success(&self, words: &str) -> String {
        eventually_blocking(format!("mq admin {words}"), || {
            let (success, output, error) = self.cli.run(words);
            if success { Ok(output) } else { Err(error) }
        })
    }

    /// Repeats a command, which must never succeed, until it fails for this reason.
    fn expect_error(&self, words: &str, reason: &str) {
        eventually_blocking(format!("mq admin {words}"), || {
            matching(self.cli.expect_error(words), |error| error.contains(reason))
        });
    }

    /// Returns the address and the pid of each child, from the lines that `mq up` has printed.
    fn children(&self) -> Vec<(String, Pid)> {
        let child = |line: &String| {
            let (server, pid) = line.split_once(" pid ")?;
            Some((server.rsplit(' ').next()?.to_owned(), Pid::from_raw(pid.parse().ok()?)?))
        };
        self.mq.stdout_lines.iter().filter_map(child).collect()
    }

    fn signal(&self, replica: &Value, signal: Signal) -> Pid {
        let (_, pid) = self.children().into_iter().rfind(|(address, _)| replica["address"] == *address).unwrap();
        kill_process(pid, signal).unwrap();
        pid
    }

    fn send(&self, key: &str) {
        self.retry_until_success(&format!("message send T x --key {key}"));
    }

    fn assert_finds(&self, key: &str) {
        assert!(self.cli.wait_for_json(&format!("message query T {key}")).to_string().contains(key));
    }
}

/// A replica that is stopped until this is dropped. A stopped process would not notice the end of its parent.
struct PausedProcess(Pid);

impl Drop for PausedProcess {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = kill_process(self.0, Signal::CONT);
    }
}

#[test]
fn three_local_nodes_survive_the_loss_of_their_master() {
    let directory = tempfile::tempdir().unwrap();
    let mut nodes = LocalCluster::up(directory.path());
    assert_eq!(nodes.children().len(), 6, "{:?}", nodes.mq.stdout_lines);
    nodes.retry_until_success("topic create T");
    nodes.send("first");
    status_commands_work(&nodes);
    invalid_commands_fail(&nodes);
    transfers_leadership(&nodes);
    loses_its_master(&mut nodes);
    nodes.assert_finds("first");
    nodes.assert_finds("second");
    let children = nodes.children();
    let name_servers = nodes.cli.name_server.clone();
    assert!(nodes.mq.stop().success());
    assert!(children.iter().all(|(address, _)| TcpStream::connect(address).is_err()), "a child still listens");
    verify_advises_repair(&directory.path().join("node1/store"), &name_servers);

    let (started, error) = run_mq_for_stderr(&["up", "--store", directory.path().to_str().unwrap(), "--port", "0"]);
    assert!(!started && error.contains("holds a replica group"), "{error}");
    let nodes = LocalCluster::up(directory.path());
    assert_eq!(nodes.cli.name_server, name_servers);
    nodes.assert_finds("second");
    loses_all_but_a_stale_replica(&nodes);
    let children = nodes.children();
    assert!(children.len() >= 6, "{:?}", nodes.mq.stdout_lines);
    nodes.mq.kill();
    eventually_blocking("all children have ended", || {
        children.iter().all(|(address, _)| TcpStream::connect(address).is_err())
    });
}

/// Damages the log of a stopped replica for a moment.
fn verify_advises_repair(store: &Path, name_servers: &str) {
    let log = File::options().read(true).write(true).open(store.join("commitlog/00000000000000000000")).unwrap();
    let (sums, moved_sums) = (store.join("checkback/checksums/00000000000000000000"), store.with_file_name("sums"));
    let store = store.to_str().unwrap();
    let repair = || run_mq(&["store", "repair", "--store", store, "-n", name_servers]);
    let mut intact = [0; 16];
    log.read_exact_at(&mut intact, 100).unwrap();
    log.write_all_at(&intact.map(|byte| !byte), 100).unwrap();
    let (is_healthy, output, _) = run_mq(&["store", "verify", "--store", store]);
    assert!(!is_healthy && output.contains("run `mq store repair`"), "{output}");
    std::fs::rename(&sums, &moved_sums).unwrap();
    let (done, output, error) = repair();
    assert!(!done && output.contains("LOST") && error.contains("is damaged"), "{output}{error}");
    std::fs::rename(&moved_sums, &sums).unwrap();
    log.write_all_at(&intact, 100).unwrap();
    let (done, output, error) = repair();
    assert!(done && output.contains("nothing was fetched"), "{output}{error}");
}

fn status_commands_work(nodes: &LocalCluster) {
    let rows = nodes.in_sync();
    let leader = rows[0]["controller"].as_str().unwrap();
    assert!(nodes.cli.name_server.split(';').any(|address| address == leader), "{rows:?}");
    assert!(
        rows.iter().all(|row| row["min"] == 2 && row["epoch"].as_u64() > Some(0) && row["version"].is_string()),
        "{rows:?}"
    );
    let (_, table, _) = run_mq(&["admin", "-n", &nodes.cli.name_server, "cluster", "status"]);
    assert!(table.contains("lag bytes") && table.contains("the controller"), "{table}");
    for name_server in nodes.cli.name_server.split(';') {
        let of_one = AdminCli { name_server: name_server.into() };
        of_one.wait_until("cluster status", |status| status[0]["controller"].is_string());
    }
    assert!(nodes.retry_until_success("cluster verify").contains("replicas 1, 2, 3 of broker-a have the same log"));
    assert_eq!(nodes.cli.wait_for_json("broker health").as_array().unwrap().len(), 1, "a group counts once");
    nodes.retry_until_success(&format!("broker health --broker {}", rows[1]["address"].as_str().unwrap()));
    nodes.retry_until_success("cluster list");
    ConsoleClient::from_process(&nodes.mq).wait_until("/api/brokers", |brokers| {
        let role_and_sync = |row: &Value| format!("{} {}", row["role"], row["inSync"]);
        let rows: Vec<String> = brokers["rows"].as_array().unwrap().iter().map(role_and_sync).collect();
        rows == [r#""MASTER" null"#, r#""SLAVE" true"#, r#""SLAVE" true"#]
    });
    nodes.assert_finds("first");
    let (explained, timeline, error) = run_mq(&["explain", "-n", &nodes.cli.name_server, "first", "--topic", "T"]);
    assert!(explained && timeline.contains("visible at offset"), "{timeline}{error}");
}

fn invalid_commands_fail(nodes: &LocalCluster) {
    for (words, reason) in [
        ("cluster transfer 9", "has no replica 9; its replicas are 1, 2, 3"),
        ("cluster transfer --broker other", "there is no replica group other; there are broker-a"),
        ("cluster transfer --watch", "--watch cannot repeat"),
        ("cluster set min 0", "at least 1"),
        ("cluster set min 4", "nothing could be committed"),
        ("cluster bootstrap broker-a", "exists already"),
        ("cluster bootstrap other", "0 of 3 empty replicas"),
        ("cluster delete broker-a --yes", "stop all replicas first"),
        ("namesrv remove other:1", "is not a member"),
        ("cluster forget 9", "no replica 9"),
        ("cluster accept-loss 1", "can lead without a loss"),
    ] {
        nodes.expect_error(words, reason);
    }
    assert!(nodes.retry_until_success("cluster bootstrap broker-a --if-missing --wait 1m").contains("in sync 1, 2, 3"));
    assert!(nodes.retry_until_success("cluster set min 1").contains("one copy"));
    assert_eq!(nodes.in_sync()[0]["min"], 1);
    nodes.retry_until_success("cluster set min 2");
}

fn transfers_leadership(nodes: &LocalCluster) {
    let before = nodes.in_sync();
    let id = &before[1]["id"];
    assert!(
        nodes.retry_until_success(&format!("cluster transfer {id}")).contains(&format!("replica {id} is the master"))
    );
    assert!(nodes.in_sync()[0]["epoch"].as_u64() > before[0]["epoch"].as_u64());
}

fn loses_its_master(nodes: &mut LocalCluster) {
    let before = nodes.in_sync();
    nodes.signal(&before[0], Signal::KILL);
    nodes.send("second");
    let restarted = nodes.mq.line();
    assert!(restarted.contains(before[0]["address"].as_str().unwrap()), "{restarted}");
    nodes.mq.stdout_lines.push(restarted);
    assert!(nodes.in_sync()[0]["epoch"].as_u64() > before[0]["epoch"].as_u64());
    nodes.retry_until_success("cluster verify");
}

fn loses_all_but_a_stale_replica(nodes: &LocalCluster) {
    let rows = nodes.in_sync();
    let stale = &rows[2]["id"];
    let accept = format!("cluster accept-loss {stale}");
    let paused = PausedProcess(nodes.signal(&rows[2], Signal::STOP));
    nodes.expect_error(&accept, "runs and has every acknowledged message");
    nodes.expect_error(&format!("cluster transfer {stale}"), &format!("replica {stale}"));
    let _gone = [&rows[0], &rows[1]].map(|replica| PausedProcess(nodes.signal(replica, Signal::STOP)));
    drop(paused);
    nodes.expect_error(&accept, "broker-a was not typed");
    assert!(nodes.retry_until_success(&format!("{accept} --yes")).contains("lost for good"));
    nodes.expect_error(&format!("cluster forget {stale}"), &format!("replica {stale}"));
    for gone in &rows[..2] {
        assert!(nodes.retry_until_success(&format!("cluster forget {}", gone["id"])).contains("is forgotten"));
    }
    nodes.retry_until_success("cluster set min 1");
    nodes.expect_error("cluster transfer", "none can take over");
    nodes.expect_error("cluster verify", "nothing to compare");
    nodes.send("third");
    nodes.assert_finds("second");
}

#[test]
fn status_gives_each_advice_once_when_the_controller_has_no_leader() {
    let directory = tempfile::tempdir().unwrap();
    let controller = directory.path().to_str().unwrap();
    // The other peer never responds, so no controller forms.
    let peers = ["--advertise", "127.0.0.1:1", "--peers", "127.0.0.1:1;127.0.0.1:2"];
    let mut mq = MqProcess::start(&[&["namesrv", "--port", "0", "--controller", controller][..], &peers].concat());
    mq.wait_until_ready();
    let cli = AdminCli { name_server: mq.address("name server ").to_string() };
    // On a busy machine the name server may respond too late.
    let (.., remarks) = eventually_blocking("the status has no leader", || {
        matching(cli.run("cluster status"), |(success, _, remarks)| *success && remarks.contains("knows no leader"))
    });
    assert_eq!(remarks.matches("check that most").count(), 1, "{remarks}");
    assert!(remarks.contains("no broker is registered") && remarks.contains("--replica ADDRESS"), "{remarks}");
}

mod several_brokers {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn a_later_start_can_only_add_brokers() {
        let directory = tempfile::tempdir().unwrap();
        let two = LocalCluster::up_with(directory.path(), "--brokers=2");
        two.retry_until_success("topic create T");
        two.retry_until_success("message send T x --key first --broker broker-b");
        let (_, findings, _) = run_mq(&["doctor", "--store", directory.path().to_str().unwrap(), "--json"]);
        let name_server = format!("{} for the name server is in use", two.cli.name_server);
        assert!(findings.contains("is open in another process") && findings.contains(&name_server), "{findings}");
        assert!(two.mq.stop().success());

        let three = LocalCluster::up_with(directory.path(), "--brokers=3");
        three.assert_finds("first");
        three.cli.wait_until("topic route T", |route| route.as_array().unwrap().len() == 3);
        assert!(three.mq.stop().success());

        let store = directory.path().to_str().unwrap();
        let (started, error) =
            run_mq_for_stderr(&["up", "--store", store, "--port=0", "--namesrv-port=0", "--brokers=2"]);
        assert!(!started && error.contains("pass --brokers 3"), "{error}");
    }

    #[test]
    #[ignore = "slow"]
    fn tools_show_the_outcome_of_a_drain() {
        let directory = tempfile::tempdir().unwrap();
        let cluster = LocalCluster::up_with(directory.path(), "--brokers=2");
        cluster.retry_until_success("topic create T");
        cluster.retry_until_success("message send T x --key later --broker broker-a --delay 2h");
        cluster.retry_until_success("broker drain broker-a --no-wait");
        let explain = || run_mq(&["explain", "-n", &cluster.cli.name_server, "later", "--json"]).1;
        let output = eventually_blocking("the timer has moved", || {
            matching(explain(), |output| output.contains("moved to broker-b"))
        });
        let explanation: Value = serde_json::from_str(&output).unwrap();
        assert_eq!(explanation["waiting"].as_array().unwrap().len(), 1, "{explanation}");
        cluster.cli.wait_until("broker timers", |due| {
            ["broker-a", "broker-b"].map(|name| due[name]["next"].as_array().map_or(0, Vec::len)) == [0, 1]
        });
        eventually_blocking("the status shows the move", || {
            matching(cluster.cli.run("cluster status").2, |remarks| remarks.contains("broker-a has moved its keys"))
        });
    }
}
