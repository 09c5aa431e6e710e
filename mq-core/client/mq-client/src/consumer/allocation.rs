//! Shares the queues of a topic out among the members of a group. Pure. Every member computes its own share from the
//! same lists.
//!
//! The strategies give the same shares as Java's, so that a group can have members of both kinds.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use md5::{Digest, Md5};
use mq_protocol::body::MessageQueue;

/// Number of virtual nodes of one member on the ring of [`AllocationStrategy::ConsistentHash`].
const VIRTUAL_NODES: usize = 10;

/// How a group shares the queues of a topic among its members. All members must use the same strategy.
#[derive(Clone, Debug, Default)]
pub enum AllocationStrategy {
    /// Equal shares of neighbouring queues. Java's `AVG`.
    #[default]
    Average,
    /// Members get the queues one by one, in turn. Java's `AVG_BY_CIRCLE`.
    AverageByCircle,
    /// Only a few queues move when a member joins or leaves. Java's `CONSISTENT_HASH`.
    ConsistentHash,
    /// Queues of brokers named `room@name`, for members that serve these rooms. Java's `MACHINE_ROOM`.
    MachineRoom(BTreeSet<String>),
    /// Queues go to members in their own room. If a room has no member, its queues go to all members. Java's
    /// `MACHINE_ROOM_NEARBY`.
    NearestMachineRoom {
        /// Finds the rooms of queues and members.
        rooms: MachineRoomResolver,
        /// The strategy among the members of one room.
        room_strategy: Box<AllocationStrategy>,
    },
    /// Always these queues. Java's `CONFIG`.
    Config(Vec<MessageQueue>),
}

/// Functions that return the machine room of a queue and of a client.
#[derive(Clone)]
pub struct MachineRoomResolver {
    /// Returns the room of a queue.
    pub queue_room: Arc<dyn Fn(&MessageQueue) -> String + Send + Sync>,
    /// Returns the room of the client with this id.
    pub client_room: Arc<dyn Fn(&str) -> String + Send + Sync>,
}

impl fmt::Debug for MachineRoomResolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MachineRoomResolver")
    }
}

type QueueRef = Arc<MessageQueue>;

impl AllocationStrategy {
    /// Java's name of the strategy.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::Average => "AVG",
            Self::AverageByCircle => "AVG_BY_CIRCLE",
            Self::ConsistentHash => "CONSISTENT_HASH",
            Self::MachineRoom(_) => "MACHINE_ROOM",
            Self::NearestMachineRoom { .. } => "MACHINE_ROOM_NEARBY",
            Self::Config(_) => "CONFIG",
        }
    }

    /// Returns the queues of `me`, or none if `me` is not in the group. Both lists must be sorted.
    #[must_use]
    pub fn allocate(&self, me: &str, queues: &[QueueRef], members: &[String]) -> Vec<QueueRef> {
        if let Self::Config(own) = self {
            return own.iter().cloned().map(Arc::new).collect();
        }
        let Some(index) = members.iter().position(|member| member == me) else { return Vec::new() };
        match self {
            Self::Average => average(index, queues, members.len()),
            Self::AverageByCircle => queues.iter().skip(index).step_by(members.len()).cloned().collect(),
            Self::ConsistentHash => consistent_hash(me, queues, members),
            Self::MachineRoom(rooms) => machine_room(index, queues, members.len(), rooms),
            Self::NearestMachineRoom { rooms, room_strategy } => nearest(me, queues, members, rooms, room_strategy),
            Self::Config(_) => unreachable!("handled above"),
        }
    }
}

/// Gives equal shares. The first members get one more queue if the number is not divisible.
fn average(index: usize, queues: &[QueueRef], members: usize) -> Vec<QueueRef> {
    let each = queues.len() / members;
    let left = queues.len() % members;
    let start = index * each + index.min(left);
    let share = each + usize::from(index < left);
    queues[start..start + share].to_vec()
}

fn consistent_hash(me: &str, queues: &[QueueRef], members: &[String]) -> Vec<QueueRef> {
    let nodes = |member: &String| {
        let member = member.clone();
        (0..VIRTUAL_NODES).map(move |position| (ring_position(&format!("{member}-{position}")), member.clone()))
    };
    let ring: BTreeMap<u32, String> = members.iter().flat_map(nodes).collect();
    let owner = |queue: &QueueRef| {
        let position = ring_position(&java_to_string(queue));
        ring.range(position..).next().or_else(|| ring.iter().next()).map(|(_, member)| member.as_str())
    };
    queues.iter().filter(|queue| owner(queue) == Some(me)).cloned().collect()
}

/// Returns the first four bytes of the MD5, which are a position on the ring.
fn ring_position(text: &str) -> u32 {
    let digest = Md5::digest(text);
    u32::from_be_bytes([digest[0], digest[1], digest[2], digest[3]])
}

/// Writes a queue as Java prints it, because the ring hashes this text.
fn java_to_string(queue: &MessageQueue) -> String {
    let MessageQueue { topic, broker_name, queue_id } = queue;
    format!("MessageQueue [topic={topic}, brokerName={broker_name}, queueId={queue_id}]")
}

