use std::collections::VecDeque;
use std::time::Duration;

use mq_protocol::ids::QueueId;
use mq_protocol::pop::PopTopicKind;
use mq_test_support::case_seed;

use super::*;

const INVISIBLE: Duration = Duration::from_secs(30);
const RETRY: Duration = Duration::from_secs(10);
const MAX_RETRIES: u32 = 2;
const TOPIC: Source = Source { kind: PopTopicKind::Normal, queue: QueueId(0) };
const RETRIES: Source = Source { kind: PopTopicKind::RetryV2, queue: QueueId(0) };

/// A scheduler with its journal, and the messages of its queues by their names.
#[derive(Default)]
struct Group {
    scheduler: Scheduler,
    journal: Vec<Change>,
    queues: BTreeMap<Source, Vec<String>>,
    now: UnixMillis,
    member_limit: Option<u32>,
    output: Vec<String>,
}

impl Group {
    fn write(&mut self, changes: Vec<Change>) {
        self.journal.extend(changes.iter().cloned());
        changes.into_iter().for_each(|change| self.scheduler.apply(change));
    }

    fn name(&self, id: EntryId) -> &str {
        let Place { source, offset } = self.scheduler.get(id).unwrap().place;
        self.queues[&source][offset.0 as usize].split('/').next().unwrap()
    }

    fn id(&self, name: &str) -> EntryId {
        self.scheduler.entries(None).map(|(id, _)| id).find(|id| self.name(*id) == name).unwrap()
    }

    fn arrive(&mut self, source: Source, message: &str) {
        self.queues.entry(source).or_default().push(message.to_owned());
        self.read(source);
    }

    fn read(&mut self, source: Source) {
        let from = self.scheduler.position(source).unwrap_or_default();
        let unread = self.queues[&source][from.0 as usize..].to_vec();
        let arrival = |(index, message): (u64, &String)| Arrival {
            place: Place { source, offset: from.plus(index) },
            copied_from: None,
            key: (!message.starts_with('x')).then(|| KeyHash::of(&message[..1])),
            tags_code: message.split_once('/').map_or(0, |(_, tag)| tag.parse().unwrap()),
            bytes: 100,
            failed_attempts: 0,
            origin: (source == RETRIES).then(|| OriginHash::of(message)),
        };
        let arrivals: Vec<_> = (0..).zip(&unread).map(arrival).collect();
        let end = |queue| QueueOffset(self.queues.get(&Source::overflow(queue)).map_or(0, Vec::len) as u64);
        let Admission { mut changes, copies, taken } = self.scheduler.admit(&arrivals, true, end);
        for (index, queue) in copies {
            self.queues.entry(Source::overflow(queue)).or_default().push(unread[index].clone());
        }
        changes.push(Change::Position(source, from.plus(taken as u64)));
        self.write(changes);
    }

    fn receive(&mut self, wanted: Wanted<'_>) -> Vec<EntryId> {
        for source in Vec::from_iter(self.queues.keys().copied().filter(|source| source.is_overflow())) {
            self.read(source);
        }
        let ids = self.scheduler.choose(wanted);
        let delivered =
            |id| Entry { max_retries: self.member_limit, ..self.scheduler.deliver(id, self.now, INVISIBLE) };
        self.write(ids.iter().map(|id| Change::Put(*id, delivered(*id))).collect());
        ids
    }

    fn report(&mut self, id: EntryId, outcome: Outcome) {
        self.write(self.scheduler.report(id, outcome, None, self.now, MAX_RETRIES));
    }

    fn tick(&mut self, seconds: i64) {
        self.now.0 += seconds * 1000;
        let changes = self.scheduler.advance(self.now, MAX_RETRIES);
        self.write(changes);
    }

    fn bury_exhausted(&mut self) {
        for id in Vec::from_iter(self.scheduler.exhausted().map(|(id, _)| id)) {
            self.output.push(format!("dead:{}", self.name(id)));
            self.write(vec![self.scheduler.bury(id, QueueOffset(0), OriginHash::of(self.name(id)))]);
        }
    }

    fn step(&mut self, step: &str) {
        match step.split_once(':') {
            Some(("tick", seconds)) => self.tick(seconds.parse().unwrap()),
            Some(("limit", retries)) => self.member_limit = Some(retries.parse().unwrap()),
            Some(("resend", name)) => self.arrive(RETRIES, name),
            Some(("ok" | "dismiss", name)) => self.write(vec![Change::Remove(self.id(name))]),
            Some(("skip", name)) => self.write(self.scheduler.skip(self.id(name))),
            Some((verb, name)) => self.report(self.id(name), outcome(verb)),
            None if step.starts_with('+') => self.arrive(TOPIC, &step[1..]),
            None => {
                let tag: Option<i64> = step.strip_prefix('t').map(|tag| tag.parse().unwrap());
                let takes_tag = &|code| tag.is_none_or(|tag| tag == code);
                let ids = self.receive(Wanted {
                    messages: 32,
                    takes_runs: step != "one",
                    takes_keys: step != "nokeys",
                    takes_tag,
                });
                let show = |id: &EntryId| match self.scheduler.get(*id).unwrap().failed_attempts {
                    0 => self.name(*id).to_owned(),
                    failed => format!("{}#{}", self.name(*id), failed + 1),
                };
                let shown =
                    if ids.is_empty() { "-".to_owned() } else { Vec::from_iter(ids.iter().map(show)).join(" ") };
                self.output.push(shown);
            }
        }
        self.bury_exhausted();
    }
}

