//! Plays the cases of `state_cases.txt` and `failover_cases.txt` on the real state and the real table of heartbeats.
//!
//! A case begins with its claim. Each further line is a step, with its outcome after `=>`. A command without one has to
//! be taken.
//!
//! | step | meaning |
//! |---|---|
//! | `given N` | replicas 1 to N are in the set, and 1 is the master |
//! | `register TOKEN`, `elect ID`, `change MASTER`, `transfer ID`, `min N`, `forget ID`, `accept-loss ID` | a command |
//! | `bootstrap REPLICAS`, `delete -` | a command that creates or deletes the group |
//! | `stale`, `old=ID` | the command has the version before, or the incarnation before for that replica |
//! | `again N` | the Nth registration of the case arrives once more |
//! | `ask COMMAND` | the leader validates the command first |
//! | `wait MS 1 2! 3@7 4?` | time passes, and these send heartbeats: 2 cannot lead, 3 ends at 7, 4 has no incarnation |
//! | `close ID`, `reconnect ID` | a replica's connection ends, or it opens another one; `ID<older` uses the one before |
//! | `stall MS` | the name server does not run |

use std::collections::BTreeMap;
use std::time::Duration;

use mq_controller::liveness::{GroupLiveness, HeartbeatTable};
use mq_controller::{ConnectionId, ControllerState, failover};
use mq_protocol::group::{
    GroupCommand, GroupProposal, GroupState, ReplicaAddresses, ReplicaHeartbeat, ReplicaRegistration,
};
use mq_protocol::ids::{DirectoryToken, Epoch, GroupVersion, Incarnation, LogOffset, ReplicaId};

const GROUP: &str = "broker-a";
const STEP_MS: u64 = 10;

/// Plays every case, and panics at the first step with another outcome.
pub(crate) fn play(cases: &str) {
    for case in cases.split("\n\n").filter(|case| !case.starts_with('#')) {
        let mut lines = case.lines();
        let claim = lines.next().expect("a claim");
        let mut scenario = ControllerSimulation::default();
        for line in lines {
            let (step, expected) = line.split_once("=>").unwrap_or((line, ""));
            let outcome = scenario.step(step);
            let is_right = match expected.trim().strip_prefix("rejected: ") {
                Some(words) => outcome.starts_with("rejected") && outcome.contains(words),
                None if expected.is_empty() => !outcome.starts_with("rejected"),
                None => outcome == expected.trim(),
            };
            assert!(is_right, "{claim}\n  {line}\n  the outcome is: {outcome}");
        }
    }
}

#[derive(Default)]
struct ControllerSimulation {
    state: ControllerState,
    alive: HeartbeatTable,
    now: Duration,
    /// How many connections each replica has left behind.
    reconnects: BTreeMap<u64, u64>,
    registrations: Vec<GroupCommand>,
}

impl ControllerSimulation {
    fn step(&mut self, step: &str) -> String {
        let words: Vec<&str> = step.split_whitespace().collect();
        match words[0] {
            "given" => self.given(number(words[1])),
            "wait" => return self.wait(number(words[1]), &words[2..]),
            "stall" => self.now += Duration::from_millis(number(words[1])),
            "close" | "reconnect" => {
                if words[0] == "close" {
                    assert_eq!(self.alive.closed(self.connection(words[1]), self.now), !words[1].contains("<older"));
                }
                *self.reconnects.entry(number(words[1])).or_default() += 1;
            }
            "again" => return self.apply(self.registrations[number(words[1]) as usize - 1].clone()),
            "ask" => {
                return match failover::validate(self.command(&words[1..]), &self.group(), &self.observe()) {
                    Ok(command) => self.apply(command),
                    Err(reason) => format!("rejected: {reason}"),
                };
            }
            _ => return self.apply(self.command(&words)),
        }
        String::new()
    }

    fn given(&mut self, replicas: u64) {
        self.step("register 1 bootstrap=0");
        self.step("elect 1");
        for token in 2..=replicas {
            self.step(&format!("register {token} empty"));
        }
        self.step(&format!("change 1 set={}", list((1..=replicas).map(ReplicaId))));
    }

    fn group(&self) -> GroupState {
        self.state.group(GROUP).cloned().unwrap_or_default()
    }

    fn observe(&mut self) -> GroupLiveness {
        self.alive.observe(GROUP, &self.group(), self.now)
    }

