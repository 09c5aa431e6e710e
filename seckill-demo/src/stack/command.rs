//! The commands `seckill-demo up` and `seckill-demo walk`.

use std::io::Write;
use std::net::SocketAddr;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, Result, ensure};
use futures_util::FutureExt;
use mq_net::Listener;
use tokio_util::sync::CancellationToken;

use super::database::DatabaseKind;
use super::process::LogSink;
use super::products;
use super::programs::StackAddresses;
use super::up::{ShopProcessStack, StackOptions, TimeToPay};
use super::walk::{self, WorkflowReportRow};
use crate::config::{UpArgs, WalkArgs};
use crate::faults::FaultInjector;
use crate::site::DemoSite;

pub async fn run(args: UpArgs, shutdown: CancellationToken) -> Result<ExitCode> {
    let temporary = tempfile::Builder::new().prefix("checkback-demo-").tempdir()?;
    let data = args.data.as_deref().unwrap_or(temporary.path());
    record_publish_mode(data, args.outbox)?;
    let time_to_pay = if args.check { TimeToPay::FOR_PROGRAMS } else { TimeToPay::FOR_PEOPLE };
    let options = StackOptions {
        redis_url: args.redis_url.clone(),
        name_server: args.name_server,
        nodes: args.nodes,
        brokers: args.brokers,
        broker_settings: args.broker_settings.join("\n"),
        program_directory: None,
        database: DatabaseKind::Sqlite,
        database_url: None,
        time_to_pay,
        // Only the walk on the shop's own broker waits for a packet to expire.
        packet_seconds: (args.check && args.name_server.is_none()).then_some(walk::PACKET_SECONDS),
        uses_outbox: args.outbox,
        is_exposed: args.insecure,
        log: LogSink::Terminal,
    };
    let starting = ShopProcessStack::start(data, options);
    let mut stack = tokio::select! {
        stack = starting => stack?,
        () = shutdown.cancelled() => return Ok(ExitCode::FAILURE),
    };
    let console = if args.check { None } else { Some(stack.add_console().await?) };
    for moved in &stack.ports.moved {
        mq_process::log::print_banner(moved);
    }
    let result = match console {
        Some(console) => wait(&mut stack, console, &shutdown).await,
        None => walk_all(&mut stack, &args, &shutdown).await,
    };
    stack.stop().await?;
    if result? {
        return Ok(ExitCode::SUCCESS);
    }
    Ok(ExitCode::FAILURE)
}

/// Fails if the directory has a shop of the other mode, whose databases would reject each ordered message.
fn record_publish_mode(data: &Path, uses_outbox: bool) -> Result<()> {
    let mode = if uses_outbox { "with --outbox" } else { "without --outbox" };
    let file = data.join("publish-mode");
    if let Ok(recorded) = std::fs::read_to_string(&file) {
        ensure!(
            recorded == mode,
            "the shop in {} was created {recorded}: start it that way, or choose another --data",
            data.display()
        );
    }
    std::fs::create_dir_all(data).with_context(|| format!("cannot create {}", data.display()))?;
    std::fs::write(&file, mode).with_context(|| format!("cannot write {}", file.display()))
}

/// Walks through a shop that runs already.
pub async fn walk_running(args: WalkArgs) -> Result<ExitCode> {
    let results = walk::over_http(StackAddresses::usual()?, args.buyers).await?;
    writeln!(std::io::stdout(), "{}", walk::report(&results))?;
    Ok(if results.iter().all(WorkflowReportRow::holds) { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

async fn wait(stack: &mut ShopProcessStack, console: SocketAddr, shutdown: &CancellationToken) -> Result<bool> {
    products::plan_sales(&stack.at).await?;
    let site = Box::pin(DemoSite::new(stack, console)).await?;
    mq_process::spawn(site.serve(Listener::bind(stack.at.site).await?, shutdown.clone()));
    mq_process::log::print_banner(&format!("\nThe shop is open: http://{}\nCtrl-C stops everything.", stack.at.proxy));
    stack.run_until(shutdown).await?;
    Ok(true)
}

async fn walk_all(stack: &mut ShopProcessStack, args: &UpArgs, shutdown: &CancellationToken) -> Result<bool> {
    let walking = match args.name_server {
        Some(_) => walk::over_http(stack.at, args.walk.buyers).boxed_local(),
        None => walk::all(stack.shell_commands(), Box::pin(FaultInjector::new(stack)).await?, args.walk.buyers)
            .boxed_local(),
    };
    let results = tokio::select! {
        results = walking => results?,
        ended = stack.run_until(shutdown) => return ended.map(|()| false),
    };
    writeln!(std::io::stdout(), "{}", walk::report(&results))?;
    Ok(results.iter().all(WorkflowReportRow::holds))
}
