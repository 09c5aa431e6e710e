//! Seeded faults under load, on three brokers and three name servers. Real processes cannot show most of them: power cuts
//! that lose or tear what was not synced, full disks, clock jumps, and frames that come late or twice. A seed fixes the
//! faults, and not the order of the threads. Half of the seeds enforce TLS and authentication, and change users under the faults.

use std::collections::BTreeMap;
use std::thread;
use std::time::Instant;

use mq_auth::{Action, AuthenticationMode, Credentials, UserType};
use mq_broker::{edit_user_table, read_user_table};
use mq_net::{Connector, TlsMode};
use mq_protocol::header::{GetMaxOffset, OffsetResponse, SendMessageResponse};
use mq_protocol::ids::{QueueId, UnixMillis};
use mq_store::{Backend, Clock};
use mq_test_support::{CaseSampling, eventually};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::*;
use crate::access::PASSWORD;
use crate::harness::SendBuilder;
use crate::node_certificates::NodeCertificates;
use crate::users::{create_user, delete_user};

/// `PROOF_SHARE=all` plays these seeds. `GROUP_SEEDS=FIRST..END` plays any others.
const ALL_SEEDS: u64 = 300;
/// Otherwise the test plays so many of them, which `TEST_SEED` chooses.
const SEEDS_PER_SHARE: u64 = 6;
/// With `PROOF_SHARE=all` a seed plays its faults again and again for this long. Otherwise it plays each one once.
const FULL_LENGTH: Duration = Duration::from_secs(60);
/// A seed waits for timeouts most of its time. Only `make proof` has an optimised build.
const PARALLEL_SEEDS: usize = if cfg!(debug_assertions) { 2 } else { 24 };
/// The user of the senders in a secured seed.
const SENDER: &str = "sender";

/// Alternates between consecutive seeds, and between those of one share.
fn is_secured(seed: u64) -> bool {
    (seed + seed / (ALL_SEEDS / SEEDS_PER_SHARE)) % 2 == 1
}

#[derive(Clone, Copy, Debug)]
enum FaultKind {
    PowerCut,
    PowerCutOfSeveral,
    LostDisk,
    FullDisk,
    ClockJump,
    Cut(CutDirection),
    Delay,
    Loss,
    Repeats,
    LeaderOfControllerStops,
}

/// Each seed plays all of them, in its own order.
const FAULT_KINDS: [FaultKind; 12] = [
    FaultKind::PowerCut,
    FaultKind::PowerCutOfSeveral,
    FaultKind::LostDisk,
    FaultKind::FullDisk,
    FaultKind::ClockJump,
    FaultKind::Cut(CutDirection::Both),
    FaultKind::Cut(CutDirection::From),
    FaultKind::Cut(CutDirection::To),
    FaultKind::Delay,
    FaultKind::Loss,
    FaultKind::Repeats,
    FaultKind::LeaderOfControllerStops,
];

/// The bodies of acknowledged messages, by their queue offsets.
type AcknowledgedBodies = Arc<Mutex<BTreeMap<u64, String>>>;

/// Says for each user whose last change was acknowledged whether it exists.
type AcknowledgedUsers = Arc<Mutex<BTreeMap<String, bool>>>;

/// Creates users through one replica, and deletes every other one again, until it is aborted.
async fn change_users(address: SocketAddr, node: Connector, acknowledged: AcknowledgedUsers) {
    for number in 0u64.. {
        let name = format!("user-{}-{number}", address.port());
        let mut client = Client::connect_with(&node, address).await;
        let exists = number.is_multiple_of(2);
        if succeeds(&mut client, create_user(&name)).await
            && (exists || succeeds(&mut client, delete_user(&name)).await)
        {
            acknowledged.lock().insert(name, exists);
        }
        sleep(Duration::from_millis(700)).await;
    }
}

async fn succeeds(client: &mut Client, request: Command) -> bool {
    let (_, frame) = client.frame(request);
    client.try_write(&frame).await.is_ok() && client.read().await.is_some_and(|reply| reply.code == response::SUCCESS)
}

/// Sends through one replica until it is aborted.
async fn send(address: SocketAddr, connector: Connector, user: Option<Credentials>, acknowledged: AcknowledgedBodies) {
    let mut client = Client::connect_with(&connector, address).await;
    for number in 0u64.. {
        let bodies = [0, 1, 2].map(|part| format!("{address} {number} {part}"));
        if exchange(&mut client, user.as_ref(), bodies, &acknowledged).await.is_none() {
            client = Client::connect_with(&connector, address).await;
        }
        sleep(Duration::from_millis(50)).await;
    }
}

