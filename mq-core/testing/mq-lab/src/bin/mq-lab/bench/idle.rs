//! `idle`: connections that register a producer, as clients do, and then stay silent. It measures the memory that each costs
//! the broker.

use std::fmt;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;
use mq_bench::connection::Connection;
use mq_bench::frames::RequestTemplate;
use mq_bench::usage::anonymous_mib;
use mq_protocol::body::{HeartbeatData, ProducerData};
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use serde::Serialize;

const GROUP: &str = "mq-bench-idle";

#[derive(Args)]
pub(crate) struct IdleConnectionsBenchOptions {
    /// The broker's address.
    #[arg(long, default_value = "127.0.0.1:10911")]
    pub(crate) addr: String,
    /// The broker's process on this machine.
    #[arg(long)]
    pub(crate) pid: u32,
    #[arg(long, default_value_t = 15_000)]
    pub(crate) connections: usize,
    /// Seconds from the last connection to the measurement.
    #[arg(long, default_value_t = 3.0)]
    pub(crate) rest: f64,
}

#[derive(Serialize)]
pub(crate) struct IdleConnectionsBenchReport {
    connections: usize,
    anonymous_mib_before: f64,
    anonymous_mib: f64,
    pub(crate) kib_each: f64,
}

pub(crate) async fn idle(options: &IdleConnectionsBenchOptions) -> Result<IdleConnectionsBenchReport> {
    ensure!(options.connections > 0, "at least one connection is needed");
    let before = anonymous_mib(&[options.pid])?;
    let mut connections = Vec::with_capacity(options.connections);
    for number in 0..options.connections {
        let opened = register(&options.addr, number).await;
        connections.push(opened.with_context(|| format!("connection {number}"))?);
    }
    tokio::time::sleep(Duration::from_secs_f64(options.rest.max(0.0))).await;
    let after = anonymous_mib(&[options.pid])?;
    let kib_each = (after - before) * 1024.0 / connections.len() as f64;
    Ok(IdleConnectionsBenchReport {
        connections: connections.len(),
        anonymous_mib_before: before,
        anonymous_mib: after,
        kib_each,
    })
}

async fn register(address: &str, number: usize) -> Result<Connection> {
    let mut connection = Connection::small(address).await?;
    let producer = ProducerData { group_name: GROUP.into(), ..ProducerData::default() };
    let client_id = format!("127.0.0.1@idle-{number}");
    let data = HeartbeatData { client_id, producer_data_set: vec![producer], ..HeartbeatData::default() };
    let mut out = Vec::new();
    RequestTemplate::new(Command::request(request::HEART_BEAT).with_body(serde_json::to_vec(&data)?))
        .put(&mut out, 0, 0, 0);
    connection.write(&out).await?;
    connection
        .read_frames(|response| {
            ensure!(response.code == 0, "the heartbeat is rejected: {}", response.error_text());
            Ok(())
        })
        .await?;
    Ok(connection)
}

impl fmt::Display for IdleConnectionsBenchReport {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "{} idle connections: {:.1} KiB each ({:.1} MiB before, {:.1} MiB with them)",
            self.connections, self.kib_each, self.anonymous_mib_before, self.anonymous_mib
        )
    }
}
