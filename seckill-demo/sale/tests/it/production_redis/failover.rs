//! A master hands over to its replica, by `FAILOVER` or through a sentinel.

use std::time::Instant;

use flash_sale::gate::{GateRejection, RedisStockGate};
use flash_sale::purchases::PurchaseState;
use mq_test_support::eventually;
use mq_testkit::redis::RedisServer;

use super::{
    CREDENTIALS, command, create_documented_user, shop_on, start_server, try_command, until_replicating,
    until_reply_has,
};
use crate::smoke::gate::{open, plan, purchase};

async fn start_master_and_replica() -> (RedisServer, RedisServer) {
    let master = start_server(&[]).await;
    let replica = start_server(&["--replicaof", "127.0.0.1", &master.address().port().to_string()]).await;
    until_replicating(&replica).await;
    (master, replica)
}

async fn fail_over(master: &RedisServer, replica: &RedisServer) {
    let line = format!("FAILOVER TO 127.0.0.1 {}", replica.address().port());
    eventually("the master accepts the failover", async || try_command::<()>(master, &line).await).await;
    until_reply_has(replica, "INFO replication", "role:master").await;
    until_replicating(master).await;
}

/// Returns a gate whose connection still leads to the former master.
async fn connect_and_demote_to_writable_replica(master: &RedisServer, replica: &RedisServer) -> RedisStockGate {
    let gate = RedisStockGate::connect(&master.url()).unwrap();
    gate.probe().await.unwrap();
    command(master, "CONFIG SET replica-read-only no").await;
    fail_over(master, replica).await;
    gate
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn sale_continues_after_failover_without_a_purchase_in_doubt() {
    let (master, replica) = start_master_and_replica().await;
    let shop = shop_on(format!("redis://{CREDENTIALS}@{}", master.address())).await;
    shop.sell(10).await;
    shop.buy("ann").await.unwrap();
    shop.settles_at(0, 1, 9).await;
    fail_over(&master, &replica).await;
    let failed_over = Instant::now();
    let accepted = shop.sell_out().await;
    println!("sold out {:?} after the failover", failed_over.elapsed());
    assert_eq!(accepted, [PurchaseState::Queued; 9]);
    shop.settles_at(0, 10, 0).await;
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn reservation_at_a_demoted_master_is_rejected_by_the_new_one() {
    let (master, replica) = start_master_and_replica().await;
    let gate = RedisStockGate::connect(&master.url()).unwrap();
    open(&gate, plan(1, 5, 1, vec![])).await.unwrap();
    fail_over(&master, &replica).await;
    assert_eq!(gate.reserve(&purchase("p1", "ann", 1, 1)).await.unwrap(), Err(GateRejection::Closed));
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn reservation_at_a_writable_replica_goes_to_the_master() {
    let (first, second) = start_master_and_replica().await;
    let stale = connect_and_demote_to_writable_replica(&first, &second).await;
    let current = RedisStockGate::connect(&second.url()).unwrap();
    open(&current, plan(1, 5, 1, vec![])).await.unwrap();
    // The replica now has a gate with the replication id that it reports.
    until_reply_has(&first, "HGET seckill:{s1}:gate left", "5").await;
    assert_eq!(stale.reserve(&purchase("p1", "ann", 1, 1)).await.unwrap(), Ok(()));
    assert_eq!(current.status("s1").await.unwrap().unwrap().reserved, 1);
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn writable_replica_without_a_master_fails_the_probe() {
    let (first, mut second) = start_master_and_replica().await;
    let stale = connect_and_demote_to_writable_replica(&first, &second).await;
    second.kill().unwrap();
    assert!(stale.probe().await.is_err());
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn gate_is_lost_although_its_server_becomes_the_master_again() {
    let (first, second) = start_master_and_replica().await;
    let gate = RedisStockGate::connect(&first.url()).unwrap();
    open(&gate, plan(1, 5, 1, vec![])).await.unwrap();
    fail_over(&first, &second).await;
    fail_over(&second, &first).await;
    assert_eq!(gate.status("s1").await.unwrap(), None);
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn connection_finds_the_new_master_after_the_host_of_the_url_is_gone() {
    let (mut master, replica) = start_master_and_replica().await;
    let gate = RedisStockGate::connect(&master.url()).unwrap();
    fail_over(&master, &replica).await;
    gate.probe().await.unwrap();
    master.kill().unwrap();
    command(&replica, "CLIENT KILL TYPE normal").await;
    eventually("the gate reconnects", async || gate.probe().await).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn sale_continues_on_the_master_that_a_sentinel_promotes() {
    let (mut master, _replica) = start_master_and_replica().await;
    let sentinel = RedisServer::start_with(&["--sentinel"]).unwrap();
    create_documented_user(&sentinel, "sale-sentinel").await;
    command(&sentinel, &format!("SENTINEL MONITOR shop 127.0.0.1 {} 1", master.address().port())).await;
    let mut dead_sentinel = RedisServer::start_with(&["--sentinel"]).unwrap();
    dead_sentinel.kill().unwrap();
    let hosts = format!("{},{}", dead_sentinel.address(), sentinel.address());
    let options = "sentinel_master=shop&sentinel_username=sale-sentinel&sentinel_password=PASSWORD";
    let shop = shop_on(format!("redis://{CREDENTIALS}@{hosts}?{options}")).await;
    shop.sell(10).await;
    shop.buy("ann").await.unwrap();
    shop.settles_at(0, 1, 9).await;
    until_reply_has(&sentinel, "INFO sentinel", "slaves=1").await;
    master.kill().unwrap();
    // A timeout that is short enough for a test would also start failovers on a starved machine.
    eventually("the sentinel fails over", async || try_command::<()>(&sentinel, "SENTINEL FAILOVER shop").await).await;
    shop.sell_out().await;
    shop.settles_at(0, 10, 0).await;
}
