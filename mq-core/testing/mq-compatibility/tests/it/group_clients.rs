//! What our client and the official Java client see of a single replica group while its processes are killed or
//! restarted.

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use anyhow::ensure;
use mq_bench::statistics::median;
use mq_lab::group::senders::{
    JavaProducerOptions, JavaProducerProcess, RustProducerThread, SendOutcomes, SenderHandle, outages,
};
use mq_lab::group::{GroupNodeId, GroupOptions, QUICK_CHECKS, ReplicaGroup, SMALL_FILES, succeeded};
use mq_protocol::body::{self, TxnListQuery, TxnPage};
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_test_support::CaseSampling;

const MESSAGES: &str = "messages";
pub(crate) const TRANSACTIONS: &str = "transactions";
const KILLS: usize = 5;

pub(crate) fn start(more: &str) -> ReplicaGroup {
    let configuration = &format!("{SMALL_FILES}{QUICK_CHECKS}{more}");
    let options = GroupOptions { configuration, topics: &[MESSAGES, TRANSACTIONS], ..GroupOptions::default() };
    ReplicaGroup::start(tempfile::tempdir().unwrap(), &options).unwrap()
}

fn bodies(group: &ReplicaGroup, topic: &str) -> Vec<String> {
    group.retry("the topic is read", || group.bodies(topic, 4)).unwrap()
}

/// Returns the row of a producer in the report.
fn assert_nothing_lost(client: &str, outcomes: &SendOutcomes, bodies: &[String]) -> String {
    let lost = outcomes.lost(bodies);
    let row =
        format!("{client}: {} acknowledged, {} failed, {lost} lost", outcomes.published.len(), outcomes.failures.len());
    assert_eq!(lost, 0, "{row}");
    row
}

/// Waits until no half message is open. Then the topic must have each committed transaction once, and nothing else.
/// Returns the row of the transactions in the report.
pub(crate) fn assert_one_outcome_each(group: &ReplicaGroup, producers: &[SenderHandle]) -> String {
    let half_messages = |parked| {
        let query = body::to_json(&TxnListQuery { parked, ..TxnListQuery::default() });
        let response = succeeded(group.call_master(Command::request(request::TXN_LIST).with_body(query))?)?;
        let page: TxnPage = body::from_json("page", &response.body)?;
        ensure!(page.rows.is_empty(), "these half messages wait: {:?}", page.rows);
        Ok(())
    };
    group
        .retry("no half message is open or parked", || half_messages(false).and_then(|()| half_messages(true)))
        .unwrap();
    group.equal_logs().unwrap();
    let outcomes: Vec<_> = producers.iter().map(SenderHandle::outcomes).collect();
    let mut committed: Vec<_> = outcomes.iter().flat_map(|outcomes| outcomes.published.clone()).collect();
    let mut found = bodies(group, TRANSACTIONS);
    committed.sort();
    found.sort();
    let count = |bodies: &[String], body: &String| bodies.iter().filter(|other| *other == body).count();
    let wrong = || committed.iter().chain(&found).find(|body| count(&committed, body) != count(&found, body));
    assert!(found == committed, "{:?} is not in the topic as often as it was committed", wrong());
    let sum = |metric: fn(&SendOutcomes) -> usize| outcomes.iter().map(metric).sum::<usize>();
    let [all, failed, checks] = [sum(|it| it.successes.len()), sum(|it| it.failures.len()), sum(|it| it.checks)];
    let committed = committed.len();
    assert!(0 < committed && committed < all && checks > 0, "this proves nothing");
    format!(
        "Java's transactions: {all} begun, {failed} failed, {checks} checks; {committed} committed and in the topic once, the \
         others not at all"
    )
}

#[test]
#[ignore = "needs the Java client"]
fn clients_lose_nothing_when_master_is_killed() {
    let mut group = start("");
    let namesrv = group.name_servers();
    let ours = RustProducerThread::start(&namesrv, MESSAGES, Duration::from_secs(3));
    let mut java =
        JavaProducerProcess::start(&namesrv, group.directory.path(), &JavaProducerOptions::default()).unwrap();
    let senders = [ours.sender.clone(), java.send(MESSAGES).unwrap()];
    // The first of these sends to the master at each kill. The second one goes through a slave, until its periodic route comes.
    let transactions = [java.transact(TRANSACTIONS).unwrap(), java.transact(TRANSACTIONS).unwrap()];
    let mut seconds = [Vec::new(), Vec::new()];
    for _ in 0..KILLS {
        let master = GroupNodeId::Replica(group.in_sync().unwrap());
        transactions.iter().for_each(|producer| producer.wait_for_sends(20).unwrap());
        [&senders[1], &transactions[0]].into_iter().for_each(|producer| java.refresh_route(producer).unwrap());
        let kill = || group.kill(master).and_then(|()| group.restart(master)).and_then(|()| group.in_sync().map(drop));
        for (seconds, outage) in seconds.iter_mut().zip(outages(&senders, kill).unwrap()) {
            seconds.push(outage.as_secs_f64());
        }
    }
    transactions.iter().for_each(|producer| producer.wait_for_sends(20).unwrap());
    java.end().unwrap();
    let outcomes = [ours.end().unwrap(), senders[1].outcomes()];

    let mut text = format!("The master is killed and started again {KILLS} times; one broker, debug builds.\n");
    let bodies = bodies(&group, MESSAGES);
    for ((client, outcomes), seconds) in ["our client", "Java client"].iter().zip(&outcomes).zip(seconds) {
        let row = assert_nothing_lost(client, outcomes, &bodies);
        let max = seconds.iter().copied().fold(0.0, f64::max);
        let p50 = median(seconds);
        writeln!(text, "{row}; without a successful send: p50 {p50:.2} s, max {max:.2} s").unwrap();
    }
    println!("{text}{}", assert_one_outcome_each(&group, &transactions));
}

