//! Limits what the peers at one address may hold at once, such as connections that have not authenticated.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use mq_protocol::address::network_of;
use parking_lot::Mutex;

/// Counts permits by address. Clones share the counts. The table has at most one entry for each permit.
#[derive(Clone, Debug)]
pub struct AddressLimit {
    max_per_address: usize,
    counts: Arc<Mutex<HashMap<IpAddr, usize>>>,
}

/// Counts against its address until it is dropped.
#[derive(Debug)]
pub struct AddressPermit {
    limit: AddressLimit,
    network: IpAddr,
}

impl AddressLimit {
    #[must_use]
    pub fn new(max_per_address: usize) -> Self {
        Self { max_per_address: max_per_address.max(1), counts: Arc::default() }
    }

    /// Returns `None` if the address is at its limit.
    #[must_use]
    pub fn acquire(&self, address: IpAddr) -> Option<AddressPermit> {
        let network = network_of(address);
        let mut counts = self.counts.lock();
        let count = counts.entry(network).or_default();
        if *count >= self.max_per_address {
            return None;
        }
        *count += 1;
        Some(AddressPermit { limit: self.clone(), network })
    }
}

impl Drop for AddressPermit {
    fn drop(&mut self) {
        let mut counts = self.limit.counts.lock();
        if let Some(count) = counts.remove(&self.network).filter(|count| *count > 1) {
            counts.insert(self.network, count - 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_at_its_limit_gets_a_permit_only_after_one_is_dropped() {
        let limit = AddressLimit::new(1);
        let acquire = |address: &str| limit.acquire(address.parse().unwrap());
        let permit = acquire("2001:db8::1").unwrap();
        assert!(acquire("2001:db8::2").is_none());
        assert!(acquire("10.0.0.1").is_some());
        drop(permit);
        assert!(acquire("2001:db8::2").is_some());
        assert!(limit.counts.lock().is_empty());
    }
}
