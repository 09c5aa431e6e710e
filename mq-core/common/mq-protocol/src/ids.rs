//! Newtypes for numbers that Java keeps as `long` and `int`, so that mixing them does not compile.

use std::fmt;

macro_rules! number {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
        #[serde(transparent)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }

        impl std::str::FromStr for $name {
            type Err = <$inner as std::str::FromStr>::Err;
            fn from_str(text: &str) -> Result<Self, Self::Err> {
                text.parse().map(Self)
            }
        }
    };
}

number! {
    /// A byte position in the commit log.
    LogOffset(u64)
}
number! {
    /// The index of a message in its queue, from 0, dense.
    QueueOffset(u64)
}
number! {
    /// The index of a half message in `RMQ_SYS_TRANS_HALF_TOPIC`, queue 0. Never an index of a user's queue.
    HalfOffset(u64)
}
number! {
    /// The number of a queue in its topic. The wire has an `int`, in which -1 means any queue. `QueueId` has no such
    /// value.
    QueueId(u32)
}
number! {
    /// Milliseconds since the Unix epoch.
    UnixMillis(i64)
}
number! {
    /// A replica's number in its group, from 1. The controller never gives one twice.
    ReplicaId(u64)
}
number! {
    /// Counts the masters that a replica group has had.
    Epoch(u64)
}
number! {
    /// Counts the changes of a replica group's state.
    GroupVersion(u64)
}
number! {
    /// Counts a replica's registrations at the controller.
    Incarnation(u64)
}
number! {
    /// A random number in a replica's store directory, by which the controller recognises the directory.
    DirectoryToken(u64)
}

impl From<QueueOffset> for HalfOffset {
    fn from(offset: QueueOffset) -> Self {
        Self(offset.0)
    }
}

impl From<HalfOffset> for QueueOffset {
    fn from(offset: HalfOffset) -> Self {
        Self(offset.0)
    }
}

impl LogOffset {
    pub const ZERO: Self = Self(0);

    #[must_use]
    pub fn plus(self, bytes: u64) -> Self {
        Self(self.0.saturating_add(bytes))
    }
}

impl QueueOffset {
    pub const ZERO: Self = Self(0);

    /// Saturates, because peers can send any offset.
    #[must_use]
    pub fn plus(self, entries: u64) -> Self {
        Self(self.0.saturating_add(entries))
    }
}

impl UnixMillis {
    #[must_use]
    pub fn plus(self, duration: std::time::Duration) -> Self {
        Self(self.0.saturating_add(i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)))
    }

    #[must_use]
    pub fn minus(self, duration: std::time::Duration) -> Self {
        Self(self.0.saturating_sub(i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)))
    }

    /// The time from `earlier` to `self`, or zero if the clock went back.
    #[must_use]
    pub fn since(self, earlier: Self) -> std::time::Duration {
        std::time::Duration::from_millis(u64::try_from(self.0.saturating_sub(earlier.0)).unwrap_or(0))
    }
}