    fn command(&self, words: &[&str]) -> GroupCommand {
        let group = self.group();
        let value = |key: &str| words.iter().find_map(|word| word.strip_prefix(key)?.strip_prefix('='));
        let version = GroupVersion(group.version.0 - u64::from(words.contains(&"stale")));
        let id = || ReplicaId(number(words[1]));
        let with_incarnation = |word| {
            let incarnation = group.replicas.get(&ReplicaId(number(word))).map_or(1, |replica| replica.incarnation.0);
            (ReplicaId(number(word)), Incarnation(incarnation - u64::from(value("old") == Some(word))))
        };
        let address = value("at").unwrap_or(words[1]);
        match words[0] {
            "register" => GroupCommand::Register(ReplicaRegistration {
                cluster: value("cluster").unwrap_or("C").into(),
                token: DirectoryToken(number(words[1])),
                addresses: ReplicaAddresses { clients: address.into(), slaves: String::new() },
                has_dynamic_address: words.contains(&"dynamic"),
                is_empty: words.contains(&"empty"),
                leaves: words.contains(&"leaves"),
                bootstrap: value("bootstrap").map(number).map(Epoch),
                replaces: group.predecessor(DirectoryToken(number(words[1])), address),
            }),
            "elect" => GroupCommand::Elect { version, to: id(), gone: value("gone").map(number).map(ReplicaId) },
            "change" => {
                let in_sync = value("set").expect("a set").split(',').map(with_incarnation).collect();
                GroupCommand::Change { version, master: id(), in_sync }
            }
            "transfer" => GroupCommand::Transfer { to: words[1].parse().ok() },
            "min" => GroupCommand::SetMin { min: words[1].parse().expect("a number") },
            "forget" => GroupCommand::Forget { id: id() },
            "accept-loss" => GroupCommand::AcceptLoss { version, to: id() },
            "bootstrap" => GroupCommand::Bootstrap { replicas: words[1].parse().expect("a number") },
            "delete" => GroupCommand::Delete { version },
            other => panic!("{other} is no step"),
        }
    }

    /// Also checks what holds for every command.
    fn apply(&mut self, command: GroupCommand) -> String {
        self.registrations.extend(matches!(command, GroupCommand::Register(_)).then(|| command.clone()));
        let before = self.state.clone();
        let version = self.group().version;
        let decision = self.state.apply(&GroupProposal { group: GROUP.into(), command });
        assert_eq!(decision.state.as_ref(), self.state.group(GROUP));
        if let Some(reason) = decision.rejection {
            assert_eq!(self.state, before, "a rejected command changes nothing");
            return format!("rejected: {reason}");
        }
        if decision.state.is_none() {
            return "deleted".into();
        }
        let GroupState { epoch, master, in_sync, min, successor, replicas, version: after, .. } = self.group();
        assert!(after.0 == version.0 + 1 || before.group(GROUP).is_none());
        self.observe();
        let successor = successor.map(|id| format!(" successor {id}")).unwrap_or_default();
        let all = list(replicas.into_keys());
        format!("epoch {epoch} master {} set {} of {all} min {min}{successor}", list(master), list(in_sync))
    }

    /// Returns what the leader proposes at the end of the time.
    fn wait(&mut self, millis: u64, senders: &[&str]) -> String {
        for _ in 0..millis / STEP_MS {
            self.now += Duration::from_millis(STEP_MS);
            for sender in senders {
                let heartbeat = self.heartbeat(sender);
                self.alive.on_heartbeat(&self.state, &heartbeat, self.connection(sender), self.now);
            }
            self.observe();
        }
        match failover::next_command(&self.group(), &self.observe()) {
            None => "nothing".into(),
            Some(GroupCommand::Elect { to, gone: None, .. }) => format!("elect {to}"),
            Some(GroupCommand::Elect { to, gone: Some(gone), .. }) => format!("elect {to} gone {gone}"),
            Some(GroupCommand::Transfer { to: None }) => "withdraw".into(),
            Some(other) => format!("{other:?}"),
        }
    }

    fn heartbeat(&self, sender: &str) -> ReplicaHeartbeat {
        let token = DirectoryToken(number(sender));
        let incarnation = self.group().replica_with(token).map(|(_, replica)| replica.incarnation);
        ReplicaHeartbeat {
            group: GROUP.into(),
            token,
            incarnation: incarnation.filter(|_| !sender.contains('?')),
            end: LogOffset(sender.split_once('@').map_or(0, |(_, end)| number(end))),
            can_lead: !sender.contains('!'),
            is_full: false,
        }
    }

    fn connection(&self, sender: &str) -> ConnectionId {
        let nth = self.reconnects.get(&number(sender)).copied().unwrap_or(0) - u64::from(sender.contains("<older"));
        ConnectionId(nth * 100 + number(sender))
    }
}

/// Reads the digits at the beginning of a word.
fn number(word: &str) -> u64 {
    word.split(|letter: char| !letter.is_ascii_digit()).next().and_then(|digits| digits.parse().ok()).expect(word)
}

fn list(ids: impl IntoIterator<Item = ReplicaId>) -> String {
    let ids: Vec<String> = ids.into_iter().map(|id| id.to_string()).collect();
    if ids.is_empty() { "-".into() } else { ids.join(",") }
}
