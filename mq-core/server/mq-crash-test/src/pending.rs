//! The work that a round may have to wait for, and the rules of that wait. Does no IO.

use std::time::Duration;

use mq_admin::QueueProgress;

/// How long a handler may take before the test continues with the next message. It may be waiting for that one.
pub(crate) const HANDLER_WAIT: Duration = Duration::from_secs(3);
/// A Rust service without crash points rolls back the transaction of a killed process only after this time.
const TRANSACTION_DEADLINE: Duration = Duration::from_secs(60);

pub(crate) struct PendingWork {
    pub(crate) kind: WorkKind,
    pub(crate) description: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WorkKind {
    /// A message waits for its relay, or for a group to read it.
    Transfer,
    /// A half message is open.
    Verdict,
    /// A transfer that may never happen: its queue is blocked by a failing message, or its relay has left.
    Stalled,
    /// A group has not acknowledged a message.
    Handling,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WaitGoal {
    /// Each group has read all messages, so the test knows all that it has to deliver.
    AllRead,
    AllHandled,
}

impl PendingWork {
    pub(crate) fn in_queue(group: &str, progress: &QueueProgress) -> Vec<Self> {
        let topic = &progress.queue.topic;
        let read_ahead = progress.in_flight.saturating_sub(progress.popped);
        let mut pending = Vec::new();
        if progress.committed.0 + read_ahead < progress.end.0 {
            let kind = if read_ahead > 0 { WorkKind::Stalled } else { WorkKind::Transfer };
            pending.push(Self { kind, description: format!("group {group} still has not read {topic}") });
        }
        if progress.lag() > 0 {
            let description = format!("group {group} still has not handled all messages of {topic}");
            pending.push(Self { kind: WorkKind::Handling, description });
        }
        pending
    }
}

impl WorkKind {
    /// Returns true if a wait that has lasted this long must continue.
    pub(crate) fn delays(self, goal: WaitGoal, waited: Duration) -> bool {
        match self {
            Self::Transfer | Self::Verdict => true,
            Self::Stalled => waited < HANDLER_WAIT,
            Self::Handling => goal == WaitGoal::AllHandled,
        }
    }

    /// Returns after how long this work fails the round.
    pub(crate) fn limit(self, timeout: Duration) -> Duration {
        if self == Self::Verdict { timeout + TRANSACTION_DEADLINE } else { timeout }
    }
}

#[cfg(test)]
mod tests {
    use mq_client::{MessageQueue, QueueOffset};

    use super::WorkKind::{Handling, Stalled, Transfer};
    use super::*;

    #[test]
    fn unread_queue_is_stalled_only_behind_a_message_in_flight() {
        for (case, committed, in_flight, popped, expected) in [
            ("done", 3, 0, 0, vec![]),
            ("unread", 1, 0, 0, vec![Transfer, Handling]),
            ("pulled to the end", 1, 2, 0, vec![Handling]),
            ("popped to the end", 3, 1, 1, vec![Handling]),
            ("popped in part", 2, 1, 1, vec![Transfer, Handling]),
            ("behind an orderly pop", 1, 1, 0, vec![Stalled, Handling]),
        ] {
            let progress = QueueProgress {
                queue: MessageQueue { topic: "t".into(), broker_name: "b".into(), queue_id: 0 },
                end: QueueOffset(3),
                committed: QueueOffset(committed),
                oldest: QueueOffset(committed),
                in_flight,
                popped,
                delayed: 0,
                consumed_at: None,
            };
            let kinds: Vec<WorkKind> = PendingWork::in_queue("g", &progress).iter().map(|work| work.kind).collect();
            assert_eq!(kinds, expected, "{case}");
        }
    }
}
