//! Breaks a running shop with each fault switch, through the command that people use.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use mq_test_support::{eventually, matching};
use mq_testkit::process::shop_launcher;
use seckill_demo::faults::Fault;
use seckill_demo::stack::process::{LogSink, Process, ProcessSpec};
use serde_json::Value;
use tempfile::TempDir;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis, and is slow"]
async fn the_shop_does_what_each_fault_switch_expects() {
    let shop = RunningShop::start("--nodes=1").await;
    let sales = shop.sale_ids().await;
    let shop = shop.restart().await;
    assert_eq!(shop.sale_ids().await, sales, "a restart adds no sales");
    shop.has_logged_no_warning();
    let list = Command::new(&shop.program).args(["fault", "--at", &shop.at.to_string()]).output().unwrap();
    let list = String::from_utf8(list.stdout).unwrap();
    let unavailable: Vec<_> = list.lines().filter_map(|line| Some(line.split_once(" is unavailable")?.0)).collect();
    assert_eq!(unavailable, ["\"kill-master\""], "{list}");
    let faults = Fault::ALL.into_iter().filter(|fault| *fault != Fault::KillMaster);
    let seen: String = faults.map(|fault| shop.survives(fault)).collect();
    let (holds, text) = shop.switch_on(Fault::KillMaster);
    assert!(!holds && text.contains("make demo NODES=3"), "a single broker has no master to kill: {text}");
    let switches = shop.get("/faults").await;
    let held = switches.as_array().unwrap().iter().filter(|switch| switch["outcome"]["holds"] == true);
    assert_eq!(held.count(), Fault::ALL.len() - 1, "the shop keeps each outcome: {switches}");
    shop.process.stop().await.unwrap();
    println!("{seen}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis, and is slow"]
async fn a_shop_on_three_replicas_survives_the_death_of_its_master_and_of_all_replicas() {
    let shop = RunningShop::start("--nodes=3").await;
    assert!(!read(&shop.log).contains("has no group"), "a replica started too early: {}", read(&shop.log));
    let mut seen = shop.survives(Fault::KillMaster);
    let backlogs = shop.get("/demo/backlogs").await;
    let red_packets = backlogs.as_array().unwrap().iter().find(|it| it["group"] == order_service::red_packets::GROUP);
    assert!(red_packets.unwrap()["acknowledged"].as_u64() > Some(0), "the pages read the new master: {backlogs}");
    seen += &shop.survives(Fault::RestartBroker);
    let parts = shop.get("/demo/parts").await;
    let restarts = parts.as_array().unwrap().iter().filter_map(|part| part["restarts"].as_u64());
    assert_eq!(restarts.sum::<u64>(), 1 + 3, "the master was killed, and then each replica: {parts}");
    shop.process.stop().await.unwrap();
    println!("{seen}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis, and is slow"]
async fn a_shop_on_two_brokers_survives_each_fault() {
    let shop = RunningShop::start("--brokers=2").await;
    assert!(shop.get("/demo/parts").await.to_string().contains("broker-b"));
    for fault in Fault::ALL.into_iter().filter(|fault| *fault != Fault::KillMaster) {
        shop.survives(fault);
    }
    shop.process.stop().await.unwrap();
}

/// `seckill-demo up`, with its files.
struct RunningShop {
    program: PathBuf,
    process: Process,
    at: SocketAddr,
    log: PathBuf,
    up: ProcessSpec,
    _directory: TempDir,
}

impl RunningShop {
    async fn start(flag: &str) -> Self {
        let program = tokio::task::spawn_blocking(|| shop_launcher("seckill-demo")).await.unwrap().unwrap();
        let directory = tempfile::tempdir().unwrap();
        let log = directory.path().join("log");
        let data = directory.path().display().to_string();
        let up = ProcessSpec::new("up", &program).args(["up", flag, "--data", &data]);
        let process = up.start(LogSink::file(&log)).unwrap();
        Self { program, process, at: switches(&log, 1).await, log, up, _directory: directory }
    }

    /// Stops the shop, and starts it with the same files and the same log.
    async fn restart(self) -> Self {
        self.process.stop().await.unwrap();
        let process = self.up.start(LogSink::file(&self.log)).unwrap();
        let at = switches(&self.log, 2).await;
        Self { process, at, ..self }
    }

    /// A starved machine causes true warnings about timeouts, so this looks only at Redis, nginx and analytics.
    fn has_logged_no_warning(&self) {
        let log = read(&self.log);
        let warnings = ["WARNING", "[warn]", "no such table"];
        assert!(!warnings.iter().any(|warning| log.contains(warning)), "a healthy shop warns: {log}");
    }

    async fn sale_ids(&self) -> BTreeSet<String> {
        self.get("/sales").await.as_array().unwrap().iter().map(|sale| sale["id"].to_string()).collect()
    }

    /// Returns whether the command succeeded, and what it printed.
    fn switch_on(&self, fault: Fault) -> (bool, String) {
        let arguments = ["fault", &fault.name(), "--at", &self.at.to_string()];
        let asking = Command::new(&self.program).args(arguments).output().unwrap();
        (asking.status.success(), String::from_utf8([asking.stdout, asking.stderr].concat()).unwrap())
    }

    /// Asserts that the shop does what the switch expects. Returns the lines for the report.
    fn survives(&self, fault: Fault) -> String {
        let (holds, text) = self.switch_on(fault);
        assert!(holds, "{fault:?}: {text}\n{}", read(&self.log));
        format!("{}\n{text}\n", fault.name())
    }

    async fn get(&self, path: &str) -> Value {
        let reply = shop_platform::http::http_client().get(format!("http://{}{path}", self.at)).send().await.unwrap();
        assert!(reply.status().is_success(), "{path}: {:?}\n{}", reply.text().await, read(&self.log));
        reply.json().await.unwrap()
    }
}

/// Waits until the shop has started so many times, and reads its address from what it prints.
async fn switches(log: &Path, starts: usize) -> SocketAddr {
    eventually("the shop starts", async || {
        matching(read(log), |log| log.matches("Ctrl-C stops everything").count() >= starts)
    })
    .await;
    let text = read(log);
    let (_, address) = text.rsplit_once("The shop is open: http://").unwrap();
    address.lines().next().unwrap().parse().unwrap()
}

fn read(log: &Path) -> String {
    std::fs::read_to_string(log).unwrap_or_default()
}
