//! A front end that awaits the service has the guarantees of a replica group, although no request passes a socket.

use mq_broker::{ErrorKind, LiteSubscriptionChange};
use mq_protocol::sys_flag::{TRANSACTION_COMMIT, TRANSACTION_ROLLBACK};

use super::{Group, others};
use crate::lite::{LiteClient, bodies};
use crate::service::ServiceClient;

async fn client_at(group: &Group, machine: usize) -> ServiceClient {
    ServiceClient::connect(group.node(machine)).await
}

#[tokio::test]
async fn transactions_and_pops_continue_at_the_next_master() {
    // With this timeout no result is in doubt on a busy machine.
    let mut group = Group::start_stable("slaveTimeout=120000\n").await;
    let old = group.in_sync(3).await;
    let caller = client_at(&group, old).await;
    caller.create_group().await;
    let committed = caller.send_half("committed").await.unwrap();
    caller.end(&committed, TRANSACTION_COMMIT).await.unwrap();
    let in_flight = caller.receive_one().await;
    assert_eq!(in_flight.stored.message.body, "committed");
    let open = caller.send_half("open").await.unwrap();
    drop(caller);
    group.kill(old).await;

    let caller = client_at(&group, group.master_where(|master| master != old).await).await;
    assert_eq!(caller.end(&committed, TRANSACTION_ROLLBACK).await.unwrap_err().kind(), ErrorKind::FailedPrecondition);
    caller.end(&open, TRANSACTION_COMMIT).await.unwrap();
    let delivery = caller.receive_one().await;
    assert_eq!(delivery.stored.message.body, "open");
    caller.ack(&in_flight).await;
    caller.ack(&delivery).await;
}

#[tokio::test]
async fn send_is_in_doubt_when_no_slave_syncs_it() {
    // With this limit the stalled slaves stay in the in-sync set, so the send is admitted.
    let group = Group::start_stable("haMaxTimeSlaveNotCatchup=600000\n").await;
    let master = group.in_sync(3).await;
    let caller = client_at(&group, master).await;
    let slaves = others(master).map(|slave| &group.machines[slave].stall);
    slaves.iter().for_each(|stall| stall.set(true));
    let unsynced = caller.send_half("unsynced").await;
    slaves.iter().for_each(|stall| stall.set(false));
    assert_eq!(unsynced.unwrap_err().kind(), ErrorKind::InDoubt);
}

#[tokio::test]
async fn lite_topic_continues_at_the_next_master_with_the_position_of_its_group() {
    let group = Group::start_stable("slaveTimeout=120000\n").await;
    let old = group.in_sync(3).await;
    let client = LiteClient::set_up(group.node(old), &[]).await;
    client.send("a0 a1").await;
    client.subscribe(LiteSubscriptionChange::Add(None), &["a"]).await.unwrap();
    client.ack(&client.wait().await[0]).await.unwrap();
    drop(client);
    let new = others(old)[0];
    group.transfer(new).await;

    let client = LiteClient::connect(group.node(new)).await;
    client.subscribe(LiteSubscriptionChange::Replace, &["a"]).await.unwrap();
    let left = client.wait().await;
    assert_eq!((bodies(&left), left[0].stored.queue_offset.0), (vec!["a1"], 1));
}
