//! Two replica groups with different broker names on one name server, which is their controller.

use std::sync::Arc;

use mq_broker::{BrokerConfig, Listeners, ReplicaNode, found_group_on};
use mq_client::{Admin, ClientOptions};
use mq_namesrv::{ControllerConfig, NameServer, NamesrvConfig};
use mq_protocol::group::{GroupCommand, GroupState};
use mq_store::{MemoryBackend, SystemClock};
use tempfile::TempDir;
use tokio::net::TcpListener;

use crate::cluster::{PATIENCE, Running, eventually};

const NAMES: [&str; 2] = ["broker-a", "broker-b"];

async fn controller(directory: &TempDir) -> Running {
    let directory = directory.path().to_owned();
    Running::start(0, |listener, stop| async move {
        let address = listener.local_addr().expect("bound").to_string();
        let controller = Some(ControllerConfig { directory, peers: vec![address.clone()], address });
        let server = NameServer::new(NamesrvConfig { controller, ..NamesrvConfig::default() }).expect("opens");
        server.run(listener, stop).await.expect("serves");
    })
    .await
}

/// Starts a replica. It ends without a hand-over when it is dropped.
async fn replica(name: &str, founds: bool, name_server: &str) -> (Running, TempDir) {
    let store = tempfile::tempdir().expect("a directory");
    let mut config = BrokerConfig { store_root: store.path().into(), ..BrokerConfig::default() };
    let settings = format!(
        "brokerName={name}\nnamesrvAddr={name_server}\nenableControllerMode=true\nmappedFileSizeCommitLog=262144\n\
         minFreeDiskBytes=0\nmappedFileSizeConsumeQueue=20000\nmappedFileSizeTimerLog=65536\nmessageIndexEnable=false\n"
    );
    assert_eq!(config.apply(&settings).expect("valid"), []);
    let running = Running::start(0, move |clients, killed| async move {
        let slaves = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        config.listen_port = clients.local_addr().expect("bound").port();
        config.replication.listen_port = Some(slaves.local_addr().expect("bound").port());
        let disk = Arc::new(MemoryBackend::new());
        if founds {
            found_group_on(disk.clone(), &config).expect("an empty directory");
        }
        let node = ReplicaNode::on(disk, config, Arc::new(SystemClock)).expect("a replica's directory");
        let listeners = Listeners { clients: vec![clients], slaves: Some(slaves) };
        let ended = killed.run_until_cancelled(Box::pin(node.run(listeners, Default::default()))).await;
        assert!(ended.is_none(), "{ended:?}");
    });
    (running.await, store)
}

/// Waits until the routes lead to the group's master and `wanted` holds.
async fn served(admin: &Admin, name: &str, wanted: impl Fn(&GroupState) -> bool) -> GroupState {
    eventually(&format!("the master of {name}"), || async {
        let state = admin.controller().await.ok()?.group(Some(name)).ok()?.1.state.clone();
        (wanted(&state) && admin.is_served(name, &state).await).then_some(state)
    })
    .await
}

async fn set_min(admin: &Admin, name: &str, min: usize) {
    eventually("the new min", || async { admin.change_group(name, GroupCommand::SetMin { min }).await.ok() }).await;
}

fn addresses(state: &GroupState) -> Vec<String> {
    let mut addresses: Vec<_> = state.replicas.values().map(|replica| replica.addresses.clients.clone()).collect();
    addresses.sort();
    addresses
}

#[tokio::test]
async fn commands_reach_the_named_group_and_the_other_group_keeps_its_replicas_and_its_min_through_a_failover() {
    let directory = tempfile::tempdir().expect("a directory");
    let name_server = controller(&directory).await;
    let mut replicas = Vec::new();
    for name in NAMES {
        for founds in [true, false] {
            replicas.push(replica(name, founds, &name_server.address()).await);
        }
    }
    let admin = Admin::new(ClientOptions::new(name_server.address())).expect("valid");
    let is_whole = |state: &GroupState| state.in_sync.len() == 2;
    let [a, b] = NAMES;
    for (name, own) in NAMES.into_iter().zip(replicas.chunks(2)) {
        let mut own: Vec<_> = own.iter().map(|(running, _)| running.address()).collect();
        own.sort();
        assert_eq!(addresses(&served(&admin, name, is_whole).await), own);
    }
    let controller = eventually("the controller", || async { admin.controller().await.ok() }).await;
    let unnamed = controller.group(None).expect_err("two groups").to_string();
    assert!(unnamed.contains("name one of broker-a, broker-b"), "{unnamed}");

    set_min(&admin, b, 2).await;
    let before = served(&admin, b, is_whole).await;
    assert_eq!((served(&admin, a, is_whole).await.min, before.min), (1, 2));
    eventually("the hand-over", || async {
        let state = served(&admin, a, is_whole).await;
        let to = state.in_sync.iter().copied().find(|id| state.master != Some(*id))?;
        admin.transfer(a, to, PATIENCE).await.ok()
    })
    .await;

    // With `min` 2 the slave stays in the in-sync set until its master is dead, however busy the machine is.
    set_min(&admin, a, 2).await;
    // Both groups have the ids 1 and 2, so the controller has to keep their heartbeats apart.
    let old = served(&admin, a, is_whole).await;
    let dead = old.master.expect("served");
    replicas.retain(|(running, _)| running.address() != old.replicas[&dead].addresses.clients);
    set_min(&admin, a, 1).await;
    served(&admin, a, |state| state.master != Some(dead)).await;
    eventually("the dead master of broker-a to be forgotten", || async {
        // A command whose answer came too late may have taken effect.
        let _ = admin.change_group(a, GroupCommand::Forget { id: dead }).await;
        (served(&admin, a, |_| true).await.replicas.len() == 1).then_some(())
    })
    .await;
    let after = served(&admin, b, is_whole).await;
    assert_eq!((addresses(&after), after.min), (addresses(&before), 2));
    // A stalled machine may add an election, so the epochs are not compared.
    println!("{b} was in epoch {} before the failover of {a}, and is in epoch {} after it", before.epoch, after.epoch);
}
