//! `mq bench`: the scenarios of `mq-bench` as a command.

use anyhow::Result;
use clap::Args;
use mq_bench::options::Scenario;

use crate::options::credentials::ClientSecurityFlags;
use crate::output::OutputTable;

#[derive(Debug, Args)]
pub(crate) struct BenchOptions {
    #[command(subcommand)]
    scenario: Scenario,
    /// Use gRPC, as RocketMQ 5's clients do. `txn`, `idle` and `lite` then add their name to --topic.
    #[arg(long, global = true)]
    grpc: bool,
    /// Where gRPC is served, such as Apache's proxy; implies --grpc [default: at the broker's address].
    #[arg(long, value_name = "ADDRESS", global = true)]
    grpc_addr: Option<String>,
    #[command(flatten)]
    security: ClientSecurityFlags,
}

/// Returns the report. The command fails if the server rejected requests.
pub(crate) fn run(options: &BenchOptions) -> Result<OutputTable> {
    let mut scenario = options.scenario.clone();
    let target = scenario.target_mut();
    let address = options.grpc_addr.as_ref().or(target.namesrv.as_ref()).unwrap_or(&target.addr);
    let security = mq_bench::block_on(options.security.resolve(address))?;
    target.security = security;
    let report = mq_bench::block_on(async {
        let _guard = mq_process::exit_on_panic();
        if options.grpc || options.grpc_addr.is_some() {
            Box::pin(scenario.run_grpc(options.grpc_addr.as_deref())).await
        } else {
            scenario.run().await
        }
    })?;
    Ok(OutputTable::report(report.to_string(), serde_json::to_value(&report)?).with_outcome(report.check()))
}
