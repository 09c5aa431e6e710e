//! Every socket of the product, for servers and clients alike.
//!
//! A server passes its [`Listener`] to an [`AcceptLoop`], and a client uses a [`Connector`]. Both get a [`Stream`] of
//! bytes. [`FramedStream`] reads and writes whole frames on it, and [`RpcClient`] sends one request at a time. All
//! connections of a process share one limit for the memory of frames that have not arrived completely. Nothing here
//! knows a request code.
//!
//! Remoting, HTTP/2 and TLS share a port: the first byte tells the [`Protocol`], and an [`Http2Handler`] gets the
//! connections that do not carry frames. A [`ProbeResponder`] gets those that begin like a `GET` of HTTP/1.
//!
//! A [`Stream`] is in plain text or uses TLS, and everything above it works with both. The feature `tls` has the client's
//! side, and `tls-server` the server's. A server that turns TLS on also needs `certificates`.

#![allow(clippy::disallowed_types, reason = "this crate wraps the sockets for all others")]

mod accept;
mod address_limit;
mod budget;
#[cfg(feature = "tls-server")]
mod client_port;
mod connector;
#[cfg(feature = "server")]
mod descriptors;
mod framed;
mod listener;
mod log_throttle;
mod output;
mod ports;
mod probe;
mod protocol;
mod reader;
mod rpc;
#[cfg(feature = "server")]
mod signals;
mod stream;
#[cfg(feature = "tls")]
mod tls;
mod tls_mode;
mod unauthenticated;

pub use accept::{AcceptLoop, ConnectionLimitPolicy};
pub use address_limit::{AddressLimit, AddressPermit};
#[cfg(feature = "tls-server")]
pub use client_port::accept_client;
pub use connector::{Connector, ServerAddress, round_timeout};
#[cfg(feature = "server")]
pub use descriptors::max_connections;
pub use framed::{FrameWriter, FramedStream};
pub use listener::{BoundPort, Listener, probe_port};
pub use log_throttle::LogThrottle;
pub use output::{Encode, WriteQueue};
pub use ports::{PortPicker, free_ports};
pub use probe::{Probe, ProbeResponder, Readiness};
pub use protocol::{Http2Handler, Protocol};
pub use reader::{FrameReader, FrameTimeouts, MAX_READ_BYTES, MIN_READ_BYTES, ReadError};
pub use rpc::{RpcClient, RpcError};
#[cfg(feature = "server")]
pub use signals::{SignalPolicy, shutdown_on_signals};
pub use stream::{PeerIdentity, Stream, StreamCloser};
#[cfg(feature = "tls-server")]
pub use tls::{AcceptOptions, AcceptedStream, NodeTls, TlsFiles, reject_plain_remoting};
#[cfg(feature = "certificates")]
pub use tls::{CertificateAndKey, CertificateAuthority, CertificateInfo};
#[cfg(feature = "tls")]
pub use tls::{DEFAULT_NODE_NAME, TlsConnector, TlsError, crypto_provider, install_crypto_provider};
pub use tls_mode::{ParseTlsModeError, TLS_REQUIRED, TlsMode};
pub use unauthenticated::{AUTHENTICATION_TIMEOUT, UnauthenticatedConnections, UnauthenticatedPermit};
