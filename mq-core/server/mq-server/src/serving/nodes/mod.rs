//! `mq up --nodes 3` and `mq up --brokers 2`: replica groups on one machine, and name servers with their controller. Each server is
//! a child process that runs this program.

mod child;
mod layout;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use mq_admin::Admin;
use mq_broker::{BrokerConfig, edit_user_table, read_user_table};
use mq_client::ClientOptions;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::{banner, console, dns, relay, security, servers};
use crate::options::databases::embedded_database;
use crate::options::servers::UpOptions;
use crate::options::settings;
use crate::output::print_line;
use crate::store_directory::endpoint::{EndpointAddress, NodeFiles, StoreEndpoint};
use crate::store_directory::{make_new_files_private, nodes};
pub(crate) use child::end_with_parent;
use child::{ChildServerSpec, ReadyAndStopTokens};
use layout::NodeLayout;

/// How often the start checks whether the group is in sync.
const SYNC_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A start that takes longer than this tells the user where to look.
const SLOW_START: Duration = Duration::from_secs(30);

/// Runs `mq up`, with one node or with several.
pub(crate) async fn up(options: &UpOptions) -> Result<()> {
    make_new_files_private();
    let database = options.database.as_deref().map(|url| embedded_database(url, Vec::new())).transpose()?;
    if options.nodes == 1 && options.brokers == 1 {
        return servers::up(options, database).await;
    }
    let shutdown = mq_net::shutdown_on_signals(mq_net::SignalPolicy::ExitOnSecondSignal)?;
    let mut config = settings::load(&options.store)?;
    options.security.apply(&mut config.security_settings);
    if shutdown.run_until_cancelled(dns::wait_for_broker_names(&mut config)).await.is_none() {
        return Ok(());
    }
    let has_users = nodes::has_users(&config.store_root)?;
    security::up_exposure(options, &config, has_users)?.allowed("replica group", &config.bind_address)?;
    let mut layout = NodeLayout::new(&config, options)?;
    // The replicas' name servers are on this machine, so those of the settings say nothing of its address.
    config.name_servers.clear();
    settings::find_own_address(&mut config);
    config.security = security::resolve_local_group(&config, has_users)?;
    layout.share_security(&config);
    let groups = layout.write_configurations(options.store.config.as_deref(), &settings::pinned(&options.store)?)?;
    for node in layout.bootstrap_nodes() {
        bootstrap_group(&layout, node, &config.store_root)?;
    }
    layout.save()?;
    // The users have been copied into the replicas' stores. The original would keep their keys after a rotation.
    let _ = std::fs::remove_dir_all(config.config_directory().join("auth"));
    StoreEndpoint::save(&config, EndpointAddress::NameServers(layout.name_servers()));
    print_line(format_args!("name servers {}", layout.name_servers()));
    banner::grpc(&layout.grpc_address());
    print_line(format_args!("store        {}", config.store_root.display()));
    banner::security(&config.security, Some(&config.trusted_certificate_path()));
    let is_ready = CancellationToken::new();
    let mut name_servers = Supervisor::start(layout.name_server_specs(), &is_ready);
    let mut replicas = Supervisor::start(layout.replica_specs(), &is_ready);
    let starting = async {
        for group in &groups {
            wait_until_in_sync(&config, &layout.name_servers(), group, options.nodes).await?;
        }
        is_ready.cancel();
        anyhow::Ok(())
    };
    let serving = async {
        let Some(started) = shutdown.run_until_cancelled(starting).await else { return Ok(()) };
        started?;
        // The servers have their ports by now, so the console cannot take one of them.
        let _console = console::start_embedded(options, &config, layout.name_servers());
        if let Some(database) = database {
            return relay::run_embedded(database, &config, layout.name_servers(), &shutdown).await;
        }
        print_line("ready");
        shutdown.cancelled().await;
        Ok(())
    };
    let ended = tokio::select! {
        served = serving => served,
        failed = name_servers.failure() => failed,
        failed = replicas.failure() => failed,
    };
    // The name servers stop after the replicas, so that these can unregister.
    replicas.stop().await;
    name_servers.stop().await;
    ended
}

/// Makes this node's directory its group's first replica, with the users that `mq user` has put into `root`.
fn bootstrap_group(layout: &NodeLayout, node: usize, root: &Path) -> Result<()> {
    let mut init = child::own_program()?;
    let output = init.args(["cluster", "init"]).args(layout.store_arguments(node)).output();
    let output = output.context("cannot run `mq cluster init`")?;
    ensure!(output.status.success(), "`mq cluster init` failed: {}", String::from_utf8_lossy(&output.stderr).trim());
    let users = read_user_table(root)?;
    edit_user_table(&nodes::store(root, node), |table| table.import(&users))?;
    Ok(())
}

async fn wait_until_in_sync(config: &BrokerConfig, name_servers: &str, group: &str, nodes: usize) -> Result<()> {
    let security = NodeFiles::own_client_options(config)?;
    let admin = Admin::new(ClientOptions::new(name_servers).security(security))?;
    let mut warn_at = Some(Instant::now() + SLOW_START);
    while !is_in_sync(&admin, group, nodes).await {
        if warn_at.take_if(|at| *at <= Instant::now()).is_some() {
            tracing::warn!("the replicas are not in sync yet; `mq admin cluster status -n '{name_servers}'` says why");
        }
        sleep(SYNC_POLL_INTERVAL).await;
    }
    Ok(())
}

async fn is_in_sync(admin: &Admin, name: &str, nodes: usize) -> bool {
    let Some(group) = admin.controller().await.ok().and_then(|mut controller| controller.groups.remove(name)) else {
        return false;
    };
    group.state.in_sync.intersection(&group.alive).count() >= nodes && admin.is_served(name, &group.state).await
}

/// Child processes that stop together.
struct Supervisor {
    running: JoinSet<Result<()>>,
    stop: CancellationToken,
}

impl Supervisor {
    fn start(servers: Vec<ChildServerSpec>, is_ready: &CancellationToken) -> Self {
        let signals = ReadyAndStopTokens { is_ready: is_ready.clone(), stop: CancellationToken::new() };
        let running = servers.into_iter().map(|server| server.run(signals.clone())).collect();
        Self { running, stop: signals.stop }
    }

    /// Waits until one of them cannot be kept running.
    async fn failure(&mut self) -> Result<()> {
        self.running.join_next().await.expect("there are servers").context("watching a server failed")?
    }

    async fn stop(self) {
        self.stop.cancel();
        self.running.join_all().await;
    }
}
