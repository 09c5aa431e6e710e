//! Masters and slaves as real processes, ours and Apache's, under load and SIGKILL. The test reads both logs from their files.

mod load;
mod promotion;
mod tools;

use std::collections::HashSet;
use std::thread;

use bytes::Bytes;
use mq_lab::crash::log_scan::{records, segments};
use mq_lab::pair::BrokerKind::{self, Apache, Checkback};
use mq_lab::pair::{MasterSlavePair, PairOptions, ReplicaProcess};

use self::load::{SendHistory, SenderThread, TOPIC};

/// The load fills several files. With `inSyncReplicas=2`, both kinds of broker return SEND_OK only for a message that
/// the slave has. Apache 5.5.0 records a verdict up to `transactionOpBatchInterval` late, and a check in that gap
/// delivers the message twice.
const CONFIGURATION: &str = "\
mappedFileSizeCommitLog=1048576
mappedFileSizeConsumeQueue=60000
mappedFileSizeTimerLog=1048576
maxHashSlotNum=1000
maxIndexNum=100000
flushDiskType=SYNC_FLUSH
inSyncReplicas=2
flushConsumerOffsetInterval=200
haSendHeartbeatInterval=500
messageDelayLevel=1s 5s
transactionTimeOut=1000
transactionCheckInterval=1000
transactionCheckMax=1000
transactionOpBatchInterval=50
";
/// No stall of a slave makes our master fail a send. It notices a killed slave by the end of the connection.
const LONG_SLAVE_TIMEOUT: &str = "slaveTimeout=100000\nhaMaxTimeSlaveNotCatchup=90000\n";
/// Apache's master waits all of this time for a killed slave.
const SHORT_SLAVE_TIMEOUT: &str = "slaveTimeout=500\n";
const SYNC: &str = "SYNC_MASTER";
/// Messages that are acknowledged before each fault, and after it.
const MESSAGES: usize = 400;

#[derive(Clone, Copy, Debug, PartialEq)]
enum KillVictim {
    Nobody,
    Slave,
    Master,
}

/// Counts the acknowledged messages that this replica's files lack.
fn lacking(replica: &ReplicaProcess, sent: &SendHistory) -> usize {
    let bodies: HashSet<Bytes> =
        segments(&replica.store()).unwrap().iter().flat_map(records).map(|record| record.message.body).collect();
    sent.acknowledged.iter().filter(|body| !bodies.contains(*body)).count()
}

/// Returns the length of the two logs.
fn assert_equal_logs(pair: &MasterSlavePair) -> usize {
    let end = pair.caught_up().unwrap() as usize;
    let [master, slave] = [&pair.master, &pair.slave].map(|replica| segments(&replica.store()).unwrap().concat());
    assert_eq!(
        master[..end].iter().zip(&slave[..end]).position(|(master, slave)| master != slave),
        None,
        "the logs differ"
    );
    end
}

/// Kills a replica under load and starts it again. Returns what was sent, and how much of it would have been lost with the
/// killed one's disk.
fn play(pair: &mut MasterSlavePair, killed: KillVictim) -> (SendHistory, usize) {
    let load = SenderThread::start(pair.master.address());
    pair.until("sends are acknowledged", || (load.acknowledged() >= MESSAGES).then_some(())).unwrap();
    let (victim, survivor) = match killed {
        KillVictim::Nobody => (None, &pair.master),
        KillVictim::Slave => (Some(&mut pair.slave), &pair.master),
        KillVictim::Master => (Some(&mut pair.master), &pair.slave),
    };
    let victim = victim.map(|victim| victim.kill().map(|()| victim).unwrap());
    let sent = load.end_after(load::IN_FLIGHT);
    let lost = lacking(survivor, &sent);
    victim.into_iter().for_each(|victim| victim.restart().unwrap());
    (sent, lost)
}

/// Returns the rows of the report.
fn pairing(master: BrokerKind, slave: BrokerKind, role: &str) -> Vec<String> {
    let timeouts = if master == Apache { SHORT_SLAVE_TIMEOUT } else { LONG_SLAVE_TIMEOUT };
    let configuration = &format!("{CONFIGURATION}{timeouts}brokerRole={role}");
    let options = PairOptions { master, slave, configuration, topics: &[TOPIC, promotion::TOPIC] };
    // A new slave has to get all files, not only the last one.
    let fill = |master: &ReplicaProcess| {
        drop(SenderThread::start(master.address()).end_after(if role == SYNC { 1 } else { 2 * MESSAGES }))
    };
    let mut pair = MasterSlavePair::start(tempfile::tempdir().unwrap(), &options, fill).unwrap();
    let mut rows = Vec::new();
    // The last round shows that both continue after the kills.
    for killed in [KillVictim::Slave, KillVictim::Master, KillVictim::Nobody] {
        let (sent, lost) = play(&mut pair, killed);
        let bytes = assert_equal_logs(&pair);
        let cells =
            [format!("{master:?}"), format!("{slave:?}"), role.to_owned(), format!("{killed:?}").to_lowercase()];
        let row = row(cells, [sent.count, sent.acknowledged.len(), lost, bytes]);
        assert!(lost == 0 || role != SYNC && killed == KillVictim::Master, "{row}");
        assert_eq!(lacking(&pair.slave, &sent), 0, "{row}");
        rows.push(row);
    }
    if role == SYNC {
        tools::show_both(&pair);
        if slave == Checkback {
            promotion::continues_as_master(pair);
        }
    }
    rows
}

fn row(names: [impl std::fmt::Display; 4], values: [impl std::fmt::Display; 4]) -> String {
    names.map(|name| format!("{name:<14}")).concat() + &values.map(|value| format!("{value:>14}")).concat()
}

#[test]
#[ignore = "needs Apache RocketMQ"]
fn logs_are_equal_and_sync_master_loses_nothing_when_replicas_are_killed() {
    let for_role = |role| {
        [(Checkback, Checkback), (Checkback, Apache), (Apache, Checkback)]
            .map(|(master, slave)| pairing(master, slave, role))
            .concat()
    };
    let rows = thread::scope(|scope| {
        [SYNC, "ASYNC_MASTER"].map(|role| scope.spawn(move || for_role(role))).map(|rows| rows.join().unwrap())
    });
    let title = "Master and slave under SIGKILL. Lost: acknowledged, and not in the survivor's files.";
    let head = row(["master", "slave", "role", "killed"], ["sent", "acknowledged", "lost", "equal bytes"]);
    println!("{title}\n{head}\n{}", rows.concat().join("\n"));
}
