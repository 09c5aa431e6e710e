//! Starts the servers and stops them in the reverse order. Ports are bound first, then the store opens, then the ports listen.
//! Only a broker's main port listens earlier.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use mq_broker::{
    BrokerConfig, BrokerRole, Node, NodeHandle, NodeOptions, RequestTarget, Security, SecuritySettings,
    respond_while_opening,
};
use mq_grpc::{GrpcServer, name_server_handler};
use mq_namesrv::{ControllerConfig, NameServer, NamesrvConfig};
use tokio_util::sync::CancellationToken;
use tracing::warn;
use txn_commands::ConfiguredDatabase;

use super::broker_ports::{BrokerPorts, reachable_at};
use super::listen::{dialable, reserve};
use super::{banner, console, dns, metrics, name_server_metrics, relay, security};
use crate::options::servers::{BrokerOptions, NamesrvOptions, UpOptions};
use crate::options::settings;
use crate::output::print_line;
use crate::store_directory::endpoint::{EndpointAddress, StoreEndpoint};
use crate::store_directory::{make_new_files_private, nodes};

/// How long `ready` waits for a name server on another machine. Without one, the broker still serves clients that know its
/// address.
const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(3);
/// How long `ready` waits for the name server of this process, which is slow only on a busy machine.
const LOCAL_REGISTRATION_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) async fn name_server(options: &NamesrvOptions) -> Result<()> {
    make_new_files_private();
    let shutdown = mq_net::shutdown_on_signals(mq_net::SignalPolicy::ExitOnSecondSignal)?;
    let mut settings = SecuritySettings::default();
    options.security.apply(&mut settings);
    security::require_ca(&settings, false)?;
    if shutdown.run_until_cancelled(dns::wait_for("--bind", &options.bind)).await.is_none() {
        return Ok(());
    }
    let exposure = security::cluster_exposure(&options.security, &settings, false)?;
    let port = reserve("name server", &options.bind, options.port, &exposure)?;
    let security = security::resolve_name_server(&settings, &options.bind)?;
    banner::name_server(&port.address.to_string());
    banner::security(&security, settings.ca.as_deref().or(settings.certificate.as_deref()));
    let controller = options.controller.clone().map(|directory| ControllerConfig {
        directory,
        address: options.advertise.clone().unwrap_or_else(|| options.bind.with_port(port.address.port())),
        peers: options
            .peers
            .iter()
            .flat_map(|list| list.split(';'))
            .map(str::trim)
            .filter(|peer| !peer.is_empty())
            .map(String::from)
            .collect(),
        peer_timeout: Duration::from_millis(options.peer_timeout),
        ..ControllerConfig::default()
    });
    let tls_mode = security.tls_mode();
    let Security { authentication, tls } = security;
    let http2 = Some(name_server_handler(tls.clone()));
    let default_kv_config = options.controller.as_ref().map(|directory| directory.join("kvConfig.json"));
    let config = NamesrvConfig {
        kv_config_path: options.kv_config.clone().or(default_kv_config),
        controller,
        http2,
        authentication,
        tls: tls.clone(),
        ..NamesrvConfig::default()
    };
    let server = NameServer::new(config).context("the name server cannot start")?;
    let listener = port.listen()?;
    if let Some(address) = options.metrics {
        let exposure = security::cluster_exposure(&options.security, &settings, false)?;
        let port = reserve("metrics port", &address.ip().into(), address.port(), &exposure)?;
        banner::metrics(port.address, tls_mode);
        mq_process::spawn(name_server_metrics::serve(server.handle(), port.listen()?, tls, shutdown.clone()));
    }
    print_line("ready");
    server.run(listener, shutdown).await.context("the name server failed")
}

pub(crate) async fn broker(options: &BrokerOptions) -> Result<()> {
    make_new_files_private();
    let shutdown = mq_net::shutdown_on_signals(mq_net::SignalPolicy::ExitOnSecondSignal)?;
    let mut config = settings::load_with_name_servers(&options.store, options.namesrv.as_deref())?;
    options.security.apply(&mut config.security_settings);
    let has_users = security::has_users(&config)?;
    if !config.name_servers.is_empty() {
        security::require_ca(&config.security_settings, has_users)?;
    }
    let exposure = security::cluster_exposure(&options.security, &config.security_settings, has_users)?;
    if shutdown.run_until_cancelled(dns::wait_for_broker_names(&mut config)).await.is_none() {
        return Ok(());
    }
    let ports = BrokerPorts::reserve(&mut config, &exposure)?;
    OpenBroker::open(config, ports).await?.serve(REGISTRATION_TIMEOUT, None, None, shutdown).await
}

