//! Runs a relay: alone as `mq relay`, or as a part of `mq up`.

use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use clap::Args;
use clap::builder::BoolishValueParser;
use mq_auth::AuthenticationMode;
use mq_broker::BrokerConfig;
use mq_client::SecurityOptions;
use mq_net::{Listener, SignalPolicy};
use tokio_util::sync::CancellationToken;
use txn_commands::{ConfiguredDatabase, serve_http, start_relay};
use txn_sdk::{DEFAULT_GROUP, RelayDatabaseOptions, RelayOptions, TxnRelay};

use crate::options::connection::CommonOptions;
use crate::options::databases::DatabaseArguments;
use crate::output::print_line;
use crate::store_directory::endpoint::NodeFiles;

const SAMPLE_INSERT: &str = r#"INSERT INTO checkback_outbox (topic, body_text, message_keys) VALUES ('ORDER_PAID', '{"order_id": 7}', 'order-7');"#;

#[derive(Debug, Args)]
pub(crate) struct RelayArguments {
    #[command(flatten)]
    databases: DatabaseArguments,
    /// The producer group whose rows are published.
    #[arg(long, env = "MQ_GROUP", default_value = DEFAULT_GROUP, conflicts_with = "config")]
    group: String,
    /// Delete the old inbox rows of only these consumer groups, separated by commas [default: all groups].
    #[arg(long, env = "MQ_CONSUMER_GROUPS", value_delimiter = ',', value_name = "GROUPS", conflicts_with = "config")]
    consumer_groups: Vec<String>,
    /// Create or migrate the checkback_* tables, instead of waiting for the service's migrations.
    #[arg(long, env = "MQ_CREATE_TABLES", value_parser = BoolishValueParser::new())]
    create_tables: bool,
    /// The limit of connections to all databases together [default: one for each database, and four more].
    #[arg(long, env = "MQ_MAX_CONNECTIONS", value_name = "NUMBER")]
    max_connections: Option<NonZeroUsize>,
    /// Serve /livez, /readyz and /metrics at this address, in plain HTTP and to everybody.
    #[arg(long, env = "MQ_LISTEN", value_name = "ADDRESS")]
    listen: Option<SocketAddr>,
    #[command(flatten)]
    common: CommonOptions,
}

pub(crate) async fn run(arguments: &RelayArguments) -> Result<()> {
    crate::store_directory::make_new_files_private();
    let RelayArguments { databases, group, consumer_groups, create_tables, max_connections, listen, common } =
        arguments;
    let shutdown = mq_net::shutdown_on_signals(SignalPolicy::ExitOnSecondSignal)?;
    let databases = databases.load(RelayDatabaseOptions {
        groups: vec![group.clone()],
        consumer_groups: consumer_groups.clone(),
        create_tables: *create_tables,
        ..RelayDatabaseOptions::default()
    })?;
    let options = RelayOptions {
        name_servers: common.namesrv.clone(),
        security: Some(common.security.resolve(&common.namesrv).await?),
        max_connections: max_connections.map(NonZeroUsize::get),
    };
    let relay = Arc::new(start_relay(options, databases).context("the relay cannot start")?);
    if let Some(address) = listen {
        let listener = Listener::bind(*address).await.with_context(|| format!("cannot listen on {address}"))?;
        tracing::info!(address = %listener.local_addr()?, "serving probes and metrics");
        mq_process::spawn(serve_http(listener, relay.clone(), shutdown.clone())?);
    }
    run_until(&relay, &shutdown, || ()).await
}

/// Runs the relay of `mq up` until `shutdown`, and prints `ready` once the database has its tables.
pub(crate) async fn run_embedded(
    database: ConfiguredDatabase,
    config: &BrokerConfig,
    name_servers: String,
    shutdown: &CancellationToken,
) -> Result<()> {
    let mut security = NodeFiles::own_client_options(config)?;
    if !security.uses_tls() && config.security.authentication == AuthenticationMode::Enforcing {
        security = SecurityOptions::from_env()?;
        ensure!(
            security.signer().is_some(),
            "without TLS, the relay needs a user: set MQ_ACCESS_KEY and MQ_SECRET_KEY_FILE"
        );
    }
    let options = RelayOptions { name_servers, security: Some(security), max_connections: None };
    let relay = start_relay(options, vec![database]).context("the relay cannot start")?;
    let announce = || {
        print_line(format_args!(
            "relay        publishes the rows of checkback_outbox in the producer group {DEFAULT_GROUP}"
        ));
        print_line(format_args!("try          {SAMPLE_INSERT}"));
        print_line("then         mq explain order-7");
        print_line("ready");
    };
    run_until(&relay, shutdown, announce).await
}

async fn run_until(relay: &TxnRelay, shutdown: &CancellationToken, on_opened: impl FnOnce()) -> Result<()> {
    if let Some(opened) = shutdown.run_until_cancelled(relay.opened()).await {
        opened.context("the relay cannot start")?;
        on_opened();
    }
    shutdown.cancelled().await;
    relay.shutdown().await;
    Ok(())
}
