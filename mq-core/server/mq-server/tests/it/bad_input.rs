//! Sends mutated frames of official clients to a running broker. It must not panic, hang or grow, and it must serve
//! well-behaved clients meanwhile.

#[allow(dead_code, reason = "only the frames are sent")]
#[path = "../../../../testing/fuzz/seeds.rs"]
mod seeds;

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

use mq_test_support::case_seed;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use seeds::{SeedCorpus, mutate};

use crate::process::MqProcess;
use crate::wire::WireClient;

const FRAMES: u64 = 2000;
/// This is small, because a mutated length may swallow the following frames of the connection.
const FRAMES_PER_CONNECTION: u64 = 10;
const GROWTH_KIB: u64 = 64 << 10;
/// Only a broker that hangs reaches this timeout.
const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn mutated_frames_neither_stop_nor_grow_a_broker() {
    let directory = tempfile::tempdir().expect("a directory");
    let errors = directory.path().join("stderr");
    let mq = MqProcess::up_with_stderr(&directory.path().join("store"), 0, &errors);
    let mut good = WireClient::connect(mq.broker());
    good.send("good", "first");
    let seeds = SeedCorpus::read().frames;
    let before = mq.anonymous_memory_kib();
    for connection in 0..FRAMES / FRAMES_PER_CONNECTION {
        let mut rng = StdRng::seed_from_u64(case_seed(connection));
        let mut bad = TcpStream::connect(mq.broker()).expect("accepted");
        bad.set_read_timeout(Some(TIMEOUT)).expect("set");
        for _ in 0..FRAMES_PER_CONNECTION {
            let mut pick = || &seeds[rng.random_range(0..seeds.len())];
            let (seed, other) = (pick(), pick());
            // The broker may have closed it.
            if bad.write_all(&mutate(&mut rng, seed, other)).is_err() {
                break;
            }
        }
        // With this side closed the broker responds to what it could parse, and closes too.
        if bad.shutdown(Shutdown::Write).is_ok() {
            let ended = std::io::copy(&mut (&mut bad).take(64 << 20), &mut std::io::sink());
            let stuck = ended.as_ref().is_err_and(|error| matches!(error.kind(), std::io::ErrorKind::WouldBlock));
            assert!(!stuck, "connection {connection} is stuck");
        }
        if connection % 10 == 0 {
            good.send("good", "still served");
        }
    }
    let grown = mq.anonymous_memory_kib().saturating_sub(before);
    assert!(grown < GROWTH_KIB, "{grown} KiB");
    assert!(mq.stop().success());
    let output = std::fs::read_to_string(errors).expect("its stderr");
    assert!(!output.contains("panicked"), "{output}");
}
