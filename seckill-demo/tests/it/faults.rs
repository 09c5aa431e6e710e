//! Breaks a running shop with each fault switch, through the command that people use.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use mq_testkit::report;
use seckill_demo::faults::Fault;
use seckill_demo::stack::process::{Log, Program};

use crate::soak::programs;

/// The time limit of a failing test. Passing tests never wait this long.
const PATIENCE: Duration = Duration::from_secs(180);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_shop_does_what_each_fault_switch_expects() {
    let _alone = crate::MACHINE.lock().await;
    let [.., program] = tokio::task::spawn_blocking(programs).await.unwrap();
    let directory = tempfile::tempdir().unwrap();
    let log = directory.path().join("log");
    let up = Program::new("up", &program).args(["up", "--data"]).args([directory.path().display().to_string()]);
    let shop = up.start(Log::file(&log)).unwrap();
    let at = switches(&log).await;
    let mut seen = String::new();
    for fault in Fault::ALL {
        let asking = Command::new(&program).args(["fault", &fault.name(), "--at", &at.to_string()]).output().unwrap();
        let text = String::from_utf8([asking.stdout, asking.stderr].concat()).unwrap();
        assert!(asking.status.success(), "{fault:?}: {text}\n{}", read(&log));
        seen += &format!("{}\n{text}\n", fault.name());
    }
    shop.stop().await.unwrap();
    report::show("71 faults", &seen);
}

/// Waits until the shop has started, and reads its address from what it prints.
async fn switches(log: &Path) -> SocketAddr {
    let started = Instant::now();
    while !read(log).contains("Ctrl-C") {
        assert!(started.elapsed() < PATIENCE, "the shop does not start: {}", read(log));
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let text = read(log);
    let (_, address) = text.split_once("The shop is open: http://").unwrap();
    address.lines().next().unwrap().parse().unwrap()
}

fn read(log: &Path) -> String {
    std::fs::read_to_string(log).unwrap_or_default()
}