/// Gives equal shares of the rooms' queues. The rest goes to the members one by one.
fn machine_room(index: usize, queues: &[QueueRef], members: usize, rooms: &BTreeSet<String>) -> Vec<QueueRef> {
    let served = |queue: &&QueueRef| {
        let mut parts = queue.broker_name.split('@');
        matches!((parts.next(), parts.next(), parts.next()), (Some(room), Some(_), None) if rooms.contains(room))
    };
    let queues: Vec<QueueRef> = queues.iter().filter(served).cloned().collect();
    let each = queues.len() / members;
    let mut share = queues[index * each..(index + 1) * each].to_vec();
    share.extend(queues.get(each * members + index).cloned());
    share
}

fn nearest(
    me: &str,
    queues: &[QueueRef],
    members: &[String],
    rooms: &MachineRoomResolver,
    room_strategy: &AllocationStrategy,
) -> Vec<QueueRef> {
    let mut by_room: BTreeMap<String, Vec<QueueRef>> = BTreeMap::new();
    for queue in queues {
        by_room.entry((rooms.queue_room)(queue)).or_default().push(queue.clone());
    }
    let my_room = (rooms.client_room)(me);
    let rooms_with_members: BTreeSet<String> = members.iter().map(|member| (rooms.client_room)(member)).collect();
    let room_members: Vec<String> =
        members.iter().filter(|member| (rooms.client_room)(member) == my_room).cloned().collect();
    let own = by_room.get(&my_room).map(|queues| room_strategy.allocate(me, queues, &room_members));
    let rooms_without_members = by_room.iter().filter(|(room, _)| !rooms_with_members.contains(*room));
    let shared = rooms_without_members.flat_map(|(_, queues)| room_strategy.allocate(me, queues, members));
    own.into_iter().flatten().chain(shared).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queues(brokers: &[(&str, u32)]) -> Vec<QueueRef> {
        let broker_queues = |(broker, count): &(&str, u32)| {
            let broker = (*broker).to_owned();
            (0..*count).map(move |id| MessageQueue { topic: "T".into(), broker_name: broker.clone(), queue_id: id })
        };
        brokers.iter().flat_map(broker_queues).map(Arc::new).collect()
    }

    fn members(count: usize) -> Vec<String> {
        (0..count).map(|member| format!("10.0.0.{member}@1#2")).collect()
    }

    fn shares(strategy: &AllocationStrategy, queues: &[QueueRef], members: &[String]) -> String {
        let share = |member: &String| {
            let own = strategy.allocate(member, queues, members);
            own.iter().map(|queue| format!("{}{}", queue.broker_name, queue.queue_id)).collect::<Vec<_>>().join(" ")
        };
        members.iter().map(share).collect::<Vec<_>>().join(" | ")
    }

    #[test]
    fn shares_are_those_of_java() {
        let room = |rooms: &[&str]| AllocationStrategy::MachineRoom(rooms.iter().map(ToString::to_string).collect());
        let near = || AllocationStrategy::NearestMachineRoom {
            rooms: MachineRoomResolver {
                queue_room: Arc::new(|queue| queue.broker_name.clone()),
                client_room: Arc::new(|client| if client.starts_with("10.0.0.0") { "a".into() } else { "b".into() }),
            },
            room_strategy: Box::default(),
        };
        for (strategy, brokers, count, expected) in [
            (AllocationStrategy::Average, &[("a", 8)][..], 3, "a0 a1 a2 | a3 a4 a5 | a6 a7"),
            (AllocationStrategy::Average, &[("a", 2)], 3, "a0 | a1 | "),
            (AllocationStrategy::AverageByCircle, &[("a", 8)], 3, "a0 a3 a6 | a1 a4 a7 | a2 a5"),
            (room(&["x"]), &[("x@a", 5), ("y@a", 4), ("b", 3)], 2, "x@a0 x@a1 x@a4 | x@a2 x@a3"),
            (near(), &[("a", 2), ("b", 3), ("c", 3)], 3, "a0 a1 c0 | b0 b1 c1 | b2 c2"),
            (AllocationStrategy::Config(vec![]), &[("a", 2)], 1, ""),
        ] {
            assert_eq!(shares(&strategy, &queues(brokers), &members(count)), expected, "{}", strategy.name());
        }
    }

    #[test]
    fn every_queue_has_exactly_one_owner_among_the_members() {
        for strategy in
            [AllocationStrategy::Average, AllocationStrategy::AverageByCircle, AllocationStrategy::ConsistentHash]
        {
            for count in 1..9 {
                let queues = queues(&[("a", 7), ("b", 6)]);
                let members = members(count);
                let mut owned: Vec<QueueRef> =
                    members.iter().flat_map(|member| strategy.allocate(member, &queues, &members)).collect();
                owned.sort();
                assert_eq!(owned, queues, "{} {count}", strategy.name());
                assert!(strategy.allocate("non-member", &queues, &members).is_empty());
            }
        }
    }

    #[test]
    fn a_leaving_member_moves_only_its_own_queues() {
        let queues = queues(&[("a", 32)]);
        let members = members(4);
        let rest: Vec<String> = members[..3].to_vec();
        for member in &rest {
            let before = AllocationStrategy::ConsistentHash.allocate(member, &queues, &members);
            let after = AllocationStrategy::ConsistentHash.allocate(member, &queues, &rest);
            assert!(before.iter().all(|queue| after.contains(queue)));
        }
    }
}
