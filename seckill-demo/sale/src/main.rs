//! The binary `flash-sale`: reads the command line and runs the service until a signal.
// The futures of the commands are nested more deeply than the default allows.
#![recursion_limit = "256"]

use std::process::ExitCode;

use flash_sale::config::{Cli, Command, ServeArgs};
use flash_sale::serve::{FlashSaleService, SaleOptions};
use shop_platform::clock::Clock;
use shop_platform::{health_check, process};
use tokio_util::sync::CancellationToken;

/// One thread frees what another has allocated for a purchase, which is slow with the system's allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[tokio::main]
async fn main() -> ExitCode {
    run().await.unwrap_or_else(|error| process::fail(&error))
}

async fn run() -> anyhow::Result<ExitCode> {
    let cli: Cli = process::parse_arguments();
    process::start(&cli.log);
    let _guard = mq_process::exit_on_panic();
    let shutdown = process::shutdown_on_signals()?;
    match cli.command {
        Command::Serve(args) => Box::pin(serve(args, shutdown)).await?,
        Command::Ready(args) => health_check::check(args.listen).await?,
    }
    Ok(ExitCode::SUCCESS)
}

async fn serve(args: ServeArgs, shutdown: CancellationToken) -> anyhow::Result<()> {
    let listener = args.listen.bind().await?;
    let options = SaleOptions {
        redis_url: args.redis_url,
        name_servers: args.namesrv_addr,
        order_service_url: args.order_service_url,
        session_key: args.session_key,
        admin_token: args.admin_token,
        admission: args.admission.into(),
        clock: Clock::system(),
    };
    FlashSaleService::open(options).await?.run(listener, shutdown).await
}
