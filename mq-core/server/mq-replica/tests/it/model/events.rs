//! What happens by itself in a run, and how often.

use fastrand::Rng;

/// An event happens to one replica, or to the controller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Event {
    Start,
    Sync,
    /// The replica's timers fire, and it sends a heartbeat.
    Tick,
    /// A client sends a message.
    Append,
    /// A client asks for a record that is not there.
    Read,
    /// The controller replaces a master that is missing, and the operator sets `min`.
    Control,
    /// The controller takes the master for dead.
    Suspect,
    /// The controller takes the master for dead, and for a while the master does not learn of that.
    Isolate,
    HandOver,
    Disconnect,
    /// For a while, packets from one machine do not reach one other.
    CutOneWay,
    /// For a while, the replica receives nothing from the controller.
    CutFromController,
    HangDisk,
    Crash,
    EmptyDisk,
    OlderDisk,
}

const WORK: [(Event, usize); 6] = [
    (Event::Start, 30),
    (Event::Sync, 90),
    (Event::Tick, 90),
    (Event::Append, 35),
    (Event::Read, 15),
    (Event::Control, 30),
];

/// Each fault with the highest weight that it may have in a run.
const FAULTS: [(Event, usize); 10] = [
    (Event::Suspect, 10),
    (Event::Isolate, 8),
    (Event::HandOver, 4),
    (Event::Disconnect, 10),
    (Event::CutOneWay, 8),
    (Event::CutFromController, 5),
    (Event::HangDisk, 5),
    (Event::Crash, 6),
    (Event::EmptyDisk, 3),
    (Event::OlderDisk, 2),
];

/// Events to draw from. Each one stands in the list as often as its weight says.
pub(super) struct EventMix(Vec<Event>);

impl EventMix {
    pub(super) fn without_faults() -> Self {
        Self::weighted(WORK)
    }

    /// Each run has its own mix, and lacks some faults altogether. Frequent faults of all kinds would keep the group
    /// from ever getting far.
    pub(super) fn with_faults(random: &mut Rng) -> Self {
        let faults = FAULTS.map(|(fault, max)| (fault, if random.bool() { random.usize(1..=max) } else { 0 }));
        Self::weighted(WORK.into_iter().chain(faults))
    }

    fn weighted(weights: impl IntoIterator<Item = (Event, usize)>) -> Self {
        Self(weights.into_iter().flat_map(|(event, weight)| std::iter::repeat_n(event, weight)).collect())
    }

    pub(super) fn draw(&self, random: &mut Rng) -> Event {
        self.0[random.usize(..self.0.len())]
    }
}
