//! The binary `order-service`: reads the command line and runs one of its processes until a signal.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use order_service::analytics::{AnalyticsOptions, AnalyticsService};
use order_service::config::{
    AnalyticsArgs, Cli, LogisticsArgs, MigrateArgs, NotificationsArgs, PointsArgs, PublishingService, RedPacketsArgs,
    RepublishArgs, ServeArgs, ServiceCommand,
};
use order_service::logistics::{LogisticsOptions, LogisticsService};
use order_service::notifications::{NotificationService, NotificationsOptions};
use order_service::orders::service::{OrderService, OrderServiceOptions};
use order_service::points::{PointsOptions, PointsService};
use order_service::red_packets::{RedPacketOptions, RedPacketService};
use order_service::republish::{self, Republisher};
use shop_platform::access::AccessControl;
use shop_platform::clock::Clock;
use shop_platform::http::MerchantKey;
use shop_platform::partners::{CarrierClient, NotificationClient};
use shop_platform::{database, health_check, process};
use tokio_util::sync::CancellationToken;

fn main() -> ExitCode {
    run().map_or_else(|error| process::fail(&error), |()| ExitCode::SUCCESS)
}

#[tokio::main]
async fn run() -> anyhow::Result<()> {
    let cli: Cli = process::parse_arguments();
    process::start(&cli.log);
    let _guard = mq_process::exit_on_panic();
    let shutdown = process::shutdown_on_signals()?;
    let stopping = shutdown.clone();
    let result = match cli.command {
        ServiceCommand::Serve(args) => Box::pin(serve(args, shutdown)).await,
        ServiceCommand::RedPackets(args) => Box::pin(red_packets(args, shutdown)).await,
        ServiceCommand::Logistics(args) => Box::pin(logistics(args, shutdown)).await,
        ServiceCommand::Notifications(args) => Box::pin(notifications(args, shutdown)).await,
        ServiceCommand::Points(args) => Box::pin(points(args, shutdown)).await,
        ServiceCommand::Analytics(args) => Box::pin(analytics(args, shutdown)).await,
        // Unlike a service, this command does not wait for its database.
        ServiceCommand::Migrate(args) => {
            return shutdown
                .run_until_cancelled(Box::pin(migrate(args)))
                .await
                .context("the migration was interrupted")?;
        }
        ServiceCommand::Republish(args) => {
            let republishing = shutdown.run_until_cancelled(Box::pin(publish_again(args)));
            return republishing.await.context("the command was interrupted; run it again")?;
        }
        ServiceCommand::Ready(args) => health_check::check(args.listen).await,
    };
    process::restart_if_database_unavailable(result, &stopping).await
}

async fn migrate(args: MigrateArgs) -> anyhow::Result<()> {
    let db = database::connect(&args.database_url).await?;
    args.service.schema().migrate(&db).await
}

async fn publish_again(args: RepublishArgs) -> anyhow::Result<()> {
    let republisher = Republisher {
        db: database::connect(&args.database_url).await?,
        producer: mq_client::Producer::builder(&args.namesrv_addr).group(republish::GROUP).build().await?,
        since_ms: args.since.as_millisecond(),
    };
    let messages = match args.service {
        PublishingService::Orders => {
            Box::pin(republisher.orders(Duration::from_secs(args.close_after_seconds))).await?
        }
        PublishingService::Logistics => Box::pin(republisher.logistics()).await?,
    };
    republisher.producer.close().await;
    tracing::info!(messages, "the messages are published again");
    Ok(())
}

async fn serve(args: ServeArgs, shutdown: CancellationToken) -> anyhow::Result<()> {
    let listener = args.service.listen.bind().await?;
    let here = format!("http://{}/gateway/callback", listener.local_addr()?);
    let options = OrderServiceOptions {
        db: database::connect(&args.database_url).await?,
        clock: Clock::system(),
        name_servers: args.service.namesrv_addr,
        gateway_url: args.gateway_url,
        gateway_secret: args.gateway_secret,
        callback_url: args.callback_url.unwrap_or(here),
        access: args.service.access.access(),
        preset_users: args.preset_users,
        close_after: Duration::from_secs(args.close_after_seconds),
        checks: args.checks.into(),
    };
    // `open` waits for unreachable brokers.
    let Some(service) = shutdown.run_until_cancelled(OrderService::open(options)).await else { return Ok(()) };
    service?.run(listener, shutdown).await
}

async fn red_packets(args: RedPacketsArgs, shutdown: CancellationToken) -> anyhow::Result<()> {
    let listener = args.service.listen.bind().await?;
    let options = RedPacketOptions {
        db: database::connect(&args.database_url).await?,
        clock: Clock::system(),
        name_servers: args.service.namesrv_addr,
        access: args.service.access.access(),
        open_for: Duration::from_secs(args.packet_seconds.into()),
    };
    let Some(packets) = shutdown.run_until_cancelled(RedPacketService::open(options)).await else { return Ok(()) };
    packets?.run(listener, shutdown).await
}

async fn logistics(args: LogisticsArgs, shutdown: CancellationToken) -> anyhow::Result<()> {
    let listener = args.service.listen.bind().await?;
    let merchant = MerchantKey { secret: args.partner.partners_secret, clock: Clock::system() };
    let options = LogisticsOptions {
        db: database::connect(&args.database_url).await?,
        clock: Clock::system(),
        name_servers: args.service.namesrv_addr,
        access: args.service.access.access(),
        carrier: CarrierClient::new(args.partner.partners_url, merchant),
        checks: args.checks.into(),
    };
    let Some(logistics) = shutdown.run_until_cancelled(LogisticsService::open(options)).await else { return Ok(()) };
    logistics?.run(listener, shutdown).await
}

async fn notifications(args: NotificationsArgs, shutdown: CancellationToken) -> anyhow::Result<()> {
    let listener = args.service.listen.bind().await?;
    let merchant = MerchantKey { secret: args.partner.partners_secret, clock: Clock::system() };
    let options = NotificationsOptions {
        db: database::connect(&args.database_url).await?,
        name_servers: args.service.namesrv_addr,
        access: args.service.access.access(),
        provider: NotificationClient::new(args.partner.partners_url, merchant),
    };
    NotificationService::open(options).await?.run(listener, shutdown).await
}

async fn points(args: PointsArgs, shutdown: CancellationToken) -> anyhow::Result<()> {
    let listener = args.service.listen.bind().await?;
    let options = PointsOptions {
        db: database::connect(&args.database_url).await?,
        name_servers: args.service.namesrv_addr,
        access: args.service.access.access(),
    };
    PointsService::open(options).await?.run(listener, shutdown).await
}

async fn analytics(args: AnalyticsArgs, shutdown: CancellationToken) -> anyhow::Result<()> {
    let listener = args.listen.bind().await?;
    let clock = Clock::system();
    let options = AnalyticsOptions {
        source_url: args.source_url,
        db: database::connect(&args.database_url).await?,
        access: AccessControl::without_users(clock.clone(), args.admin_token),
        clock,
    };
    AnalyticsService::open(options).await?.run(listener, shutdown).await
}