fn outcome(verb: &str) -> Outcome {
    match verb {
        "fail" => Outcome::Failed { retry_after: RETRY },
        "later" => Outcome::Postponed { retry_after: RETRY },
        "never" => Outcome::Permanent,
        "back" => Outcome::Hidden { time: Duration::ZERO, is_suspended: true },
        "hide" => Outcome::Hidden { time: Duration::from_secs(100), is_suspended: true },
        other => panic!("unknown step {other}"),
    }
}

fn any(messages: usize) -> Wanted<'static> {
    Wanted { messages, takes_runs: true, takes_keys: true, takes_tag: &|_| true }
}

#[test]
fn messages_are_delivered_as_the_table_says() {
    mq_test_support::assert_cases(include_str!("cases.txt"), |case| {
        let mut group = Group { now: UnixMillis(10_000_000), ..Group::default() };
        case.list::<String>("steps").iter().for_each(|step| group.step(step));
        group.output.join(" | ")
    });
}

#[test]
fn backlog_of_a_held_key_takes_no_entries() {
    let mut group = Group::default();
    (0..10_000).for_each(|number| group.arrive(TOPIC, &format!("a{number}")));
    assert_eq!(group.scheduler.len(), 64);
}

/// Members fail, stall and acknowledge at random. The scheduler often restarts from its journal, or from a snapshot that
/// was written while the changes went on.
#[test]
fn each_key_is_finished_in_order_by_one_member_at_a_time() {
    for seed in (0..100).map(case_seed) {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut group = Group::default();
        let mut unfinished: BTreeMap<char, VecDeque<String>> = BTreeMap::new();
        let mut runs: Vec<Vec<(EntryId, Option<UnixMillis>)>> = Vec::new();
        let holds = |group: &Group, (id, at): (EntryId, Option<UnixMillis>)| {
            group.scheduler.get(id).is_some_and(|entry| entry.state.is_in_flight() && entry.delivered_at == at)
        };
        for step in 0.. {
            assert!(step < 20_000, "seed {seed}: {unfinished:?} are never delivered");
            let is_calm = step > 600;
            if is_calm && unfinished.values().all(VecDeque::is_empty) {
                break;
            }
            group.now.0 += 1;
            match random.u8(0..12) {
                0..3 if !is_calm => {
                    let key = random.char('a'..='c');
                    for number in 0..*random.choice(&[1, 1, 1, 2, 40]).unwrap() {
                        unfinished.entry(key).or_default().push_back(format!("{key}{step}.{number}"));
                        group.arrive(TOPIC, &format!("{key}{step}.{number}"));
                    }
                }
                3..5 => {
                    let held: Vec<_> = runs.iter().flatten().filter(|held| holds(&group, **held)).collect();
                    let busy: BTreeSet<_> = held.iter().map(|(id, _)| group.scheduler.get(*id).unwrap().key).collect();
                    let ids = group.receive(any(random.usize(1..=32)));
                    let entry = |id: &EntryId| group.scheduler.get(*id).unwrap();
                    assert!(ids.iter().all(|id| !busy.contains(&entry(id).key)), "seed {seed}: two members have a key");
                    let by_key = ids.chunk_by(|one, other| entry(one).key == entry(other).key);
                    runs.extend(by_key.map(|run| run.iter().map(|id| (*id, entry(id).delivered_at)).collect()));
                }
                5..8 if !runs.is_empty() => {
                    for held in runs.swap_remove(random.usize(0..runs.len())) {
                        if !holds(&group, held) {
                            break;
                        }
                        if !is_calm && random.u8(0..8) == 0 {
                            group.report(
                                held.0,
                                outcome(random.choice(["fail", "later", "never", "back", "hide"]).unwrap()),
                            );
                            break;
                        }
                        let name = group.name(held.0).to_owned();
                        let expected = unfinished.get_mut(&name.chars().next().unwrap()).unwrap().pop_front();
                        assert_eq!(Some(name), expected, "seed {seed}");
                        group.write(vec![Change::Remove(held.0)]);
                    }
                }
                8 => group.tick(random.i64(0..20)),
                9 => {
                    group.bury_exhausted();
                    for name in Vec::from_iter(group.scheduler.dead().map(|(id, _)| group.name(id).to_owned())) {
                        group.arrive(RETRIES, &name);
                    }
                }
                10 => {
                    // The records between the new base and the snapshot lack their history.
                    let base = random.usize(0..=group.journal.len());
                    group.journal.drain(..base);
                    group.journal.extend(group.scheduler.snapshot_without_entries());
                    group
                        .journal
                        .extend(group.scheduler.entries(None).map(|(id, entry)| Change::Put(id, entry.clone())));
                }
                11 if random.u8(0..8) == 0 => {
                    let mut restarted = Scheduler::default();
                    group.journal.iter().for_each(|change| restarted.apply(change.clone()));
                    let Scheduler { entries, positions, overflows, index, .. } = &group.scheduler;
                    assert_eq!(
                        (&restarted.entries, &restarted.positions, &restarted.overflows),
                        (entries, positions, overflows),
                        "seed {seed}"
                    );
                    assert_eq!(restarted.index.ready, index.ready, "seed {seed}");
                    group.scheduler = restarted;
                }
                _ => {}
            }
        }
        assert_eq!((group.scheduler.len(), group.scheduler.overflows.len()), (0, 0), "seed {seed}");
    }
}
