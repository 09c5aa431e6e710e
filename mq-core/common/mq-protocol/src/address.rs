//! Groups the addresses of peers.

use std::net::{IpAddr, Ipv6Addr};

/// Returns what a limit counts as one address. One IPv6 host usually has a whole /64.
#[must_use]
pub fn network_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into(),
        address @ IpAddr::V4(_) => address,
    }
}
