//! The lines that a user reads at the start: addresses, the store's directory, the flush mode and the modes of security.

use std::net::SocketAddr;
use std::path::Path;

use mq_auth::AuthenticationMode;
use mq_broker::{BrokerConfig, BrokerRole, FlushDiskType, Security};
use mq_net::TlsMode;

use crate::output::print_line;
use crate::output::timestamp::utc_date;

pub(crate) fn name_server(address: &str) {
    print_line(format_args!("name server  {address}"));
}

pub(crate) fn broker(config: &BrokerConfig, address: &str) {
    print_line(format_args!("broker       {address} ({} of {})", config.broker_name, config.cluster_name));
    print_line(format_args!("store        {}", config.store_root.display()));
    if config.name_servers.is_empty() {
        print_line("registered   nowhere: no name server is given (-n), so clients cannot find this broker");
    }
    if config.replication.in_group {
        return print_line(
            "role         replica of a group: a send is acknowledged once it is on the disks of the in-sync set",
        );
    }
    let (id, port) = (config.replication.broker_id, config.port_for_slaves());
    match config.replication.role {
        BrokerRole::AsyncMaster
            if config.replication.wanted_replicas.unwrap_or(1).max(config.replication.min_replicas) > 1 =>
        {
            print_line("role         ASYNC_MASTER: NO SEND WAITS FOR A SLAVE; that needs brokerRole=SYNC_MASTER");
        }
        BrokerRole::AsyncMaster => {}
        BrokerRole::SyncMaster => {
            print_line(format_args!("role         SYNC_MASTER: a send waits for the slaves, whose port is {port}"))
        }
        BrokerRole::Slave => {
            print_line(format_args!("role         SLAVE {id}: it copies its master's log and serves reads"))
        }
    }
    match config.flush_disk_type {
        FlushDiskType::Sync => print_line("flush        SYNC_FLUSH: a send is acknowledged once it is on disk"),
        FlushDiskType::Async => {
            print_line(
                "flush        ASYNC_FLUSH: SENDS ARE ACKNOWLEDGED BEFORE THEY ARE ON DISK, so a crash loses the newest",
            );
            tracing::warn!("flushDiskType=ASYNC_FLUSH: sends are acknowledged before they are on disk");
        }
    }
}

pub(crate) fn grpc(address: &str) {
    print_line(format_args!("gRPC         {address}"));
}

pub(crate) fn metrics(address: SocketAddr, tls: TlsMode) {
    let scheme = if tls == TlsMode::Enforcing { "https" } else { "http" };
    print_line(format_args!("metrics      {scheme}://{address}/metrics"));
}

/// `trusted` is the file that a client has to trust. It is `None` if the certificate is kept nowhere.
pub(crate) fn security(security: &Security, trusted: Option<&Path>) {
    let (authentication, mode) = (security.authentication, security.tls_mode());
    let meaning = match authentication {
        AuthenticationMode::Disabled => "whoever reaches a port has all rights",
        AuthenticationMode::Permissive => "UNSIGNED REQUESTS ARE ACCEPTED, which is for a migration",
        AuthenticationMode::Enforcing if security.is_enforcing() => {
            "requests are signed, and plain text is for loopback only"
        }
        AuthenticationMode::Enforcing => "PLAIN TEXT IS ACCEPTED, which is for a migration",
    };
    print_line(format_args!("security     authentication {authentication}, TLS {mode}: {meaning}"));
    let (Some(tls), Some(trusted)) = (&security.tls, trusted) else { return };
    let trusted = trusted.display();
    if authentication == AuthenticationMode::Disabled {
        return print_line(format_args!("TLS clients  trust {trusted}"));
    }
    print_line(format_args!("certificate  valid until {}, SHA-256 {}", utc_date(tls.expires_at()), tls.fingerprint()));
    print_line(format_args!(
        "clients      MQ_CA_FILE={trusted} MQ_ACCESS_KEY=NAME MQ_SECRET_KEY_FILE=FILE, with a user from `mq user add NAME`"
    ));
}

/// `needs_tls` is true if other machines can reach the console, and only with TLS.
pub(crate) fn console(address: SocketAddr, needs_tls: bool) {
    let (scheme, others) = match (needs_tls, address.ip().is_loopback()) {
        (false, _) => ("http", ""),
        (true, false) => ("https", ""),
        (true, true) => ("http", " (https:// from other machines)"),
    };
    let missing =
        if mq_console::has_pages() { "" } else { " (its pages are missing: `make mq` needs Node.js for them)" };
    print_line(format_args!("console      {scheme}://{address}/{others}{missing}"));
}
