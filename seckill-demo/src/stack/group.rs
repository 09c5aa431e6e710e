//! The shop's broker as a replica group: three replicas, and one name server that is their controller. This file creates their
//! programs and asks who leads. It starts and kills none of them.

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use mq_admin::Admin;
use mq_client::ClientOptions;

use super::process::{ProcessSpec, child_command};
use super::programs::{BROKER_PORT, BROKER_PORT_OFFSETS, ProcessSpecFactory, StackAddresses, loopback};
use super::ready::ReadinessProbe;
use super::shop::until;

/// The names of the replicas as parts of a stack. The first one bootstraps the group, and so it is the first master.
pub const REPLICAS: [&str; 3] = ["replica-a", "replica-b", "replica-c"];
/// The usual ports of the replicas.
pub const REPLICA_PORTS: [u16; 3] = [BROKER_PORT, BROKER_PORT + 10, BROKER_PORT + 20];

#[derive(Clone, Copy, Debug)]
pub struct ReplicaGroup {
    name_server: SocketAddr,
    /// In the order of [`REPLICAS`].
    replicas: [SocketAddr; 3],
}

/// The replica that the controller has made the master.
#[derive(Clone, Copy, Debug)]
pub struct ElectedMasterStatus {
    pub name: &'static str,
    /// Whether all replicas are alive and in the in-sync set.
    has_all_in_sync: bool,
}

impl ReplicaGroup {
    /// The first replica listens at the broker's address. `port` chooses the ports of the others, as in [`StackAddresses::choose`].
    pub fn choose(at: &StackAddresses, mut port: impl FnMut(&str, u16, &[i16]) -> Result<u16>) -> Result<Self> {
        let mut other = |index: usize| port(REPLICAS[index], REPLICA_PORTS[index], &BROKER_PORT_OFFSETS).map(loopback);
        Ok(Self { name_server: at.name_server, replicas: [at.broker, other(1)?, other(2)?] })
    }

    /// Bootstraps the group unless it has run in this directory before. Returns the name server, and then the replicas.
    /// `settings` are lines of a `broker.conf`.
    pub async fn prepare(
        &self,
        programs: &ProcessSpecFactory,
        settings: &str,
    ) -> Result<Vec<(ProcessSpec, ReadinessProbe)>> {
        let conf = programs.broker_conf(&format!("enableControllerMode=true\n{settings}"))?;
        // The first replica continues the store of a shop that had one broker.
        let stores = ["store", "store-b", "store-c"].map(|store| programs.file(store).display().to_string());
        let controller = programs.file("controller");
        if !controller.exists() {
            run(programs.mq("init").args(["cluster", "init", "-c", &conf, "--store", &stores[0]])).await?;
        }
        let name_server = programs
            .mq("name-server")
            .args(["namesrv", "--port", &self.name_server.port().to_string()])
            .args(["--controller", &controller.display().to_string()]);
        let replicas = REPLICAS.into_iter().zip(self.replicas).zip(&stores).map(|((name, at), store)| {
            let replica = programs.mq(name).args(["broker", "-c", &conf, "--store", store]);
            (
                replica.args(["--port", &at.port().to_string(), "-n", &self.name_server.to_string()]),
                ReadinessProbe::Tcp(at),
            )
        });
        Ok(std::iter::once((name_server, ReadinessProbe::Tcp(self.name_server))).chain(replicas).collect())
    }

    /// Waits until the controller knows the group. It rejects all replicas but the first one until then.
    pub async fn wait_until_bootstrapped(&self) -> Result<()> {
        let admin = Admin::new(ClientOptions::new(self.name_server.to_string()))?;
        let poll = || async { admin.controller().await.ok()?.groups.pop_first().map(drop) };
        let result = until("the group to be bootstrapped", poll).await;
        admin.client().close();
        result
    }

    /// Waits until the group has a master.
    pub async fn master(&self) -> Result<ElectedMasterStatus> {
        self.until_served("the group to have a master", |_| true).await
    }

    /// Waits until another replica than `dead` is the master.
    pub async fn successor_of(&self, dead: &str) -> Result<ElectedMasterStatus> {
        self.until_served(&format!("another replica to take over from {dead}"), |master| master.name != dead).await
    }

    /// Waits until the group has a master and can lose it.
    pub async fn all_in_sync(&self) -> Result<ElectedMasterStatus> {
        self.until_served("all replicas to be in sync", |master| master.has_all_in_sync).await
    }

    /// Waits until a wanted master takes messages. Other masters are not asked, because a dead one delays the response by seconds.
    async fn until_served(
        &self,
        what: &str,
        is_wanted: impl Fn(&ElectedMasterStatus) -> bool,
    ) -> Result<ElectedMasterStatus> {
        let admin = Admin::new(ClientOptions::new(self.name_server.to_string()))?;
        let poll = || async {
            let (broker_name, group) = admin.controller().await.ok()?.groups.pop_first()?;
            let address = &group.state.replicas.get(&group.state.master?)?.addresses.clients;
            let index = self.replicas.iter().position(|replica| replica.to_string() == *address)?;
            let in_sync = group.state.in_sync.intersection(&group.alive).count();
            let master = ElectedMasterStatus { name: REPLICAS[index], has_all_in_sync: in_sync == REPLICAS.len() };
            (is_wanted(&master) && admin.is_served(&broker_name, &group.state).await).then_some(master)
        };
        let master = until(what, poll).await;
        admin.client().close();
        master
    }
}

/// Runs a program to its end.
async fn run(ProcessSpec { path, args, .. }: ProcessSpec) -> Result<()> {
    let command = format!("{} {}", path.display(), args.join(" "));
    let output = child_command(path).args(args).kill_on_drop(true).output().await;
    let output = output.with_context(|| format!("cannot start `{command}`"))?;
    ensure!(output.status.success(), "`{command}` failed: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}
