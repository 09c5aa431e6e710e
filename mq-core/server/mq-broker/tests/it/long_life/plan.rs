//! Turns a seed into the steps of one life.

use std::time::Duration;

use fastrand::Rng;

pub(super) const ORDERS: &str = "Orders";
pub(super) const PARCELS: &str = "Parcels";
/// It has no retention of its own, also while the tier is on.
pub(super) const INVOICES: &str = "Invoices";
pub(super) const TOPICS: [&str; 3] = [ORDERS, PARCELS, INVOICES];
pub(super) const LITE_TOPICS: [&str; 2] = ["a", "b"];
pub(super) const MAX_QUEUES: u32 = 3;
pub(super) const HOUR: Duration = Duration::from_hours(1);
/// The delays of the levels, from level 1.
pub(super) const LEVELS: [Duration; 4] =
    [Duration::from_secs(10), Duration::from_mins(30), Duration::from_hours(2), Duration::from_hours(15 * 24)];
/// No clock is ever further from the true time.
pub(super) const MAX_SKEW: Duration = HOUR;
/// The longest step of time, which is longer than the retention.
pub(super) const MAX_TIME_STEP: Duration = Duration::from_hours(4 * 24);
const RANDOM_STEPS: usize = 60;
/// A fault of the tier plays several steps itself, so a seed with the tier has fewer others.
const RANDOM_STEPS_WITH_TIER: usize = 40;
/// Consecutive seeds of a topology take this many faults each from [`TierFault::ALL`] in turn, and a random one.
const FAULTS_IN_TURN: usize = 4;
/// A lite message is received within about so many steps, so that most have not expired by then.
const MAX_LITE_DISTANCE: usize = 8;
/// Every plan begins with these steps, because random ones rarely restart the master while a lite topic is acknowledged
/// out of order.
const FIRST_STEPS: [PlanStep; 5] = [
    PlanStep::SendLite(LITE_TOPICS[0]),
    PlanStep::ReceiveLite(LiteAction::Abandon),
    PlanStep::Restart { machine: 0, kills: false },
    PlanStep::SendLite(LITE_TOPICS[0]),
    PlanStep::ReceiveLite(LiteAction::Ack),
];

pub(super) fn has_tier(seed: u64) -> bool {
    seed % 2 == 1
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Topology {
    Single,
    Pair,
    Group,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Commit,
    Rollback,
}

/// A topic, and a number that selects one of the queues that it has at that time.
#[derive(Clone, Copy, Debug)]
pub(super) struct QueueSelector {
    pub(super) topic: &'static str,
    pub(super) queue: u32,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum MessageKind {
    Plain,
    Batch,
    /// An index of [`LEVELS`].
    Level(usize),
    Timer(Duration),
    /// A transaction that ends at once.
    Transaction(Verdict),
    /// A transaction that stays open until [`PlanStep::EndTransaction`] or a checkback.
    OpenTransaction(Verdict),
    /// Two transactions in a row with one id and one body, as Java's client sends them for one `Message` object.
    SameObjectTwice(Verdict, Verdict),
}

/// What the pull consumer does after it has read a queue to its end.
#[derive(Clone, Copy, Debug)]
pub(super) enum PostPullAction {
    Commit,
    /// Commits, seeks back by one message, and commits that.
    SeekBack,
    /// Sends the last message back with this index of [`LEVELS`], and commits.
    Retry(usize),
    DeadLetter,
}

/// What the consumer of the lite topics does with the first message that it receives. It acknowledges the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LiteAction {
    Ack,
    /// Extends its invisible time, and acknowledges it with the new handle.
    Extend,
    DeadLetter,
    /// Drops the whole response, and receives again.
    Cancel,
    /// Leaves it in flight, and stops after this batch.
    Abandon,
}

impl LiteAction {
    pub(super) const ALL: [Self; 5] = [Self::Ack, Self::Extend, Self::DeadLetter, Self::Cancel, Self::Abandon];
}

/// A request that changes the bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum WritePoint {
    PartPut,
    TailPut,
    MarkerPut,
    /// The last request of the fork that follows a restore.
    ManifestPut,
    TailDeletion,
    PartDeletion,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ObjectDamage {
    Missing,
    Truncated,
    Altered,
}

/// What happens to a shard with the tier. Each fault ends with a healthy bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum TierFault {
    KillBefore(WritePoint),
    /// The request takes effect, and the master never gets its response.
    KillAfter(WritePoint),
    /// The request reaches the bucket after a successor has uploaded more.
    PausedMaster(WritePoint),
    PutStoredButFailed,
    BucketDown,
    BucketSlow,
    BucketFull,
    WrongCredentials,
    Damage(ObjectDamage),
    SecondBroker,
    RecreatedTopic,
    /// A topic's `reserve.time` passes.
    ExpiredTopic,
    NewGroup,
    MonthBehind,
    EmptyReplica,
    AllDisksLost,
}