pub(crate) async fn up(options: &UpOptions, database: Option<ConfiguredDatabase>) -> Result<()> {
    let shutdown = mq_net::shutdown_on_signals(mq_net::SignalPolicy::ExitOnSecondSignal)?;
    let mut config = settings::load(&options.store)?;
    nodes::reject_multi_node_directory(&config.store_root)?;
    ensure!(
        config.replication.role != BrokerRole::Slave,
        "`mq up` has a name server of its own, which knows no master: start a slave with `mq broker -n NAME_SERVER`"
    );
    ensure!(
        !config.replication.in_group,
        "enableControllerMode=true is for `mq broker`, with name servers that have a controller"
    );
    options.security.apply(&mut config.security_settings);
    let exposure = security::up_exposure(options, &config, security::has_users(&config)?)?;
    if shutdown.run_until_cancelled(dns::wait_for_broker_names(&mut config)).await.is_none() {
        return Ok(());
    }
    let name_server = reserve("name server", &config.bind_address, options.namesrv_port, &exposure)?;
    let ports = BrokerPorts::reserve(&mut config, &exposure)?;
    config.name_servers = vec![dialable(name_server.address).to_string()];
    banner::name_server(&reachable_at(&config, name_server.address));
    let kv_config_path = Some(config.config_directory().join("kvConfig.json"));
    let broker = OpenBroker::open(config, ports).await?;
    // With the same certificate, the broker and the name server are nodes to each other.
    let Security { authentication, tls } = broker.node.handle().config().security.clone();
    let server = NameServer::new(NamesrvConfig {
        kv_config_path,
        authentication,
        tls,
        // Users often give a gRPC client the name server's address, so the broker serves it there, too.
        http2: Some(broker.grpc.handler()),
        ..NamesrvConfig::beside_a_broker()
    });
    let server = server.context("the name server cannot start")?;
    // The name server stops after the broker, so that the broker can unregister.
    let stop = CancellationToken::new();
    let running = mq_process::spawn(server.run(name_server.listen()?, stop.clone()));
    let served = broker.serve(LOCAL_REGISTRATION_TIMEOUT, Some(options), database, shutdown).await;
    stop.cancel();
    let ended = running.await.context("the name server failed")?;
    served.and(ended.context("the name server failed"))
}

/// A node whose store is open, with its gRPC server and the ports that it does not serve yet.
struct OpenBroker {
    node: Node,
    grpc: GrpcServer,
    ports: BrokerPorts,
}

impl OpenBroker {
    /// Prints the broker's part of the banner.
    async fn open(mut config: BrokerConfig, ports: BrokerPorts) -> Result<Self> {
        config.security = security::resolve_broker(&config)?;
        let store = config.store_root.display().to_string();
        let responding = Box::pin(respond_while_opening(ports.main_listener(), config.security.tls.clone()));
        let opening = mq_process::spawn_blocking(move || Node::open(NodeOptions::new(config)));
        let opened = tokio::select! {
            opened = opening => opened,
            never = responding => match never {},
        };
        let node = opened.context("opening the store panicked")?.with_context(|| format!("cannot start on {store}"))?;
        let handle = node.handle();
        // A slave's broker name and cluster name must match its master's. Saving them now would make a typo permanent.
        let replication = &handle.config().replication;
        if !replication.in_group && replication.role != BrokerRole::Slave {
            handle.config().save_names();
        }
        StoreEndpoint::save(handle.config(), EndpointAddress::Broker(dialable(ports.main_address()).to_string()));
        ports.print_banner(handle.config());
        Ok(Self { node, grpc: GrpcServer::new(handle), ports })
    }

    /// Runs the node until `shutdown`, or until it fails. The node of `mq up` has a console, and a relay if it has a database.
    async fn serve(
        self,
        registration_timeout: Duration,
        up: Option<&UpOptions>,
        database: Option<ConfiguredDatabase>,
        shutdown: CancellationToken,
    ) -> Result<()> {
        let Self { node, grpc, ports } = self;
        let handle = node.handle();
        let (listeners, metrics_listener) = ports.listen(grpc.handler());
        // The broker listens by now, so the console cannot take one of its ports.
        let BrokerConfig { name_servers, store_root, replication, .. } = handle.config();
        let _console = up.and_then(|up| console::start_embedded(up, handle.config(), name_servers.join(";")));
        let stop_metrics = CancellationToken::new();
        let _metrics_guard = stop_metrics.drop_guard_ref();
        if let Some(listener) = metrics_listener {
            mq_process::spawn(metrics::serve(node.handle(), listener, stop_metrics.clone()));
        }
        // The node stops after the relay, which finishes its last batch.
        let stop_node = if database.is_some() { CancellationToken::new() } else { shutdown.clone() };
        // In a task of its own, it gives back its permit also while a change of role blocks this one.
        let stop_grpc = stop_node.clone();
        let serving_grpc = mq_process::spawn(async move { grpc.run(stop_grpc).await });
        let mut relayed = Ok(());
        let starting = async {
            let registering = wait_for_registration(&handle, registration_timeout);
            if let Some(database) = database {
                if shutdown.run_until_cancelled(registering).await.is_some() {
                    relayed = relay::run_embedded(database, handle.config(), name_servers.join(";"), &shutdown).await;
                }
                stop_node.cancel();
            } else {
                registering.await;
                print_line("ready");
            }
            if replication.in_group {
                save_accepted_names(&handle).await;
            }
            std::future::pending().await
        };
        let ended = tokio::select! {
            ended = node.run(listeners, stop_node.clone()) => ended,
            never = starting => never,
        };
        // A node that fails has not cancelled the token.
        stop_node.cancel();
        serving_grpc.await.context("the gRPC server failed")?;
        let kind = if replication.in_group { "replica" } else { "broker" };
        ended.with_context(|| format!("the {kind} on {} ended", store_root.display())).and(relayed)
    }
}

/// Saves a replica's broker name and cluster name once it knows its master: the controller has accepted them then.
async fn save_accepted_names(node: &NodeHandle) {
    let mut role = node.watch_role();
    while node.target() == RequestTarget::Unavailable {
        role.changed().await;
    }
    let node = node.clone();
    mq_process::run_blocking(move || node.config().save_names()).await;
}

/// Waits until the store is open and a name server knows the broker. A replica does not wait for that, because it registers
/// only after its group has given it an id.
async fn wait_for_registration(node: &NodeHandle, timeout: Duration) {
    let broker = node.opened().await;
    if !node.config().replication.in_group && tokio::time::timeout(timeout, broker.registered()).await.is_err() {
        warn!("no name server responds yet; clients cannot find this broker until one does");
    }
}
