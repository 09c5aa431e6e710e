//! One run. A bootstrapping replica and empty replicas start among faults. Then the faults end, and the group has to
//! recover.

use std::fmt::Debug;
use std::ops::ControlFlow;

use mq_protocol::group::GroupCommand;
use mq_protocol::ids::DirectoryToken;

use super::controller::Controller;
use super::disk::Disk;
use super::events::{Event, EventMix};
use super::invariants::{InvariantChecker, RunStats};
use super::network::{CONTROLLER, MachineId, Message, Packet, RequestId, SimulatedNetwork};
use super::replica::Replica;

const STEPS_WITH_FAULTS: usize = 600;
/// A group that has not recovered after so many steps without a fault stands still.
const MAX_QUIET_STEPS: usize = 20_000;
const MAX_STEP_MS: u64 = 20;
/// How long a cut or a hanging disk lasts at most.
const MAX_OUTAGE_MS: u64 = 1_500;

#[derive(Clone, Copy, Debug)]
pub(super) struct ReplicaGroupSize {
    pub replicas: usize,
    pub min: usize,
}

/// Why a run has ended without violating an invariant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum RunOutcome {
    /// All replicas are in sync and have a new committed record, and a master has completed a read.
    Recovered,
    /// The last replica of the in-sync set has lost its disk. Nobody leads until an operator runs `accept-loss`.
    LastDiskLost,
    /// A restored image has to stay in the in-sync set because of `min`. The invariants exclude this.
    OlderDiskStays,
}

pub(super) struct Simulation {
    shape: ReplicaGroupSize,
    replicas: Vec<Replica>,
    controller: Controller,
    network: SimulatedNetwork,
    invariants: InvariantChecker,
    prints_history: bool,
}

impl Simulation {
    pub(super) fn new(shape: ReplicaGroupSize, seed: u64, prints_history: bool) -> Self {
        let mut network = SimulatedNetwork::new(seed);
        let log = (0..network.random.usize(..3)).map(|_| network.number()).collect();
        let mut replicas = vec![Replica::new(0, Disk::bootstrapping(DirectoryToken(network.number()), log))];
        for machine in 1..shape.replicas {
            replicas.push(Replica::new(machine, Disk::empty(DirectoryToken(network.number()))));
        }
        Self {
            shape,
            replicas,
            controller: Controller::default(),
            network,
            invariants: InvariantChecker::default(),
            prints_history,
        }
    }

    pub(super) fn counts(&self) -> RunStats {
        self.invariants.counts
    }

    pub(super) fn run(&mut self) -> RunOutcome {
        let events = EventMix::with_faults(&mut self.network.random);
        let played = (0..STEPS_WITH_FAULTS).try_for_each(|_| self.step(&events));
        let ending = played.break_value().or_else(|| self.recover().break_value());
        ending.unwrap_or_else(|| panic!("stuck: the group does not recover from {:?}", self.controller.group()))
    }

    fn recover(&mut self) -> ControlFlow<RunOutcome> {
        self.network.is_quiet = true;
        let events = EventMix::without_faults();
        let committed = self.invariants.committed();
        let empty_reads = self.counts().empty_reads;
        (0..MAX_QUIET_STEPS).try_for_each(|_| {
            self.step(&events)?;
            let has_recovered = self.controller.in_sync().len() == self.shape.replicas
                && self.replicas.iter().all(|replica| replica.disk.committed > committed)
                && self.counts().empty_reads > empty_reads;
            if has_recovered { ControlFlow::Break(RunOutcome::Recovered) } else { ControlFlow::Continue(()) }
        })
    }

    /// Lets some time pass, delivers the packets that are due, and plays one event.
    fn step(&mut self, events: &EventMix) -> ControlFlow<RunOutcome> {
        self.network.now = self.network.within(MAX_STEP_MS);
        while let Some(packet) = self.network.next_arrival() {
            self.note(&packet);
            self.deliver(packet)?;
        }
        let event = events.draw(&mut self.network.random);
        let machine = self.network.random.usize(..self.shape.replicas);
        self.note(&(event, machine));
        self.play(event, machine);
        self.advance(machine);
        ControlFlow::Continue(())
    }

