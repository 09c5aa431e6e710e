//! The rows of the inbox, as a consumer and a relay both need them: their keys, their clean-up and the search for a message.

mod cleaner;
pub(crate) mod key;
mod needed;
mod search;

pub(crate) use cleaner::{DEFAULT_DELETE_DELAY, DEFAULT_RETENTION, InboxCleaner};
pub(crate) use search::search_inbox;