/// Follows the steps of docs/operate/cluster.md#restart-a-group. The former master forwards until the Java client has
/// refreshed its routes, but for 35 s at most. Java's default of 30 s leaves a crowded machine too little of that, so
/// only the full proof uses it. The timeouts are long for the same reason.
#[test]
#[ignore = "needs the Java client"]
fn a_rolling_restart_of_all_processes_fails_no_send() {
    let mut group = start("slaveTimeout=25000\n");
    let namesrv = group.name_servers();
    let mut options = JavaProducerOptions { send_timeout: Duration::from_secs(60), ..JavaProducerOptions::default() };
    if CaseSampling::from_env() != CaseSampling::Full {
        options.route_interval = Duration::from_secs(10);
    }
    let ours = RustProducerThread::start(&namesrv, MESSAGES, options.send_timeout);
    let mut java = JavaProducerProcess::start(&namesrv, group.directory.path(), &options).unwrap();
    let senders = [ours.sender.clone(), java.send(MESSAGES).unwrap(), java.transact(TRANSACTIONS).unwrap()];
    let all_send = || senders.iter().for_each(|sender| sender.wait_for_sends(10).unwrap());
    let mut longest_stop = Duration::ZERO;
    let mut waiting = group.nodes();
    while !waiting.is_empty() {
        let master = GroupNodeId::Replica(group.in_sync().unwrap());
        let node = waiting.remove(waiting.iter().position(|node| *node != master).unwrap_or(0));
        all_send();
        let began = Instant::now();
        assert!(group.stop(node).unwrap().success(), "{node} ends gracefully");
        longest_stop = longest_stop.max(began.elapsed());
        group.restart(node).unwrap();
    }
    group.in_sync().unwrap();
    all_send();
    java.end().unwrap();
    let outcomes = [ours.end().unwrap(), senders[1].outcomes(), senders[2].outcomes()];
    assert_eq!(outcomes.each_ref().map(|outcomes| &outcomes.failures[..]), [&[] as &[String]; 3]);

    let bodies = bodies(&group, MESSAGES);
    let rows = [
        format!(
            "Three name servers and three replicas get SIGTERM and start again, the master last.\n\
             Java asks for routes every 30 s. The longest stop took {longest_stop:.1?}."
        ),
        assert_nothing_lost("our client", &outcomes[0], &bodies),
        assert_nothing_lost("Java client", &outcomes[1], &bodies),
        assert_one_outcome_each(&group, &senders[2..]),
    ];
    println!("{}", rows.join("\n"));
}

mod proof {
    use super::*;

    /// Each producer picks its name server at random, so it takes several to have one on the host that is cut off.
    const PRODUCERS: usize = 9;

    #[test]
    #[ignore = "needs root and the Java client"]
    fn java_clients_are_served_within_35_s_when_the_host_of_the_master_is_cut_off() {
        let options = GroupOptions { topics: &[MESSAGES], has_namespaces: true, ..GroupOptions::default() };
        let mut group = ReplicaGroup::start(tempfile::tempdir().unwrap(), &options).unwrap();
        let namesrv = group.name_servers();
        let mut java =
            JavaProducerProcess::start(&namesrv, group.directory.path(), &JavaProducerOptions::default()).unwrap();
        let senders: Vec<_> = (0..PRODUCERS).map(|_| java.send(MESSAGES).unwrap()).collect();
        // The cut follows soon after the first route, so that the next one is nearly 30 s away.
        senders.iter().for_each(|sender| sender.wait_for_sends(1).unwrap());
        let master = GroupNodeId::Replica(group.in_sync().unwrap());
        senders.iter().for_each(|sender| java.refresh_route(sender).unwrap());
        let (leader, _) = group.until("the controller has a leader", || group.controller()).unwrap();
        let host = [master, (0..3).map(GroupNodeId::NameServer).find(|node| *node != leader).unwrap()];
        let cut_off = || {
            for other in group.nodes().into_iter().filter(|node| !host.contains(node)) {
                host.iter().try_for_each(|own| group.cut(*own, other).and_then(|()| group.cut(other, *own)))?;
            }
            Ok(())
        };
        let outages = outages(&senders, cut_off).unwrap();
        println!("without a successful send: {outages:.1?}");
        assert!(outages.iter().all(|outage| *outage <= Duration::from_secs(35)), "{outages:?}");
    }
}
