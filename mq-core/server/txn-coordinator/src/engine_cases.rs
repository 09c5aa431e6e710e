//! Runs `engine_cases.txt`: every state with every input, then stories, then all short histories.
//!
//! `BLESS=1 cargo test -p txn-coordinator cases` rewrites the file's right-hand sides; read the difference.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::time::Duration;

use mq_protocol::fingerprint::MessageContentHash;
use mq_test_support::assert_golden_text;

use super::*;
use crate::types::MessagePartNumber;

const TABLE: &str = include_str!("engine_cases.txt");

/// Rules with small numbers, so that a table can reach every limit: two checks, and three intervals without a client.
fn rules() -> CheckSettingsAndLimits {
    CheckSettingsAndLimits {
        check_max: 2,
        retention: Duration::from_secs(90),
        max_ended_keys: 2,
        ..CheckSettingsAndLimits::default()
    }
}

/// The engine, and what a driver knows: the time, and the transaction of each half message on disk.
#[derive(Clone)]
struct Harness {
    engine: TransactionStateMachine,
    now: UnixMillis,
    on_disk: BTreeMap<HalfOffset, String>,
    /// The end of the log. Every step may append a record.
    log_end: LogOffset,
}

fn key(id: &str, body: &str) -> TransactionKey {
    TransactionKey::new("g", id, "T", MessageContentHash::new([], body.as_bytes()))
}

impl Harness {
    fn new() -> Self {
        let engine = TransactionStateMachine::new(rules(), OutcomeTable::default());
        Self { engine, now: UnixMillis(1_000_000_000), on_disk: BTreeMap::new(), log_end: LogOffset::ZERO }
    }

    /// Runs a line. With a trailing `!` its actions are carried out: appended records are reported as written, and checks
    /// as delivered.
    fn run(&mut self, line: &str) -> Vec<StateMachineAction> {
        let (line, carry_out) = line.strip_suffix('!').map_or((line, false), |line| (line, true));
        let words: Vec<&str> = line.split_whitespace().collect();
        let option = |name: &str| words.iter().find_map(|word| word.strip_prefix(name)?.strip_prefix('='));
        if let Some(seconds) = words[0].strip_prefix("at") {
            self.now = UnixMillis(1_000_000_000 + seconds.trim_start_matches('=').parse::<i64>().unwrap() * 1000);
            return Vec::new();
        }
        self.log_end = self.log_end.plus(1);
        let half = || HalfOffset(words[1].parse().unwrap());
        let input = match words[0] {
            "half" => {
                let transaction = key(words[2], option("body").unwrap_or_default());
                self.on_disk.insert(half(), words[2].to_owned());
                StateMachineInput::Stored(HalfMetadata {
                    offset: half(),
                    log_offset: if words.contains(&"early") { LogOffset::ZERO } else { self.log_end },
                    transaction,
                    part: option("part")
                        .map_or(MessagePartNumber::WHOLE, |part| MessagePartNumber::parse(part).unwrap()),
                    check_max: option("max").map(|max| max.parse().unwrap()),
                    stored_at: option("stored")
                        .map_or(self.now, |at| UnixMillis(1_000_000_000 + at.parse::<i64>().unwrap() * 1000)),
                    immunity: Duration::from_secs(option("immunity").map_or(0, |s| s.parse().unwrap())),
                    checks: option("checks").map_or(0, |s| s.parse().unwrap()),
                    client: option("client").map(Into::into),
                    order_digest: None,
                })
            }
            "end" => StateMachineInput::End(EndInput {
                half: half(),
                verdict: match words[2] {
                    "commit" => Verdict::Commit,
                    "rollback" => Verdict::Rollback,
                    _ => Verdict::Unknown,
                },
                on_disk: match self.on_disk.get(&half()) {
                    _ if words.contains(&"elsewhere") => Err(VerdictRejection::WrongLogOffset),
                    None => Err(VerdictRejection::NoSuchHalf),
                    Some(_) if option("group").is_some_and(|group| group != "g") => Err(VerdictRejection::WrongGroup),
                    Some(id) if option("id").is_some_and(|requested| requested != id) => {
                        Err(VerdictRejection::WrongTransaction)
                    }
                    Some(_) => Ok(()),
                },
            }),
            "due" => StateMachineInput::Due,
            "delivered" => StateMachineInput::CheckSent(half(), CheckSendResult::Delivered),
            "held" => StateMachineInput::CheckSent(half(), CheckSendResult::Throttled),
            "nobody" => StateMachineInput::CheckSent(half(), CheckSendResult::NoProducer),
            "decided" => StateMachineInput::Decided(half(), outcome(words[2]).unwrap(), self.log_end),
            "written" => {
                let half_messages = words[1].split(',').map(|half| HalfOffset(half.parse().unwrap())).collect();
                StateMachineInput::Written(half_messages, outcome(words[2]), self.log_end)
            }
            "gone" => StateMachineInput::Gone(half()),
            "unavailable" => {
                StateMachineInput::StoreUnavailable { half: half(), age: self.now.since(UnixMillis(1_000_000_000)) }
            }
            "now" => StateMachineInput::CheckNow(half()),
            "reachable" => StateMachineInput::ProducerReachable(words[1].to_owned()),
            "counted" => StateMachineInput::Counted(
                half(),
                CheckCount {
                    checks: words[2].parse().unwrap(),
                    attempts: option("attempts").map_or(0, |n| n.parse().unwrap()),
                },
            ),
            "copy" => StateMachineInput::CopyEnded(
                QueueOffset(words[1].parse().unwrap()),
                match words[2] {
                    "resumed" => ParkedCopyOutcome::Resumed,
                    "committed" => ParkedCopyOutcome::Committed,
                    _ => ParkedCopyOutcome::RolledBack,
                },
            ),
            other => panic!("unknown word {other:?} in {line:?}"),
        };
        let actions = self.engine.step(self.now, input);
        if carry_out {
            actions.iter().for_each(|action| self.carry_out(action));
        }
        actions
    }