/// Sends messages and asks for the end of their queue, all at once. Each response has to count everything that was acknowledged
/// before. `None`: the connection has ended.
async fn exchange(
    client: &mut Client,
    user: Option<&Credentials>,
    bodies: [String; 3],
    acknowledged: &AcknowledgedBodies,
) -> Option<()> {
    let end_before = acknowledged.lock().last_key_value().map_or(0, |(last, _)| last + 1);
    let header = GetMaxOffset { topic: "T".into(), queue_id: QueueId(0), committed: None, bname: None };
    let sends = bodies.map(|body| (SendBuilder::to("T").body(body.clone()).command(), Some(body)));
    let mut open = BTreeMap::new();
    for (mut request, body) in
        [(Command::request_with(request::GET_MAX_OFFSET, &header), None)].into_iter().chain(sends)
    {
        if let Some(user) = user {
            user.sign(&mut request);
        }
        let (opaque, frame) = client.frame(request);
        client.try_write(&frame).await.ok()?;
        open.insert(opaque, body);
    }
    while !open.is_empty() {
        let response = client.read().await?;
        match open.remove(&response.opaque).expect("a request gets one response") {
            _ if response.code != response::SUCCESS => {}
            None => {
                let end = response.header::<OffsetResponse>().unwrap().offset.0;
                assert!(end >= end_before, "the queue ends at {end}, although {end_before} were acknowledged");
            }
            Some(body) => {
                let offset = response.header::<SendMessageResponse>().unwrap().queue_offset.0;
                assert!(offset >= end_before, "offset {offset} is given after {end_before} were acknowledged");
                assert_eq!(acknowledged.lock().insert(offset, body), None, "offset {offset} is acknowledged twice");
            }
        }
    }
    Some(())
}

struct FaultInjectionRun {
    group: Group,
    rng: fastrand::Rng,
    acknowledged: AcknowledgedBodies,
    users: AcknowledgedUsers,
    senders: JoinSet<()>,
}

impl FaultInjectionRun {
    async fn start(seed: u64, certificates: Option<&NodeCertificates>) -> Self {
        let mut group = Group::prepare(3, "").await;
        group.machines.iter_mut().for_each(|machine| machine.clock = machine.env.clock.clone());
        if let Some(certificates) = certificates {
            group.secure(&certificates.security(AuthenticationMode::Enforcing, TlsMode::Enforcing)).await;
            edit_user_table(group.machines[0].env.directory.path(), |users| {
                users.add_user(SENDER, PASSWORD, UserType::Normal)?;
                users.allow(SENDER, "Topic:T", &[Action::Pub, Action::Sub])
            })
            .unwrap();
        }
        group.bootstrap().await;
        let acknowledged = AcknowledgedBodies::default();
        let users = AcknowledgedUsers::default();
        let mut senders = JoinSet::new();
        for machine in 0..3 {
            let address = group.address(machine);
            if let Some(certificates) = certificates {
                let [_, tls, _] = certificates.non_nodes();
                senders.spawn(send(address, tls, Some(Credentials::new(SENDER, PASSWORD)), acknowledged.clone()));
                senders.spawn(change_users(
                    address,
                    group.machines[machine].config.security.connector(),
                    users.clone(),
                ));
            } else {
                senders.spawn(send(address, Connector::default(), None, acknowledged.clone()));
            }
        }
        Self { group, rng: fastrand::Rng::with_seed(seed), acknowledged, users, senders }
    }

    /// Waits until more messages are acknowledged than were on their way.
    async fn progress(&mut self) {
        let before = self.acknowledged.lock().len();
        eventually("more sends are acknowledged", async || self.acknowledged.lock().len() > before + 12).await;
        assert!(self.senders.try_join_next().is_none(), "a sender has failed");
    }

    /// Waits until all replicas are in sync, and returns the master.
    async fn in_sync(&mut self) -> usize {
        eventually("all replicas are in sync", async || {
            for machine in 0..3 {
                self.restart_if_ended(machine).await;
            }
            self.group.are_in_sync(3).await
        })
        .await;
        self.group.master_where(|_| true).await
    }

