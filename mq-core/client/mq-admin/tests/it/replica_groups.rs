//! Two replica groups with different broker names on one name server, which is their controller.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mq_admin::Admin;
use mq_broker::Security;
use mq_client::ClientOptions;
use mq_namesrv::ControllerConfig;
use mq_net::{FrameTimeouts, FramedStream};
use mq_protocol::codes::request;
use mq_protocol::group::{self, GroupCommand, GroupState, ProposalResult};
use mq_test_support::{ServerThread, TIMEOUT, eventually};
use mq_testkit::replica::{MemoryReplica, ReplicaOptions, start_controller};
use tokio::task::LocalSet;

const BROKERS: [&str; 2] = ["broker-a", "broker-b"];

async fn controller() -> ServerThread {
    start_controller(ControllerConfig::DEFAULT_HEARTBEAT_TIMEOUT, Security::default()).await
}

pub(crate) fn replica(name: &str, bootstraps: bool, name_server: &str) -> MemoryReplica {
    let configuration = format!("brokerName={name}\nnamesrvAddr={name_server}\n");
    MemoryReplica::start(ReplicaOptions { configuration, bootstraps, ..ReplicaOptions::default() }).expect("starts")
}

/// Waits until the routes lead to the group's master and `wanted` holds.
async fn served(admin: &Admin, name: &str, wanted: impl Fn(&GroupState) -> bool) -> GroupState {
    eventually(format!("the master of {name}"), async || {
        let state = admin.controller().await.ok()?.group(Some(name)).ok()?.1.state.clone();
        (wanted(&state) && admin.is_served(name, &state).await).then_some(state)
    })
    .await
}

async fn set_min(admin: &Admin, name: &str, min: usize) {
    eventually("the new min", async || admin.change_group(name, GroupCommand::SetMin { min }).await).await;
}

fn addresses(state: &GroupState) -> Vec<String> {
    let mut addresses: Vec<_> = state.replicas.values().map(|replica| replica.addresses.clients.clone()).collect();
    addresses.sort();
    addresses
}

#[tokio::test]
async fn commands_reach_the_named_group_and_the_other_group_keeps_its_replicas_and_its_min_through_a_failover() {
    let name_server = controller().await;
    let mut replicas = Vec::new();
    for name in BROKERS {
        for bootstrap in [true, false] {
            replicas.push(replica(name, bootstrap, &name_server.address()));
        }
    }
    let admin = Admin::new(ClientOptions::new(name_server.address())).expect("valid");
    let is_complete = |state: &GroupState| state.in_sync.len() == 2;
    let [a, b] = BROKERS;
    for (name, own) in BROKERS.into_iter().zip(replicas.chunks(2)) {
        let mut own: Vec<_> = own.iter().map(MemoryReplica::address).collect();
        own.sort();
        assert_eq!(addresses(&served(&admin, name, is_complete).await), own);
    }
    let controller = eventually("the controller", async || admin.controller().await).await;
    let unnamed = controller.group(None).expect_err("two groups").to_string();
    assert!(unnamed.contains("name one of broker-a, broker-b"), "{unnamed}");

    set_min(&admin, b, 2).await;
    let before = served(&admin, b, is_complete).await;
    assert_eq!((served(&admin, a, is_complete).await.min, before.min), (1, 2));
    eventually("the hand-over", async || {
        let state = served(&admin, a, is_complete).await;
        let to = state.in_sync.iter().copied().find(|id| state.master != Some(*id))?;
        admin.transfer(a, to, TIMEOUT).await.ok()
    })
    .await;

    // With `min` 2 the slave stays in the in-sync set until its master is dead, however busy the machine is.
    set_min(&admin, a, 2).await;
    // Both groups have the ids 1 and 2, so the controller has to keep their heartbeats apart.
    let old = served(&admin, a, is_complete).await;
    let dead = old.master.expect("served");
    replicas.retain(|running| running.address() != old.replicas[&dead].addresses.clients);
    set_min(&admin, a, 1).await;
    served(&admin, a, |state| state.master != Some(dead)).await;
    eventually("the dead master of broker-a to be forgotten", async || {
        // A command whose outcome stayed unknown may have taken effect.
        let _ = admin.change_group(a, GroupCommand::Forget { id: dead }).await;
        (served(&admin, a, |_| true).await.replicas.len() == 1).then_some(())
    })
    .await;
    let after = served(&admin, b, is_complete).await;
    assert_eq!((addresses(&after), after.min), (addresses(&before), 2));
    // A stalled machine may add an election, so the epochs are not compared.
    println!("{b} was in epoch {} before the failover of {a}, and is in epoch {} after it", before.epoch, after.epoch);
}