    fn carry_out(&mut self, action: &StateMachineAction) {
        let done = match action.clone() {
            StateMachineAction::Commit { ends, .. } => {
                StateMachineInput::Written(ends, Some(Outcome::Committed), self.log_end)
            }
            StateMachineAction::Rollback { ends } => {
                StateMachineInput::Written(ends, Some(Outcome::RolledBack), self.log_end)
            }
            StateMachineAction::Close { ends, outcome, .. } => {
                StateMachineInput::Written(ends, Some(outcome), self.log_end)
            }
            StateMachineAction::Park { ends, .. } => {
                StateMachineInput::Written(ends, Some(Outcome::Parked), self.log_end)
            }
            StateMachineAction::Check { half, .. } => StateMachineInput::CheckSent(half, CheckSendResult::Delivered),
            StateMachineAction::Acknowledge(_) | StateMachineAction::Reject(_) => return,
        };
        assert_eq!(self.engine.step(self.now, done), [], "reports lead to no further actions");
    }

    /// Says whether a copy may be resumed or resolved: `may copy 0 of a?`.
    fn query_parked_copy(&self, line: &str) -> Option<String> {
        let (copy, id) = line.strip_prefix("may copy ")?.strip_suffix('?')?.split_once(" of ")?;
        let copy = QueueOffset(copy.parse().unwrap());
        Some(match self.engine.parked_state(copy, &key(id, "")) {
            ParkedCopyState::Parked => "yes".to_owned(),
            state => format!("no: it {state}"),
        })
    }

    /// Writes the open and ended half messages, and when the engine is due next.
    fn state(&self) -> String {
        let mut text = String::new();
        for half in self.on_disk.keys() {
            let state = match (self.engine.is_open(*half), self.engine.outcome(*half)) {
                (true, None) => "open".to_owned(),
                (false, Some(outcome)) => outcome.to_string(),
                (false, None) => "unknown".to_owned(),
                (true, Some(_)) => panic!("half {half} is open and has ended"),
            };
            write!(text, "{half} {state}, ").unwrap();
        }
        match self.engine.next_due() {
            Some(due) => write!(text, "next at {}", (due.0 - 1_000_000_000) / 1000).unwrap(),
            None => text.push_str("nothing due"),
        }
        text
    }
}

fn outcome(word: &str) -> Option<Outcome> {
    match word {
        "committed" => Some(Outcome::Committed),
        "rolled-back" => Some(Outcome::RolledBack),
        "parked" => Some(Outcome::Parked),
        _ => None,
    }
}

fn print(actions: &[StateMachineAction]) -> String {
    let list = |ends: &[HalfOffset]| ends.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    let of = |copies: &[HalfOffset]| if copies.is_empty() { String::new() } else { format!(" of {}", list(copies)) };
    let one = |action: &StateMachineAction| match action {
        StateMachineAction::Commit { copies, ends } => format!("commit {}, ending {}", list(copies), list(ends)),
        StateMachineAction::Rollback { ends } => format!("roll back, ending {}", list(ends)),
        StateMachineAction::Close { copies, ends, outcome } => {
            format!("close as {outcome}{}, ending {}", of(copies), list(ends))
        }
        StateMachineAction::Park { copies, ends, reason, checks } => {
            format!("park {} after {checks} checks ({reason}), ending {}", list(copies), list(ends))
        }
        StateMachineAction::Check { half, client: None, attempt } => format!("check {half} (attempt {attempt})"),
        StateMachineAction::Check { half, client: Some(client), attempt } => {
            format!("check {half} at {client} (attempt {attempt})")
        }
        StateMachineAction::Acknowledge(outcome) => format!("acknowledge: {outcome}"),
        StateMachineAction::Reject(rejection) => format!("reject: {rejection}"),
    };
    if actions.is_empty() { "nothing".into() } else { actions.iter().map(one).collect::<Vec<_>>().join(" + ") }
}

