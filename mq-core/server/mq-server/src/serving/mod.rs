//! The commands that run until a signal stops them: the name server, the broker, `mq up`, the console and the relay.

mod banner;
mod broker_ports;
pub(crate) mod console;
mod dns;
mod listen;
mod metrics;
mod name_server_metrics;
pub(crate) mod nodes;
pub(crate) mod relay;
mod security;
pub(crate) mod servers;