impl TierFault {
    /// The faults that let weeks pass are spread over the list, so that few seeds have two of them.
    pub(super) const ALL: [Self; 29] = [
        Self::AllDisksLost,
        Self::KillBefore(WritePoint::MarkerPut),
        Self::Damage(ObjectDamage::Missing),
        Self::KillAfter(WritePoint::PartPut),
        Self::SecondBroker,
        Self::BucketSlow,
        Self::KillAfter(WritePoint::MarkerPut),
        Self::KillBefore(WritePoint::TailPut),
        Self::WrongCredentials,
        Self::EmptyReplica,
        Self::BucketDown,
        Self::MonthBehind,
        Self::KillBefore(WritePoint::ManifestPut),
        Self::PutStoredButFailed,
        Self::Damage(ObjectDamage::Truncated),
        Self::KillBefore(WritePoint::PartDeletion),
        Self::KillAfter(WritePoint::TailPut),
        Self::NewGroup,
        Self::PausedMaster(WritePoint::PartPut),
        Self::RecreatedTopic,
        Self::KillAfter(WritePoint::ManifestPut),
        Self::Damage(ObjectDamage::Altered),
        Self::KillAfter(WritePoint::PartDeletion),
        Self::KillBefore(WritePoint::TailDeletion),
        Self::BucketFull,
        Self::KillBefore(WritePoint::PartPut),
        Self::PausedMaster(WritePoint::TailPut),
        Self::ExpiredTopic,
        Self::KillAfter(WritePoint::TailDeletion),
    ];