#[tokio::test]
async fn bootstrap_creates_a_group_once_that_needs_two_copies() {
    let name_server = controller().await;
    let admin = Admin::new(ClientOptions::new(name_server.address())).expect("valid");
    let [name, _] = BROKERS;
    let _first = replica(name, false, &name_server.address());
    eventually("the controller to miss a replica", async || {
        let error = admin.bootstrap_group(name, 2, Duration::ZERO).await.expect_err("one replica runs");
        error.to_string().contains("1 of 2 empty replicas").then_some(())
    })
    .await;
    let _second = replica(name, false, &name_server.address());
    assert!(admin.bootstrap_group(name, 2, TIMEOUT).await.expect("two replicas run"));
    assert_eq!(admin.wait_in_sync(name, 2, TIMEOUT).await.expect("both join").min, 2);
    assert!(!admin.bootstrap_group(name, 2, TIMEOUT).await.expect("the group exists"));
}

/// Starts a proxy for a name server. If `loses` is set, it clears it at the next accepted command, and closes the
/// connection instead of responding. It also holds the response back until the group has no successor, which ends a
/// hand-over.
async fn lossy_proxy(name_server: String, loses: Arc<AtomicBool>) -> ServerThread {
    let forward = move |socket| {
        let name_server = name_server.clone();
        let loses = loses.clone();
        async move {
            let mut client = FramedStream::new(socket, FrameTimeouts::FROM_CLIENTS);
            let mut server = FramedStream::connect(&name_server).await.ok()?;
            loop {
                let request = client.reader.next().await.ok()?;
                let response = server.call(&request).await.ok()?;
                let is_accepted = request.code == request::GROUP_COMMAND
                    && group::decode::<ProposalResult>(&response.body)
                        .is_ok_and(|decision| decision.rejection.is_none());
                if is_accepted && loses.swap(false, Ordering::SeqCst) {
                    let admin = Admin::new(ClientOptions::new(name_server)).expect("valid");
                    return Some(served(&admin, BROKERS[0], |state| state.successor.is_none()).await);
                }
                client.writer.write(&response).await.ok()?;
            }
        }
    };
    ServerThread::start(move |listener, stop| async move {
        // The compiler cannot prove that the future of `eventually` is `Send`.
        let connections = LocalSet::new();
        while let Some(Ok((socket, _))) = connections.run_until(stop.run_until_cancelled(listener.accept())).await {
            connections.spawn_local(forward(socket));
        }
    })
    .await
}

#[tokio::test]
async fn a_command_that_has_taken_effect_succeeds_although_its_response_was_lost() {
    let name_server = controller().await;
    let [name, _] = BROKERS;
    let mut replicas = Vec::new();
    for bootstrap in [true, false] {
        replicas.push(replica(name, bootstrap, &name_server.address()));
    }
    let loses = Arc::new(AtomicBool::new(false));
    let proxy = lossy_proxy(name_server.address(), loses.clone()).await;
    let admin = Admin::new(ClientOptions::new(proxy.address())).expect("valid");
    // Returns whether an accepted command was reported as rejected, and the group after a success.
    let change = async |command| {
        loses.store(true, Ordering::SeqCst);
        let outcome = admin.change_group(name, command).await;
        let is_rejected = outcome.as_ref().is_err_and(|error| error.to_string().contains("stays as it is"));
        let is_lost = !loses.swap(false, Ordering::SeqCst);
        (is_lost && is_rejected, outcome.ok())
    };

    let state = eventually("the hand-over", async || {
        let state = served(&admin, name, |state| state.in_sync.len() == 2).await;
        let to = state.in_sync.iter().copied().find(|id| state.master != Some(*id));
        change(GroupCommand::Transfer { to }).await.1.filter(|state| state.master == to)
    })
    .await;

    let slave = state.replicas.iter().find(|(id, _)| state.master != Some(**id)).expect("a slave");
    served(&admin, name, |state| state.in_sync.len() == 2).await;
    replicas.retain(|running| running.address() != slave.1.addresses.clients);
    eventually("the slave to be forgotten", async || {
        let (is_misreported, _) = change(GroupCommand::Forget { id: *slave.0 }).await;
        assert!(!is_misreported, "the replica is removed, and the client says that nothing has changed");
        (served(&admin, name, |_| true).await.replicas.len() == 1).then_some(())
    })
    .await;
}
