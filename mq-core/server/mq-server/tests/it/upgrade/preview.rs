//! The two fixtures that a build before release 0.1.0 wrote. They have few contents, and record no format version.

use std::path::Path;

use mq_client::{Message, QueueOffset, Verdict};

use super::clients::{Clients, SECRET, block_on, retry};
use super::tarball;
use super::topology::Topology;

pub(super) fn check(topology: Topology, fixture: &Path) {
    let operator = tarball::unpack(topology, fixture);
    topology.run(&operator, check_contents);
    topology.verify_stores(&operator);
}

fn check_contents(clients: &Clients) {
    assert!(retry("the groups are listed", || clients.admin.groups()).contains_key("packers"));
    assert_eq!(clients.bodies("orders"), ["order-0", "order-1", "order-2"]);
    assert_eq!(clients.committed("readers", "orders"), Some(2));
    clients.wait_for_key("orders", "order-1", &["order-1"]);
    clients.wait_for_bodies("%DLQ%packers", &["poison"]);
    clients.wait_for_bodies("reminders", &["timer"]);

    // This producer would also commit a half message whose verdict was forgotten.
    let _bank = clients.bank(Verdict::Commit);
    clients.wait_for_bodies("payments", &["committed", "pending"]);

    let shop = clients.producer_of("shop", SECRET);
    assert_eq!(block_on(shop.send(Message::new("orders", "order-3"))).unwrap().queue_offset, QueueOffset(3));
    assert!(block_on(shop.send(Message::new("parcels", "not in the access list"))).is_err());
}