    fn play(&mut self, event: Event, machine: MachineId) {
        let Self { shape, replicas, controller, network, invariants, .. } = self;
        let has_master = || controller.master().is_some_and(|master| replicas[master].process.is_some());
        match event {
            Event::Control if has_master() => controller.propose_min(shape.min, network),
            Event::Control | Event::Suspect => controller.propose_election(network),
            Event::Isolate => {
                network.cut(CONTROLLER, controller.master().unwrap_or(machine), MAX_OUTAGE_MS);
                controller.propose_election(network);
            }
            Event::Start => replicas[machine].start(),
            Event::Sync => replicas[machine].sync(network),
            Event::Tick => {
                replicas[machine].tick(network);
                controller.send_heartbeat_response(machine, network);
            }
            Event::Append => replicas[machine].append(network),
            Event::Read => replicas[machine].read(invariants.committed()),
            Event::HandOver => replicas[machine].step_down(network),
            Event::Disconnect => replicas[machine].disconnect(network),
            Event::CutOneWay => {
                let to = network.random.usize(..shape.replicas);
                network.cut(machine, if to == machine { CONTROLLER } else { to }, MAX_OUTAGE_MS);
            }
            Event::CutFromController => network.cut(CONTROLLER, machine, MAX_OUTAGE_MS),
            Event::HangDisk => replicas[machine].hangs_until = network.within(MAX_OUTAGE_MS),
            Event::Crash => replicas[machine].crash(network),
            // Nothing is promised once the only good disk is gone.
            Event::EmptyDisk | Event::OlderDisk if controller.in_sync().iter().all(|other| *other == machine) => {}
            Event::EmptyDisk => replicas[machine].empty_disk(network),
            Event::OlderDisk => replicas[machine].restore_image(network),
        }
    }

    fn deliver(&mut self, packet: Packet) -> ControlFlow<RunOutcome> {
        let to = packet.to;
        match packet.message {
            Message::Command(request_id, command) => self.decide(packet.from, request_id, command)?,
            // The controller does not wait for the responses to its own proposals.
            _ if to == CONTROLLER => {}
            _ => {
                self.replicas[to].receive(packet, &mut self.network, &mut self.invariants);
                self.advance(to);
            }
        }
        ControlFlow::Continue(())
    }

    fn decide(&mut self, from: MachineId, request_id: RequestId, mut command: GroupCommand) -> ControlFlow<RunOutcome> {
        let mut is_replaced = false;
        let mut is_older_disk = false;
        if let GroupCommand::Register(register) = &mut command {
            is_replaced = self.replicas[from].reports_disk(request_id);
            is_older_disk = is_replaced && !register.is_empty;
            // The controller's leader keeps a replica in the set when it takes the whole group for starting.
            register.leaves &= is_older_disk || self.network.random.bool();
        }
        let decision = self.controller.apply(command);
        let is_taken = decision.rejection.is_none();
        self.network.send(CONTROLLER, from, Message::Response(request_id, decision));
        let Some(group) = self.controller.group().filter(|_| is_taken) else { return ControlFlow::Continue(()) };
        if group.in_sync.is_empty() {
            InvariantChecker::only_a_lost_disk_empties_the_set(self.replicas.get(from));
            return ControlFlow::Break(RunOutcome::LastDiskLost);
        }
        if is_replaced {
            self.replicas[from].note_reported();
        }
        if is_older_disk && self.controller.in_sync().contains(&from) && group.in_sync.len() <= group.min {
            return ControlFlow::Break(RunOutcome::OlderDiskStays);
        }
        self.invariants.check(&self.replicas, &self.controller);
        ControlFlow::Continue(())
    }

    /// Lets a replica act on what has just happened to it, and checks the result.
    fn advance(&mut self, machine: MachineId) {
        self.replicas[machine].advance(&mut self.network, &mut self.invariants);
        self.invariants.check(&self.replicas, &self.controller);
    }

    fn note(&self, what: &impl Debug) {
        if self.prints_history {
            let marks = |replica: &Replica| (replica.disk.committed.0, replica.disk.durable.0, replica.disk.end().0);
            let marks: Vec<_> = self.replicas.iter().map(marks).collect();
            println!("{:>6} ms, (committed, durable, end) {marks:?}: {what:?}", self.network.now.as_millis());
        }
    }
}
