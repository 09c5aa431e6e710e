//! The names and bytes of objects. Nothing here does IO, and decoders trust no length that they read.

pub(crate) mod codec;
pub(crate) mod cut;
pub(crate) mod directory;
pub(crate) mod key_index;
pub(crate) mod object_keys;
pub(crate) mod part;
pub(crate) mod queue_table;
pub(crate) mod records;
pub(crate) mod seal;
pub(crate) mod tail;
