//! The ledger on Patroni. Writers and consumers share its database, so each failover hits the markers, the outbox and the
//! inboxes of all five languages. One relay program connects through HAProxy, and the other has a URL with both nodes.

use std::collections::HashSet;
use std::slice;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use mq_testkit::scaling::BROKER_A;

use super::comparison::DifferenceCounts;
use super::database::{DatabaseLocation, LedgerDatabase};
use super::deployment::{Deployment, Fault, ServiceProcess, retry, wait_for_growth};
use super::inboxes::DriverConsumer;
use super::patroni::{self, PatroniCluster};
use super::service::{self, PublishMode, ServiceRole};
use super::{final_differences, open_group, outbox};

const TRANSACTIONS_BETWEEN_FAULTS: usize = 200;
/// How long the demoted primary shows its lost commits. The broker checks each half message twice a second.
const DEMOTED_DURATION: Duration = Duration::from_secs(15);

pub(super) fn run() {
    let mut patroni = PatroniCluster::start().unwrap();
    let mut deployment = Deployment::start(DatabaseLocation::Url(patroni::PRIMARY_URL), open_group()).unwrap();
    // A panic makes the deployment and Patroni print their logs.
    deployment.start_outbox([patroni::PRIMARY_URL, &patroni::all_nodes_url()]).unwrap();
    let consumers = DriverConsumer::start_all(&deployment.cluster, &deployment.database).unwrap();
    for fault in [Fault::KillMaster(BROKER_A), Fault::BrokerOutage] {
        deployment.inject(fault).unwrap();
        wait_for_progress(&deployment).unwrap();
    }
    // The failovers come last, because they may fail any transaction.
    deployment.outbox.as_ref().unwrap().failures.expect_on(&[]).unwrap();
    patroni.switch_over().unwrap();
    verify_recovery(&mut deployment).unwrap();
    patroni.kill_and_restart_primary().unwrap();
    verify_recovery(&mut deployment).unwrap();
    let lost = partition(&mut patroni, &deployment).unwrap();
    verify_recovery(&mut deployment).unwrap();
    deployment.stop_writing().unwrap();
    deployment.outbox.as_ref().unwrap().failures.expect_on(&[0]).unwrap();

    let [sdk, java, topic] = final_differences(&deployment).unwrap();
    let entries = deployment.database.entries().unwrap().len();
    println!("Patroni: {entries} entries, and {lost} on the demoted primary only");
    println!("SDK consumers: {sdk:?}\nJava consumer: {java:?}\ntopic: {topic:?}");
    assert_eq!([sdk, java, topic], [DifferenceCounts::default(); 3]);
    for consumer in &consumers {
        consumer.wait_for_effects(&deployment.database).unwrap();
    }
}

/// Each writer and each relay program has to find the new primary without a restart.
fn verify_recovery(deployment: &mut Deployment) -> Result<()> {
    wait_for_progress(deployment)?;
    let outbox = deployment.outbox.as_mut().context("the outbox has not been added")?;
    outbox.wait_for_writers(slice::from_ref(&deployment.database))?;
    // One program publishes before the kill, and the other after it.
    outbox.kill_leading_relay()
}

fn wait_for_progress(deployment: &Deployment) -> Result<()> {
    deployment.wait_for_commits(TRANSACTIONS_BETWEEN_FAULTS)?;
    wait_for_growth("the SDK consumes", || deployment.consumer_database.last_seq("effects"))
}

/// Cuts the primary off from etcd and its standby, while a writer and a relay reach it without HAProxy. Returns the number
/// of entries that it has committed and the new primary lacks.
fn partition(patroni: &mut PatroniCluster, deployment: &Deployment) -> Result<usize> {
    let url = patroni::node_url(patroni.primary);
    let role = ServiceRole::Writer(PublishMode::HalfMessages);
    let writer = service::command(role, &deployment.cluster, slice::from_ref(&url))?;
    let _writer = ServiceProcess::start(writer, deployment.cluster.directory().join("direct-writer.log"))?;
    let mut relay = outbox::relay(&deployment.cluster, &url)?;
    relay.start()?;
    wait_for_progress(deployment)?;

    let demoted = LedgerDatabase::connect(&url)?;
    patroni.isolate_primary()?;
    retry("the old primary has restarted as a standby", || {
        ensure!(demoted.is_standby()?, "it is a primary");
        Ok(())
    })?;
    let surviving: HashSet<_> = deployment.database.entries()?.iter().map(|entry| entry.id).collect();
    let lost = demoted.entries()?.iter().filter(|entry| !surviving.contains(&entry.id)).count();
    ensure!(lost > 0, "no transaction has committed during the partition");
    std::thread::sleep(DEMOTED_DURATION);
    patroni.heal()?;
    Ok(lost)
}