    /// Plays the service manager. A master that steps down ends if its disk has no room to close the store.
    async fn restart_if_ended(&mut self, machine: usize) {
        if self.group.machines[machine].process.as_ref().is_some_and(|process| !process.ended.is_empty()) {
            let error = self.group.ended(machine).await.unwrap_err().to_string();
            assert!(error.contains("the disk is full"), "machine {machine} has ended by itself: {error}");
            let disk = &mut self.group.machines[machine].disk;
            *disk = disk.crash(CrashMode::Keep, 0);
            self.group.power_on(machine);
        }
    }

    async fn cut_power(&mut self, machines: &[usize]) {
        let mode = *self.rng.choice(&CrashMode::ALL).unwrap();
        self.group.cut_power(machines, mode, self.rng.u64(..)).await;
    }

    /// Causes a fault, waits until the group works in spite of it if it can, and ends the fault.
    async fn inject(&mut self, kind: FaultKind) {
        let master = self.in_sync().await;
        let one = [master, master, others(master)[0], others(master)[1]][self.rng.usize(..4)];
        match kind {
            FaultKind::PowerCut => self.without(one).await,
            FaultKind::PowerCutOfSeveral => {
                let some = &[master, others(master)[0], others(master)[1]][..self.rng.usize(2..=3)];
                self.cut_power(some).await;
                some.iter().for_each(|machine| self.group.power_on(*machine));
            }
            FaultKind::LostDisk => {
                self.group.kill(one).await;
                self.group.wipe(one);
                self.group.power_on(one);
            }
            FaultKind::FullDisk => self.fill_disk(one).await,
            FaultKind::ClockJump => {
                let clock = &self.group.machines[one].clock;
                clock.set(UnixMillis(clock.now().0 + self.rng.i64(-3_600_000..3_600_000)));
                self.group.transfer(if one == master { others(master)[0] } else { one }).await;
            }
            FaultKind::Cut(direction) => {
                self.group.cut_off(one, direction);
                self.group.master_where(|master| master != one).await;
                self.progress().await;
                self.group.network.heal();
            }
            FaultKind::Delay => {
                let max_delay = Duration::from_millis(self.rng.u64(20..400));
                self.restart_during(NetworkFault::Delay(max_delay), one).await;
            }
            FaultKind::Loss => {
                let one_in = self.rng.u32(5..50);
                self.restart_during(NetworkFault::Loss(one_in), one).await;
            }
            FaultKind::Repeats => self.group.network.repeat(&mut self.rng).await,
            FaultKind::LeaderOfControllerStops => {
                let leader = self.group.leading_name_server().await;
                self.group.name_servers.stop(leader).await;
                self.without(one).await;
                self.group.name_servers.power_on(leader);
            }
        }
        self.progress().await;
    }

    /// Keeps a machine without power until the others have gone on.
    async fn without(&mut self, machine: usize) {
        self.cut_power(&[machine]).await;
        self.progress().await;
        self.group.power_on(machine);
    }

    /// Leaves a disk no room, and sends more than its prepared files take. Half of the disks then reject writes into these files
    /// too, as a copy-on-write file system does.
    async fn fill_disk(&mut self, machine: usize) {
        let disk = self.group.machines[machine].disk.clone();
        disk.set_capacity(if self.rng.bool() { disk.usage().unwrap().used_bytes } else { 0 });
        let mut client = self.group.connect_as_node(others(machine)[0]).await;
        for _ in 0..10 {
            call_ok(&mut client, SendBuilder::to("T").body("x".repeat(60 << 10)).command()).await;
        }
        disk.set_capacity(u64::MAX);
    }

    /// Has a machine restart on a bad network, so that registrations, elections and handshakes suffer from it. The group need not
    /// make progress meanwhile.
    async fn restart_during(&mut self, fault: NetworkFault, machine: usize) {
        self.group.network.begin(fault);
        sleep(Duration::from_millis(self.rng.u64(..500))).await;
        self.cut_power(&[machine]).await;
        self.group.power_on(machine);
        sleep(Duration::from_millis(self.rng.u64(500..2_000))).await;
        self.group.network.heal();
    }

