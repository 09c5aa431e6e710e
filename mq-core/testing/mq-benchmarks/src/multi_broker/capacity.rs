//! Measures the capacity in docs/reference/performance.md on one replica group at full load, with users and TLS.

use std::time::Duration;

use anyhow::Result;
use mq_bench::measurement::Measurement;
use mq_bench::options::TargetOptions;
use mq_bench::statistics::maximum;
use mq_bench::usage;
use mq_testkit::multi_broker::MultiBrokerOptions;
use mq_testkit::scaling::BROKER_A;
use mq_testkit::security::{TestSecurity, security_options};

use super::{MultiBrokerBenchOptions, TOPIC, replica_groups, start_cluster};
use crate::scenarios::{self, Operation, Protocol, timed};

pub(super) fn measure(options: &MultiBrokerBenchOptions) -> Result<Vec<Measurement>> {
    let cluster = start_cluster(MultiBrokerOptions { secure: true, ..replica_groups(1) })?;
    // The gRPC scenarios create a topic and groups, which a normal user may not do.
    let environment = cluster.security().expect("the cluster is secured").user_environment(TestSecurity::ADMIN);
    let security = security_options(&environment)?;
    let master = cluster.master(BROKER_A)?;
    let processes = cluster.process_ids(BROKER_A);
    let cpu = || processes.iter().map(|&id| usage::cpu(&[id])).collect::<Result<Vec<Duration>>>();
    let log_end = || cluster.with_admin(async |admin| Ok(admin.replica_status(&master.to_string()).await?.end.0));

    // Transactions through gRPC go to a topic with this suffix.
    let grpc_topic = format!("{TOPIC}-txn");
    let cases = [
        (Protocol::Remoting, Operation::Transaction, TOPIC),
        (Protocol::Remoting, Operation::Pull, TOPIC),
        (Protocol::Grpc, Operation::Transaction, TOPIC),
        (Protocol::Grpc, Operation::Pop, grpc_topic.as_str()),
    ];
    let mut results = Vec::new();
    for (protocol, operation, topic) in cases {
        let target = TargetOptions { security: security.clone(), ..scenarios::target(master, &[], topic) };
        // A warm-up would add CPU time and bytes, but no counted messages.
        let scenario = operation.scenario(target, timed(options.seconds, 0.0));
        let log_before = log_end()?;
        let cpu_before = cpu()?;
        let report = match protocol {
            Protocol::Remoting => scenarios::run(&scenario)?,
            Protocol::Grpc => scenarios::run_grpc(&scenario, master)?,
        };
        let cpu_times = cpu()?.into_iter().zip(cpu_before).map(|(after, before)| after.saturating_sub(before));
        let busiest_us = maximum(cpu_times.map(|time| time.as_secs_f64() * 1e6));
        let log_bytes = (log_end()? - log_before) as f64;
        let messages = report.messages as f64;
        let label = operation.label(protocol);
        results.extend([
            Measurement::new(format!("{label}, µs of the busiest replica's CPU"), busiest_us / messages),
            Measurement::new(format!("{label}, bytes of log"), log_bytes / messages),
            Measurement::new(format!("{label}, per second"), report.messages_per_second),
        ]);
    }
    Ok(results)
}
