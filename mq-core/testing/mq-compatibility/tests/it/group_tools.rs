//! Runs the controller commands of Apache's unchanged `mqadmin` against a replica group of real processes.

use std::fmt::Write as _;

use anyhow::{Result, ensure};
use mq_lab::group::{BROKER_NAME, GroupNodeId, GroupOptions, ReplicaGroup};
use mq_protocol::ids::ReplicaId;
use tempfile::TempDir;

use crate::mqadmin::MqadminJvm;

struct GroupMqadminFixture {
    tools: MqadminJvm,
    group: ReplicaGroup,
    passed: String,
}

impl GroupMqadminFixture {
    /// Repeats a command until its output has all the texts, because a crowded machine causes elections and timeouts.
    fn shows(&mut self, line: &str, texts: &[&str]) -> Result<()> {
        self.group.retry(line, || {
            let output = self.tools.run(line, "");
            ensure!(texts.iter().all(|text| output.contains(text)), "one of {texts:?} is missing in:\n{output}");
            Ok(())
        })?;
        Ok(writeln!(self.passed, "PASS mqadmin {line}")?)
    }

    fn id_of(&self, replica: usize) -> Result<ReplicaId> {
        self.group.until("the replica knows its id", || self.group.status(replica).ok()?.id)
    }

    /// `at` has the flag that names a name server.
    fn read_the_controller(&mut self, at: &str) -> Result<()> {
        let peers: Vec<String> = self.group.name_servers().split(';').map(|peer| format!(":{peer}\n")).collect();
        let leader = "#ControllerLeaderAddress\t127.0.0.1:";
        self.shows(&format!("getControllerMetaData {at}"), &[leader, &peers[0], &peers[1], &peers[2]])?;
        self.shows(&format!("getControllerConfig {at}"), &["controllerPeers", &self.group.name_servers()])?;
        let update = format!("updateControllerConfig {at} -k enableElectUncleanMaster -v true");
        self.shows(&update, &["CODE: 16", "has no setting that can be changed"])?;
        self.shows(&format!("getSyncStateSet {at} -c DefaultCluster"), &["#SyncStateSetNums\t3", "alive=true"])
    }

    fn hand_over(&mut self, at: &str, to: usize) -> Result<()> {
        let id = self.id_of(to)?;
        let address = self.group.address(GroupNodeId::Replica(to));
        let elect = format!("electMaster {at} -c DefaultCluster -bn {BROKER_NAME} -b {id}");
        self.shows(&elect, &[&format!("#BrokerMasterAddr\t{address}"), &format!("#Broker\t{id}\t{address}")])?;
        // The replica is the master already, unless the machine was crowded.
        self.group.transfer(to)?;
        let epochs = self.group.retry("the master reports its epochs", || self.group.status(to))?.epochs;
        let [.., before, last] = epochs[..] else { anyhow::bail!("the log has only the epochs {epochs:?}") };
        let entry = format!("epoch={}, startOffset={}, endOffset={}", before.epoch, before.start, last.start);
        self.shows(&format!("getBrokerEpoch -b {BROKER_NAME}"), &[&format!("#brokerAddr\t{address}"), &entry])
    }

    fn remove(&mut self, at: &str, replica: usize) -> Result<()> {
        let id = self.id_of(replica)?;
        let clean = format!("cleanBrokerMetadata {at} -c DefaultCluster -bn {BROKER_NAME}");
        self.shows(&clean, &["CODE: 2009", "name the replicas"])?;
        self.group.in_sync()?;
        self.group.kill(GroupNodeId::Replica(replica))?;
        let outside = format!("NotInSyncReplica:\tReplicaIdentity{{brokerName='{BROKER_NAME}', brokerId={id}");
        self.shows(&format!("getSyncStateSet {at} -b {BROKER_NAME}"), &["#SyncStateSetNums\t2", &outside])?;
        let elect = format!("electMaster {at} -c DefaultCluster -bn {BROKER_NAME} -b {id}");
        self.shows(&elect, &["CODE: 2012", "not in the in-sync set"])?;
        let master = self.id_of(self.group.master()?)?;
        self.shows(&format!("{clean} -b {master} -l"), &["CODE: 2009", "stop it first"])?;
        // A repeated command is rejected, so the controller's state shows whether one of them has worked.
        let line = format!("{clean} -b {id}");
        let output = self.group.until("the replica is forgotten", || {
            let output = self.tools.run(&line, "");
            (!self.group.controller()?.1.replicas.contains_key(&id)).then_some(output)
        })?;
        let outcomes = ["from controller success", "has no replica", "IN_DOUBT", "RemotingTimeoutException"];
        ensure!(outcomes.iter().any(|text| output.contains(text)), "{line} has printed:\n{output}");
        Ok(writeln!(self.passed, "PASS mqadmin {line}")?)
    }
}

#[test]
#[ignore = "needs mqadmin"]
fn mqadmin_reads_the_controller_hands_over_and_forgets_a_dead_replica() {
    let group = ReplicaGroup::start(TempDir::new().unwrap(), &GroupOptions::default()).unwrap();
    let tools = MqadminJvm::start(&group.directory, &group.name_servers());
    let master = group.master().unwrap();
    // The first of the sorted peers forms the controller and leads it. So mqadmin has to find the leader from the last one.
    let at = format!("-a {}", group.name_servers().split(';').max().unwrap());
    let mut fixture = GroupMqadminFixture { tools, group, passed: String::new() };
    fixture.read_the_controller(&at).unwrap();
    fixture.hand_over(&at, (master + 1) % 3).unwrap();
    fixture.remove(&at, master).unwrap();
    println!("{}", fixture.passed.trim_end());
}
