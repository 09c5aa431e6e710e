//! One run. A founder and empty replicas start among faults. Then the faults end, and the group has to recover.

use std::fmt::Debug;
use std::ops::ControlFlow;

use mq_protocol::group::GroupCommand;
use mq_protocol::ids::DirectoryToken;

use super::controller::Controller;
use super::disk::Disk;
use super::events::{Event, Events};
use super::network::{CONTROLLER, Message, Network, Packet, Place, Ticket};
use super::promises::{Counts, Promises};
use super::replica::Replica;

const STEPS_WITH_FAULTS: usize = 600;
/// A group that has not recovered after so many steps without a fault stands still.
const MAX_QUIET_STEPS: usize = 20_000;
const MAX_STEP_MS: u64 = 20;
/// How long a cut or a hanging disk lasts at most.
const MAX_OUTAGE_MS: u64 = 1_500;

#[derive(Clone, Copy, Debug)]
pub(super) struct Shape {
    pub replicas: usize,
    pub min: usize,
}

/// Why a run has ended without breaking a promise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Ending {
    /// All replicas are in sync and have a new committed record, and a master has answered a question.
    Recovered,
    /// The last replica of the in-sync set has lost its disk. Nobody leads until an operator runs `accept-loss`.
    LastDiskLost,
    /// A restored image has to stay in the in-sync set because of `min`. The promises exclude this.
    OlderDiskStays,
}

pub(super) struct World {
    shape: Shape,
    replicas: Vec<Replica>,
    controller: Controller,
    network: Network,
    promises: Promises,
    prints_history: bool,
}

impl World {
    pub(super) fn new(shape: Shape, seed: u64, prints_history: bool) -> Self {
        let mut network = Network::new(seed);
        let log = (0..network.random.usize(..3)).map(|_| network.number()).collect();
        let mut replicas = vec![Replica::new(0, Disk::founding(DirectoryToken(network.number()), log))];
        for place in 1..shape.replicas {
            replicas.push(Replica::new(place, Disk::empty(DirectoryToken(network.number()))));
        }
        Self {
            shape,
            replicas,
            controller: Controller::default(),
            network,
            promises: Promises::default(),
            prints_history,
        }
    }

    pub(super) fn counts(&self) -> Counts {
        self.promises.counts
    }

    pub(super) fn run(&mut self) -> Ending {
        let events = Events::with_faults(&mut self.network.random);
        let played = (0..STEPS_WITH_FAULTS).try_for_each(|_| self.step(&events));
        let ending = played.break_value().or_else(|| self.recover().break_value());
        ending.unwrap_or_else(|| panic!("stuck: the group does not recover from {:?}", self.controller.group()))
    }

    fn recover(&mut self) -> ControlFlow<Ending> {
        self.network.is_quiet = true;
        let events = Events::without_faults();
        let committed = self.promises.committed();
        let answers = self.counts().answers;
        (0..MAX_QUIET_STEPS).try_for_each(|_| {
            self.step(&events)?;
            let has_recovered = self.controller.in_sync().len() == self.shape.replicas
                && self.replicas.iter().all(|replica| replica.disk.committed > committed)
                && self.counts().answers > answers;
            if has_recovered { ControlFlow::Break(Ending::Recovered) } else { ControlFlow::Continue(()) }
        })
    }

    /// Lets some time pass, delivers the packets that are due, and plays one event.
    fn step(&mut self, events: &Events) -> ControlFlow<Ending> {
        self.network.now = self.network.within(MAX_STEP_MS);
        while let Some(packet) = self.network.next_arrival() {
            self.note(&packet);
            self.deliver(packet)?;
        }
        let event = events.draw(&mut self.network.random);
        let place = self.network.random.usize(..self.shape.replicas);
        self.note(&(event, place));
        self.play(event, place);
        self.advance(place);
        ControlFlow::Continue(())
    }