/// Returns the table with the engine's results on the right-hand sides.
fn replay(table: &str) -> String {
    let (mut out, mut harness, mut matrix) = (String::new(), Harness::new(), false);
    for line in table.lines() {
        let left = line.split(" => ").next().unwrap().trim_end();
        match left.split_once(": ") {
            _ if left.is_empty() || left.starts_with('#') => {}
            Some((title, setup)) => {
                harness = Harness::new();
                matrix = title.starts_with("state");
                setup.split(';').for_each(|step| drop(harness.run(step.trim())));
            }
            None => {
                let mut fork = harness.clone();
                let result = fork.query_parked_copy(left).unwrap_or_else(|| {
                    print(&left.split(';').flat_map(|step| fork.run(step.trim())).collect::<Vec<_>>())
                });
                writeln!(out, "{left:<32} => {result} | {}", fork.state()).unwrap();
                if !matrix {
                    harness = fork;
                }
                continue;
            }
        }
        writeln!(out, "{}", line.trim_end()).unwrap();
    }
    out
}

#[test]
fn engine_matches_the_table_of_cases() {
    assert_golden_text("src/engine_cases.txt", &replay(TABLE));
}

#[test]
fn every_state_of_the_table_meets_every_input() {
    let mut states: Vec<(String, BTreeSet<String>)> = Vec::new();
    for line in TABLE.lines().take_while(|line| !line.starts_with("story")) {
        if line.starts_with("state") {
            states.push((line.to_owned(), BTreeSet::new()));
        } else if let (Some((left, _)), Some((_, inputs))) = (line.split_once(" => "), states.last_mut()) {
            inputs.insert(left.trim().to_owned());
        }
    }
    assert!(states.len() >= 12);
    let all: BTreeSet<_> = states.iter().flat_map(|(_, inputs)| inputs.clone()).collect();
    for (state, inputs) in states {
        assert_eq!(all.difference(&inputs).collect::<Vec<_>>(), Vec::<&String>::new(), "missing in {state:?}");
    }
}

/// Plays everything that can happen to two transactions of three half messages, in every order, five steps deep.
#[test]
fn every_short_history_keeps_the_invariants() {
    const STEPS: [&str; 13] = [
        "half 1 a",
        "half 2 a",
        "half 3 b",
        "end 1 commit!",
        "end 1 rollback",
        "end 2 rollback!",
        "end 3 commit!",
        "due!",
        "at=36;due!",
        "at=66;due",
        "nobody 1",
        "written 2 ?",
        "decided 1 committed",
    ];
    fn explore(harness: &Harness, history: &mut Vec<&'static str>, seen: &mut u64) {
        *seen += 1;
        if history.len() == 5 {
            return;
        }
        for step in STEPS {
            history.push(step);
            let mut next = harness.clone();
            for part in step.split(';') {
                let before = next.engine.clone();
                let actions = next.run(part);
                assert_invariants(&before, &next.engine, &actions, history);
            }
            explore(&next, history, seen);
            history.pop();
        }
    }
    let mut seen = 0;
    explore(&Harness::new(), &mut Vec::new(), &mut seen);
    assert_eq!(seen, (0..=5).map(|depth| 13u64.pow(depth)).sum::<u64>());
}

fn assert_invariants(
    before: &TransactionStateMachine,
    after: &TransactionStateMachine,
    actions: &[StateMachineAction],
    history: &[&str],
) {
    for half in (1..=3).map(HalfOffset) {
        let (was, is) = (before.outcome(half), after.outcome(half));
        assert!(was.is_none() || was == is, "half {half} changed its outcome: {history:?}");
        assert!(!(after.is_open(half) && is.is_some()), "half {half} is open and ended: {history:?}");
    }
    let open = after.table.audit();
    assert!(open.iter().all(|open| open.checks <= 2), "too many checks: {history:?}");
    for action in actions {
        let (StateMachineAction::Commit { ends, .. }
        | StateMachineAction::Rollback { ends }
        | StateMachineAction::Park { ends, .. }
        | StateMachineAction::Close { ends, .. }) = action
        else {
            continue;
        };
        assert!(ends.is_sorted() && ends.iter().all(|half| before.is_open(*half)), "ends what is open: {history:?}");
        let all = before.pending_of(ends[0]).unwrap().half_messages;
        match action {
            StateMachineAction::Rollback { .. } => assert_eq!(ends.len(), 1, "a rollback ends one copy: {history:?}"),
            _ => assert_eq!(all, *ends, "other outcomes end all copies: {history:?}"),
        }
    }
}
