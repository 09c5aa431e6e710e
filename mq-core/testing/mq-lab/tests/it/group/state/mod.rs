//! Everything that a broker knows besides plain messages survives changes of the master.
//!
//! Before each change, each subject makes some state under a new name and returns a check of it. After each change all checks run,
//! also those of earlier changes. An error means "try again": the group is between two masters, or something is not due yet. A
//! failed assertion is a violation.

mod consumers;
mod delays;
mod tables;
mod transactions;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use mq_admin::{Admin, TopicSettings};
use mq_client::ClientOptions;
use mq_lab::crash::log_scan::{records, segments};
use mq_lab::group::{GroupNodeId, GroupOptions, ReplicaGroup, SMALL_FILES, succeeded};
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::header::{SendMessage, SendMessageResponse};
use mq_protocol::properties::Properties;
use mq_protocol::topic;

const CONFIGURATION: &str = "\
messageDelayLevel=1s 2s 3s
timerPrecisionMs=100
transactionTimeOut=200
transactionCheckInterval=200
transactionCheckMax=1000
";

const TIMEOUT: Duration = Duration::from_secs(30);

type StateCheckFn = Box<dyn FnMut(&ReplicaGroup) -> Result<()>>;
/// What is kept, and the function that makes it under a given name.
type NamedStateSetupFn = (&'static str, fn(&ReplicaGroup, &str) -> Result<StateCheckFn>);

/// The subjects that wait for a time come last, so that they still wait at the change.
const SUBJECTS: [NamedStateSetupFn; 9] = [
    ("topics: created, changed, deleted", tables::topics),
    ("groups: created, changed, deleted", tables::groups),
    ("transactions: outcomes, counts of checks, parked half messages", transactions::outcomes),
    ("operators' verdicts and their audit lines", transactions::audit),
    ("consumer offsets and resets", consumers::offsets),
    ("queue locks", consumers::locks),
    ("orderly pops", consumers::orderly_pops),
    ("pops: acknowledged, in flight, expired", consumers::pops),
    ("timers and delay levels, each delivered once", delays::timers_and_levels),
];

#[derive(Clone, Copy, Debug)]
enum MasterChangeMethod {
    Kill,
    Transfer,
    Pause,
    TransferToWiped,
}

impl MasterChangeMethod {
    fn make(self, group: &mut ReplicaGroup) -> Result<()> {
        let master = group.in_sync()?;
        let other = (master + 1) % group.replicas().len();
        match self {
            Self::Kill => group.kill(GroupNodeId::Replica(master)),
            Self::Pause => group.pause(GroupNodeId::Replica(master)),
            Self::Transfer => group.transfer(other),
            Self::TransferToWiped => {
                group.kill(GroupNodeId::Replica(other))?;
                group.wipe(other)?;
                group.heal()?;
                group.in_sync()?;
                group.transfer(other)
            }
        }
    }
}

#[test]
#[ignore = "slow"]
fn state_survives_a_kill_a_transfer_and_a_pause_and_reaches_a_replica_that_joins_empty() {
    let configuration = &format!("{SMALL_FILES}{CONFIGURATION}");
    let options = GroupOptions { configuration, topics: &[consumers::LOCKED_TOPIC], ..GroupOptions::default() };
    let mut group = ReplicaGroup::start(tempfile::tempdir().unwrap(), &options).unwrap();
    let mut names = (1..).map(|number| format!("n{number}"));
    let mut checks = Vec::new();
    for change in [
        MasterChangeMethod::Kill,
        MasterChangeMethod::Transfer,
        MasterChangeMethod::Pause,
        MasterChangeMethod::TransferToWiped,
    ] {
        checks.extend(group.retry("the state is made", || make_all(&group, &names.next().unwrap())).unwrap());
        change.make(&mut group).unwrap();
        run(&group, &mut checks, &format!("{change:?}"));
        group.heal().unwrap();
    }
    let bytes = group.equal_logs().unwrap();
    run(&group, &mut checks, "the end");
    let title = "Kept through a kill, a transfer and a pause of the master, and by a master that had joined empty:";
    let rows = SUBJECTS.map(|(subject, _)| format!("  {subject}\n")).concat();
    println!("{title}\n{rows}nothing was lost; {bytes} bytes of log are equal");
}

fn run(group: &ReplicaGroup, checks: &mut [(&str, StateCheckFn)], after: &str) {
    for (subject, check) in checks {
        println!("after {after}: {subject}");
        group.retry(subject, || check(group)).unwrap();
    }
}

/// Fails if the master changes meanwhile, because its last 100 ms of offsets, locks and counts may then be lost.
fn make_all(group: &ReplicaGroup, name: &str) -> Result<Vec<(&'static str, StateCheckFn)>> {
    let epoch = || anyhow::Ok(group.status(group.in_sync()?)?.epoch);
    let before = epoch()?;
    consumers::new_group(group, &format!("last-{name}"))?;
    let checks = SUBJECTS.iter().map(|&(subject, make)| Ok((subject, make(group, name).context(subject)?)));
    let checks = checks.collect::<Result<_>>()?;
    wait_for_control_records(group, name)?;
    ensure!(epoch()? == before, "the master has changed");
    Ok(checks)
}

/// The master logs offsets, locks and orderly pops every 100 ms. Once a last lock is committed, so is what came before it.
fn wait_for_control_records(group: &ReplicaGroup, name: &str) -> Result<()> {
    let client = format!("last-holder-{name}");
    let master = group.master()?;
    ensure!(consumers::lock(group, &format!("last-{name}"), &client)?, "a free queue is not locked");
    let is_logged = || {
        let segments = segments(&group.store(master)).ok()?;
        let mut control = segments.iter().flat_map(records).filter(|record| record.message.topic == topic::CONTROL);
        let has_lock = control.any(|record| String::from_utf8_lossy(&record.message.body).contains(&client));
        (has_lock || group.current_master() != Some(master)).then_some(())
    };
    group.until("a control record has the last lock", is_logged)?;
    group.committed().map(drop)
}

/// Calls a new client, which finds the master through the name servers.
fn admin<T>(group: &ReplicaGroup, call: impl AsyncFnOnce(Admin) -> Result<T>) -> Result<T> {
    mq_bench::block_on(async { call(Admin::new(ClientOptions::new(group.name_servers()))?).await })
}

/// Creates a topic with one queue, and returns its name.
fn new_topic(group: &ReplicaGroup, kind: &str, name: &str) -> Result<String> {
    let topic = format!("{kind}-{name}");
    admin(group, async |admin| Ok(admin.create_topic(&topic, TopicSettings::with_queues(1)).await?))?;
    Ok(topic)
}

fn call(group: &ReplicaGroup, command: Command) -> Result<Command> {
    succeeded(group.call_master(command)?)
}

fn send_request(topic: &str, body: &str, properties: &Properties, sys_flag: i32) -> Command {
    let properties = Some(properties.encode());
    let header = SendMessage { queue_id: 0, sys_flag, properties, ..SendMessage::new("writers".into(), topic.into()) };
    Command::request_with(request::SEND_MESSAGE, &header).with_body(body.to_owned())
}

fn send(group: &ReplicaGroup, topic: &str, body: &str) -> Result<SendMessageResponse> {
    Ok(call(group, send_request(topic, body, &Properties::default(), 0))?.header()?)
}

/// Fails until all expected messages are in a topic's first queue. Each must be there once, and no other message.
fn has_exactly(group: &ReplicaGroup, topic: &str, expected: &[impl AsRef<str>]) -> Result<()> {
    let mut missing: Vec<_> = expected.iter().map(AsRef::as_ref).collect();
    let found = group.bodies(topic, 1)?;
    for body in &found {
        let index = missing.iter().position(|missing| missing == body);
        missing.swap_remove(index.unwrap_or_else(|| panic!("{topic} has {body} once too often: {found:?}")));
    }
    ensure!(missing.is_empty(), "{topic} lacks {missing:?}");
    Ok(())
}
