//! What `mq admin` and Apache's `mqadmin` show of a master and its slave.

use std::process::Command;

use mq_lab::pair::{MasterSlavePair, ReplicaProcess};
use mq_testkit::process::mq_binary;
use serde_json::Value;

use crate::mqadmin::MqadminJvm;

pub(super) fn show_both(pair: &MasterSlavePair) {
    let namesrv = pair.namesrv.address.to_string();
    let end = pair.caught_up().unwrap();
    let mut status = Command::new(mq_binary().unwrap());
    status.args(["admin", "cluster", "status", "-n", &namesrv, "--json"]);
    // On a busy machine a broker may miss the tool's timeout, and then its row has no offset.
    let both = || {
        let rows: [Value; 2] = serde_json::from_slice(&status.output().unwrap().stdout).ok()?;
        rows.iter().all(|row| row["state"] != "no response").then_some(rows)
    };
    let rows = pair.until("`mq admin cluster status` shows two brokers", both).unwrap();
    let shown = rows.each_ref().map(|row| (row["state"].as_str().unwrap(), row["end"].as_u64().unwrap()));
    assert_eq!(shown, [("1 slave in sync", end), ("in sync", end)]);

    let (ReplicaProcess::Checkback(master), ReplicaProcess::Checkback(slave)) = (&pair.master, &pair.slave) else {
        return;
    };
    let (master, slave) = (master.broker, slave.broker);
    let mut tools = MqadminJvm::start(&pair.directory, &namesrv);
    for (line, shows) in [
        ("clusterList".to_owned(), format!("true DefaultCluster broker-a 1 {slave}")),
        ("clusterList".to_owned(), "false".to_owned()),
        (format!("brokerStatus -b {slave}"), "brokerActive : false".to_owned()),
        (format!("brokerStatus -b {master}"), "brokerRole : SYNC_MASTER".to_owned()),
        (
            "haStatus -c DefaultCluster".to_owned(),
            format!("#MasterCommitLogMaxOffset {end} #SlaveNum 1 #InSyncSlaveNum 1"),
        ),
        (format!("haStatus -b {master}"), format!("OK {end}")),
        (format!("haStatus -b {slave}"), format!(":{} #CommitLogMaxOffset {end}", master.port() + 1)),
        (format!("updateTopic -b {slave} -t made"), "only serves reads".to_owned()),
    ] {
        let output = tools.run(&line, "");
        assert!(
            output.split_whitespace().collect::<Vec<_>>().join(" ").contains(&shows),
            "{line} lacks {shows}:\n{output}"
        );
    }
}
