//! Dead letters: how a message becomes one, the state of each, and the copies that go back to their group.

mod batch;
mod copies;
mod creation;
mod ranges;
mod scan;
mod states;
mod writer;

pub(crate) use batch::RangeRead;
pub(crate) use copies::{MessageIdentity, consumed_topic, fresh_copy, original_topic, unique_key};
pub(crate) use scan::{DeadLetterScan, MAX_SCANNED_LETTERS};
pub(crate) use states::DeadLetterStates;
pub(crate) use writer::ResentLetter;
