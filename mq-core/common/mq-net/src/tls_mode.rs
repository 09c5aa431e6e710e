//! Which connections of a server use TLS.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

/// What a client is told whose plain text the mode rejects.
pub const TLS_REQUIRED: &str = "this server requires TLS: turn TLS on in the client, and give it the cluster's CA file";

/// The modes, in the order in which a running cluster passes through them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum TlsMode {
    /// Uses plain text only.
    Disabled,
    /// Accepts both, and connects to nodes in plain text.
    #[default]
    Permissive,
    /// Accepts both, and connects to nodes with TLS.
    Preferred,
    /// Connects to nodes with TLS, and accepts plain text from loopback only.
    Enforcing,
}

#[derive(Debug, thiserror::Error)]
#[error("expected disabled, permissive, preferred or enforcing")]
pub struct ParseTlsModeError;

impl TlsMode {
    pub const ALL: [Self; 4] = [Self::Disabled, Self::Permissive, Self::Preferred, Self::Enforcing];

    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Disabled => "disabled",
            Self::Permissive => "permissive",
            Self::Preferred => "preferred",
            Self::Enforcing => "enforcing",
        }
    }

    #[must_use]
    pub fn connects_with_tls(self) -> bool {
        self >= Self::Preferred
    }

    #[must_use]
    pub fn accepts_plain_text_from(self, peer: IpAddr) -> bool {
        self != Self::Enforcing || peer.to_canonical().is_loopback()
    }
}

impl FromStr for TlsMode {
    type Err = ParseTlsModeError;

    fn from_str(text: &str) -> Result<Self, ParseTlsModeError> {
        Self::ALL.into_iter().find(|mode| mode.name().eq_ignore_ascii_case(text)).ok_or(ParseTlsModeError)
    }
}

impl fmt::Display for TlsMode {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.pad(self.name())
    }
}
