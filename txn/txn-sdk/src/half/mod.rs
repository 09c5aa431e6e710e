//! The broker's side of a transaction: half messages, their order, their verdicts, and the responses to checkbacks. A producer
//! and a relay both use it. The database's side is in `marker`.

pub(crate) mod checkback;
pub(crate) mod order;
mod sender;
mod silence;
#[cfg(feature = "simulation")]
pub(crate) mod simulated_transport;
pub(crate) mod transport;

pub(crate) use sender::{DEFAULT_SEND_TIMEOUT, HalfDropAction, HalfSender, SenderParts, UncommittedMessageGuard};