    /// Waits until the file of every replica has all acknowledged changes of users. Returns their number.
    async fn check_users(&self) -> usize {
        let expected = self.users.lock().clone();
        for machine in &self.group.machines {
            eventually("no acknowledged change of a user is lost", async || {
                let table = read_user_table(machine.env.directory.path()).unwrap();
                let lost = expected.iter().find(|(name, exists)| table.get(name).is_some() != **exists);
                matching(lost.map(|(name, _)| name.clone()), Option::is_none)
            })
            .await;
        }
        expected.len()
    }

    /// Returns the number of acknowledged messages.
    async fn check(&mut self) -> usize {
        self.in_sync().await;
        self.senders.shutdown().await;
        self.group.assert_equal_logs().await;
        let stored = bodies(&mut self.group.connect_as_node(0).await, "T").await;
        let acknowledged = self.acknowledged.lock();
        for (offset, body) in acknowledged.iter() {
            let found = stored.get(*offset as usize).map_or("nothing", String::as_str);
            assert!(found == body, "offset {offset} has {found:.40}, and {body} was acknowledged");
        }
        acknowledged.len()
    }
}

/// What some seeds have played.
#[derive(Debug, Default)]
struct FaultRunTotals {
    seeds: usize,
    faults: usize,
    masters: u64,
    acknowledged: usize,
    changed_users: usize,
    failed_seeds: Vec<u64>,
}

/// Name servers, proxies and producers share several threads. On a crowded machine one thread would respond to openraft too late.
#[expect(clippy::print_stdout, reason = "a failing test shows the faults that it has played")]
#[tokio::main(worker_threads = 4)]
async fn play(seed: u64, length: Duration, totals: &Mutex<FaultRunTotals>) {
    let began = Instant::now();
    let certificates = is_secured(seed).then(NodeCertificates::generate);
    let mut run = Box::pin(FaultInjectionRun::start(seed, certificates.as_ref())).await;
    let (mut kinds, mut played) = (FAULT_KINDS, 0);
    while played < FAULT_KINDS.len() || began.elapsed() < length {
        if played % FAULT_KINDS.len() == 0 {
            run.rng.shuffle(&mut kinds);
        }
        let kind = kinds[played % FAULT_KINDS.len()];
        println!("seed {seed} at {:.1?}: {kind:?}", began.elapsed());
        run.inject(kind).await;
        played += 1;
    }
    let masters = run.group.state().await.epoch;
    let acknowledged = run.check().await;
    let changed_users = run.check_users().await;
    assert_eq!(changed_users > 0, is_secured(seed), "a secured seed changes users");
    println!("seed {seed} at {:.1?}: {masters} masters, {acknowledged} acknowledged, none lost", began.elapsed());
    let mut totals = totals.lock();
    totals.seeds += 1;
    totals.faults += played;
    totals.masters += masters.0;
    totals.acknowledged += acknowledged;
    totals.changed_users += changed_users;
}

fn seeds() -> Vec<u64> {
    let Ok(seeds) = std::env::var("GROUP_SEEDS") else {
        return CaseSampling::from_env().one_in((ALL_SEEDS / SEEDS_PER_SHARE) as usize, 0..ALL_SEEDS).collect();
    };
    let (first, end) = seeds.split_once("..").expect("GROUP_SEEDS is a range");
    (first.parse().unwrap()..end.parse().unwrap()).collect()
}

#[test]
#[ignore = "slow"]
fn no_fault_of_disks_clocks_or_the_network_loses_or_moves_an_acknowledged_message() {
    let (share, length) = match CaseSampling::from_env() {
        CaseSampling::Full => ("PROOF_SHARE=all ", FULL_LENGTH),
        CaseSampling::Sample(_) => ("", Duration::ZERO),
    };
    let (waiting, totals) = (Mutex::new(seeds().into_iter()), Arc::new(Mutex::new(FaultRunTotals::default())));
    let play_waiting = || {
        for seed in std::iter::from_fn(|| waiting.lock().next()) {
            // A panic prints the name of its thread, which says how to play that seed again.
            let named = thread::Builder::new().name(format!("{share}GROUP_SEEDS={seed}..{}", seed + 1));
            let shared = totals.clone();
            if named.spawn(move || play(seed, length, &shared)).unwrap().join().is_err() {
                totals.lock().failed_seeds.push(seed);
            }
        }
    };
    thread::scope(|scope| (0..PARALLEL_SEEDS).for_each(|_| _ = scope.spawn(play_waiting)));
    let totals = totals.lock();
    println!("{totals:?}");
    assert!(totals.failed_seeds.is_empty(), "{totals:?}");
}
