//! The binary `order-service`: reads the command line and runs one of its processes until a signal.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use mq_net::Listener;
use order_service::config::{Cli, PublishingService, RepublishArgs, ServiceCommand, ShopCommand};
use order_service::orders::service::{self as orders, OrderServiceOptions};
use order_service::republish::Republisher;
use order_service::{logistics, notifications, points, red_packets};
use shop_platform::partners::{CarrierClient, NotificationClient};
use shop_platform::service::Service;
use shop_platform::{database, health_check, process, publisher};
use tokio_util::sync::CancellationToken;

/// mimalloc saves CPU time, because sea-orm builds each statement from many small allocations.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    run().map_or_else(|error| process::fail(&error), |()| ExitCode::SUCCESS)
}

#[tokio::main]
async fn run() -> anyhow::Result<()> {
    let cli: Cli = process::parse_arguments();
    process::start(&cli.log);
    let _guard = mq_process::exit_on_panic();
    let shutdown = process::shutdown_on_signals()?;
    let interrupted = "the command was interrupted; run it again";
    match cli.command {
        ShopCommand::Service(command) => {
            let run = async |stop: CancellationToken| {
                // `open` can wait long for the database, or for the migration of another instance.
                let Some(opened) = stop.run_until_cancelled(Box::pin(open(command.clone()))).await else {
                    return Ok(());
                };
                let (listener, service) = opened?;
                service.run(listener, stop).await
            };
            process::retry_while_database_unavailable(&shutdown, run).await
        }
        ShopCommand::Migrate(args) => {
            let migration =
                async { args.service.schema().migrate(&database::connect(&args.database_url).await?).await };
            shutdown.run_until_cancelled(Box::pin(migration)).await.context(interrupted)?
        }
        ShopCommand::Republish(args) => {
            shutdown.run_until_cancelled(Box::pin(republish(args))).await.context(interrupted)?
        }
        ShopCommand::Ready(args) => health_check::check(args.listen).await,
    }
}

async fn open(command: ServiceCommand) -> anyhow::Result<(Listener, Service)> {
    match command {
        ServiceCommand::Serve(args) => {
            let (listener, context) = args.service.connect("orders").await?;
            let options = OrderServiceOptions {
                gateway: args.gateway.into(),
                preset_users: args.preset_users,
                return_hosts: args.return_hosts,
                close_after: Duration::from_secs(args.close_after_seconds),
            };
            Ok((listener, orders::open(context, options).await?))
        }
        ServiceCommand::RedPackets(args) => {
            let (listener, context) = args.service.connect("red-packets").await?;
            Ok((listener, red_packets::open(context, Duration::from_secs(args.packet_seconds.into())).await?))
        }
        ServiceCommand::Logistics(args) => {
            let carrier = CarrierClient::new(&args.partners_url, args.merchant());
            let (listener, context) = args.service.connect("logistics").await?;
            Ok((listener, logistics::open(context, carrier).await?))
        }
        ServiceCommand::Notifications(args) => {
            let provider = NotificationClient::new(&args.partners_url, args.merchant());
            let (listener, context) = args.service.connect("notifications").await?;
            Ok((listener, notifications::open(context, provider).await?))
        }
        ServiceCommand::Analytics(args) => {
            let (listener, context) = args.service.connect("analytics").await?;
            let (service, _) = shop_analytics::open(context, args.source_url).await?;
            Ok((listener, service))
        }
        ServiceCommand::Points(args) => {
            let (listener, context) = args.connect("points").await?;
            Ok((listener, points::open(context).await?))
        }
    }
}

async fn republish(args: RepublishArgs) -> anyhow::Result<()> {
    let (group, topics) = match args.service {
        PublishingService::Orders => (orders::GROUP, orders::PUBLISHED_TOPICS),
        PublishingService::Logistics => (logistics::GROUP, logistics::PUBLISHED_TOPICS),
        PublishingService::RedPackets => (red_packets::GROUP, red_packets::PUBLISHED_TOPICS),
    };
    let db = database::connect(&args.database_url).await?;
    let txn = publisher::connect(&args.namesrv_addr, &db, args.publishing.into(), group, topics).await?;
    let republisher = Republisher { txn, since_ms: args.since.0 };
    let published = match args.service {
        PublishingService::Orders => Box::pin(republisher.orders(Duration::from_secs(args.close_after_seconds))).await,
        PublishingService::Logistics => Box::pin(republisher.logistics()).await,
        PublishingService::RedPackets => Box::pin(republisher.red_packets()).await,
    };
    republisher.txn.shutdown().await;
    let messages = published?;
    tracing::info!(messages, "the messages are published again");
    Ok(())
}