    fn play(&mut self, event: Event, place: Place) {
        let Self { shape, replicas, controller, network, promises, .. } = self;
        let has_master = || controller.master().is_some_and(|master| replicas[master].process.is_some());
        match event {
            Event::Control if has_master() => controller.propose_min(shape.min, network),
            Event::Control | Event::Suspect => controller.propose_election(network),
            Event::Isolate => {
                network.cut(CONTROLLER, controller.master().unwrap_or(place), MAX_OUTAGE_MS);
                controller.propose_election(network);
            }
            Event::Start => replicas[place].start(),
            Event::Sync => replicas[place].sync(network),
            Event::Tick => {
                replicas[place].tick(network);
                controller.send_news(place, network);
            }
            Event::Append => replicas[place].append(network),
            Event::Ask => replicas[place].ask(promises.committed()),
            Event::HandOver => replicas[place].step_down(network),
            Event::Disconnect => replicas[place].disconnect(network),
            Event::CutOneWay => {
                let to = network.random.usize(..shape.replicas);
                network.cut(place, if to == place { CONTROLLER } else { to }, MAX_OUTAGE_MS);
            }
            Event::Deafen => network.cut(CONTROLLER, place, MAX_OUTAGE_MS),
            Event::HangDisk => replicas[place].hangs_until = network.within(MAX_OUTAGE_MS),
            Event::Crash => replicas[place].crash(network),
            // Nothing is promised once the only good disk is gone.
            Event::EmptyDisk | Event::OlderDisk if controller.in_sync().iter().all(|other| *other == place) => {}
            Event::EmptyDisk => replicas[place].empty_disk(network),
            Event::OlderDisk => replicas[place].restore_image(network),
        }
    }

    fn deliver(&mut self, packet: Packet) -> ControlFlow<Ending> {
        let to = packet.to;
        match packet.message {
            Message::Command(ticket, command) => self.decide(packet.from, ticket, command)?,
            // The controller does not wait for the answers to its own proposals.
            _ if to == CONTROLLER => {}
            _ => {
                self.replicas[to].receive(packet, &mut self.network, &mut self.promises);
                self.advance(to);
            }
        }
        ControlFlow::Continue(())
    }

    fn decide(&mut self, from: Place, ticket: Ticket, mut command: GroupCommand) -> ControlFlow<Ending> {
        let mut is_replaced = false;
        let mut is_older_disk = false;
        if let GroupCommand::Register(register) = &mut command {
            is_replaced = self.replicas[from].reports_disk(ticket);
            is_older_disk = is_replaced && !register.is_empty;
            // The controller's leader keeps a replica in the set when it takes the whole group for starting.
            register.leaves &= is_older_disk || self.network.random.bool();
        }
        let decision = self.controller.apply(command);
        let is_taken = decision.refused.is_none();
        self.network.send(CONTROLLER, from, Message::Answer(ticket, decision));
        let Some(group) = self.controller.group().filter(|_| is_taken) else { return ControlFlow::Continue(()) };
        if group.in_sync.is_empty() {
            Promises::only_a_lost_disk_empties_the_set(self.replicas.get(from));
            return ControlFlow::Break(Ending::LastDiskLost);
        }
        if is_replaced {
            self.replicas[from].note_reported();
        }
        if is_older_disk && self.controller.in_sync().contains(&from) && group.in_sync.len() <= group.min {
            return ControlFlow::Break(Ending::OlderDiskStays);
        }
        self.promises.check(&self.replicas, &self.controller);
        ControlFlow::Continue(())
    }

    /// Lets a replica act on what has just happened to it, and checks the result.
    fn advance(&mut self, place: Place) {
        self.replicas[place].advance(&mut self.network, &mut self.promises);
        self.promises.check(&self.replicas, &self.controller);
    }

    fn note(&self, what: &impl Debug) {
        if self.prints_history {
            let marks = |replica: &Replica| (replica.disk.committed.0, replica.disk.durable.0, replica.disk.end().0);
            let marks: Vec<_> = self.replicas.iter().map(marks).collect();
            println!("{:>6} ms, (committed, durable, end) {marks:?}: {what:?}", self.network.now.as_millis());
        }
    }
}