    fn can_happen_in(self, topology: Topology) -> bool {
        match self {
            // Only a group replaces a master that still runs.
            Self::PausedMaster(_) => topology == Topology::Group,
            Self::EmptyReplica => topology != Topology::Single,
            _ => true,
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) enum PlanStep {
    /// With `reuses_id`, the message has the id that all such messages have.
    Send {
        to: QueueSelector,
        kind: MessageKind,
        reuses_id: bool,
    },
    EndTransaction,
    Pull {
        from: QueueSelector,
        then: PostPullAction,
    },
    /// Pops all messages of a topic. The first one stays unacknowledged for `abandons`, if that is set.
    Pop {
        topic: &'static str,
        abandons: Option<Duration>,
    },
    SendLite(&'static str),
    ReceiveLite(LiteAction),
    Wait(Duration),
    /// Fills log files, lets the retention pass, and waits until every machine has deleted them.
    Expire,
    /// Sets a machine's clock to the true time plus this many seconds.
    SetClock {
        machine: usize,
        skew_seconds: i64,
    },
    Restart {
        machine: usize,
        kills: bool,
    },
    /// Makes another machine the master. A single broker restarts.
    Failover {
        kills: bool,
    },
    /// Gives a follower an empty disk, and makes it the master if `leads`.
    ReplaceDisk {
        leads: bool,
    },
    Resize {
        topic: &'static str,
        queues: u32,
    },
    Recreate {
        topic: &'static str,
    },
    /// Makes the broker read-only, and expects that to hold after a failover.
    Restrict,
    /// Leaves a single broker's disk nearly full until it rejects sends.
    FillDisk,
    /// Both groups stay away for six weeks, while files and parts expire and machines fail.
    StopGroups,
    /// Adds the second shard, which is a single broker without the tier.
    AddBroker,
    Tier(TierFault),
}

pub(super) struct TestPlan {
    pub(super) topology: Topology,
    /// Each step has the number of its shard.
    pub(super) steps: Vec<(usize, PlanStep)>,
}

impl TestPlan {
    pub(super) fn from_seed(seed: u64) -> Self {
        let rng = &mut Rng::with_seed(seed);
        let topology = [Topology::Single, Topology::Pair, Topology::Group][(seed % 3) as usize];
        let random_steps = if has_tier(seed) { RANDOM_STEPS_WITH_TIER } else { RANDOM_STEPS };
        let second_shard_at = rng.usize(..2 * random_steps);
        let mut steps = Vec::new();
        for number in 0..random_steps {
            let shard = usize::from(number > second_shard_at && rng.u32(..4) == 0);
            steps.push((shard, if number == second_shard_at { PlanStep::AddBroker } else { step(rng) }));
        }
        if has_tier(seed) {
            for fault in tier_faults(rng, seed, topology) {
                steps.insert(rng.usize(..=steps.len()), (0, PlanStep::Tier(fault)));
            }
        }
        steps.insert(rng.usize(..=steps.len()), (0, PlanStep::StopGroups));
        for action in LiteAction::ALL {
            let sent_at = rng.usize(..=steps.len());
            steps.insert(sent_at, (0, PlanStep::SendLite(one_of(rng, &LITE_TOPICS))));
            let received_at = steps.len().min(sent_at + rng.usize(1..=MAX_LITE_DISTANCE));
            steps.insert(received_at, (0, PlanStep::ReceiveLite(action)));
        }
        steps.splice(..0, FIRST_STEPS.map(|step| (0, step)));
        steps.push((0, PlanStep::ReceiveLite(LiteAction::Ack)));
        // Everything that still waits becomes due, and both groups read it.
        for _ in 0..5 {
            steps.push((0, PlanStep::Wait(MAX_TIME_STEP)));
        }
        for shard in 0..=usize::from(second_shard_at < random_steps) {
            for topic in TOPICS {
                let pull =
                    |queue| PlanStep::Pull { from: QueueSelector { topic, queue }, then: PostPullAction::Commit };
                let reads = (0..MAX_QUEUES).map(pull).chain([PlanStep::Pop { topic, abandons: None }]);
                steps.extend(reads.map(|step| (shard, step)));
            }
        }
        Self { topology, steps }
    }
}

fn one_of<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.usize(..choices.len())]
}

fn tier_faults(rng: &mut Rng, seed: u64, topology: Topology) -> Vec<TierFault> {
    let possible: Vec<_> = TierFault::ALL.into_iter().filter(|fault| fault.can_happen_in(topology)).collect();
    // One of six seeds has this topology and the tier. Each topology begins at another third of the list.
    let first = (seed / 6) as usize * FAULTS_IN_TURN + topology as usize * (possible.len() / 3);
    let in_turn = (first..first + FAULTS_IN_TURN).map(|position| possible[position % possible.len()]);
    in_turn.chain([one_of(rng, &possible)]).collect()
}

fn step(rng: &mut Rng) -> PlanStep {
    let topic = one_of(rng, &TOPICS);
    let target = QueueSelector { topic, queue: rng.u32(..6) };
    let machine = rng.usize(..6);
    let level = rng.usize(..LEVELS.len());
    let span = one_of(rng, &[5, 70, 1_900, 9_000, 100_000, 250_000].map(Duration::from_secs));
    match rng.u32(..100) {
        0..36 => PlanStep::Send { to: target, kind: message_kind(rng, level, span), reuses_id: rng.u32(..3) == 0 },
        36..38 => PlanStep::EndTransaction,
        38..50 => {
            let choices = [
                PostPullAction::Commit,
                PostPullAction::SeekBack,
                PostPullAction::Retry(level),
                PostPullAction::DeadLetter,
            ];
            PlanStep::Pull { from: target, then: one_of(rng, &choices) }
        }
        50..56 => PlanStep::Pop { topic, abandons: rng.bool().then_some(span.min(2 * HOUR)) },
        56..66 => PlanStep::Wait(span),
        66..71 => PlanStep::Expire,
        71..77 => PlanStep::SetClock { machine, skew_seconds: one_of(rng, &[0, 0, -10, 10, -3_600, 3_600]) },
        77..80 => PlanStep::Restart { machine, kills: rng.bool() },
        80..85 => PlanStep::Failover { kills: rng.bool() },
        85..90 => PlanStep::ReplaceDisk { leads: rng.bool() },
        90..95 => PlanStep::Resize { topic, queues: rng.u32(1..=MAX_QUEUES) },
        95..98 => PlanStep::Recreate { topic },
        98 => PlanStep::Restrict,
        _ => PlanStep::FillDisk,
    }
}

fn message_kind(rng: &mut Rng, level: usize, span: Duration) -> MessageKind {
    let [first, second] = [(); 2].map(|()| one_of(rng, &[Verdict::Commit, Verdict::Rollback]));
    let kinds = [
        MessageKind::Plain,
        MessageKind::Batch,
        MessageKind::Level(level),
        MessageKind::Level(level),
        MessageKind::Timer(span),
        MessageKind::Transaction(first),
        MessageKind::OpenTransaction(first),
        MessageKind::SameObjectTwice(first, second),
    ];
    one_of(rng, &kinds)
}
