//! Sales on a Redis Cluster of three shards, while slots move and masters die.

use flash_sale::gate::RedisStockGate;
use flash_sale::purchases::PurchaseState;
use mq_test_support::eventually;
use mq_testkit::process::free_ports;
use mq_testkit::redis::RedisServer;

use super::{CREDENTIALS, command, shop_on, start_server, try_command, until_replicating, until_reply_has};
use crate::shop::{problem, status_and_body};
use crate::smoke::gate::{open, plan, purchase};

/// The slots of each shard, and a sale whose keys are among them.
const SHARDS: [(&str, &str); 3] = [("10923 16383", "s1"), ("0 5460", "s2"), ("5461 10922", "s3")];

/// Starts the masters of [`SHARDS`], and a replica of the first one.
async fn start_cluster() -> Vec<RedisServer> {
    let mut nodes: Vec<RedisServer> = Vec::new();
    for (index, bus_port) in free_ports::<4>().unwrap().into_iter().enumerate() {
        let node = start_server(&["--cluster-enabled", "yes", "--cluster-port", &bus_port.to_string()]).await;
        // The shards that are left keep serving when one is down.
        command(&node, "CONFIG SET cluster-require-full-coverage no").await;
        command(&node, &format!("CLUSTER SET-CONFIG-EPOCH {}", index + 1)).await;
        if let Some((slots, _)) = SHARDS.get(index) {
            command(&node, &format!("CLUSTER ADDSLOTSRANGE {slots}")).await;
        }
        for other in &nodes {
            command(other, &format!("CLUSTER MEET 127.0.0.1 {} {bus_port}", node.address().port())).await;
        }
        nodes.push(node);
    }
    let replicate = format!("CLUSTER REPLICATE {}", node_id(&nodes[0]).await);
    eventually("the replica knows its master", async || try_command::<()>(&nodes[3], &replicate).await).await;
    until_replicating(&nodes[3]).await;
    for node in &nodes {
        until_reply_has(node, "CLUSTER NODES", "slave").await;
        until_reply_has(node, "CLUSTER INFO", "cluster_slots_ok:16384").await;
        until_reply_has(node, "CLUSTER INFO", "cluster_state:ok").await;
    }
    nodes
}

async fn node_id(node: &RedisServer) -> String {
    try_command(node, "CLUSTER MYID").await.unwrap()
}

fn url(nodes: &[RedisServer]) -> String {
    format!("redis://{CREDENTIALS}@{},{}", nodes[0].address(), nodes[1].address())
}

/// Begins to move the slot of sale s1 and moves its keys, as `redis-cli --cluster reshard` does. Returns the slot.
async fn begin_migration(from: &RedisServer, to: &RedisServer) -> u16 {
    let slot: u16 = try_command(from, "CLUSTER KEYSLOT {s1}").await.unwrap();
    let from_id = node_id(from).await;
    let to_id = node_id(to).await;
    command(to, &format!("CLUSTER SETSLOT {slot} IMPORTING {from_id}")).await;
    command(from, &format!("CLUSTER SETSLOT {slot} MIGRATING {to_id}")).await;
    let keys: Vec<String> = try_command(from, &format!("CLUSTER GETKEYSINSLOT {slot} 100")).await.unwrap();
    for key in keys {
        command(from, &format!("MIGRATE 127.0.0.1 {} {key} 0 60000", to.address().port())).await;
    }
    slot
}

async fn move_sale(from: &RedisServer, to: &RedisServer) {
    let slot = begin_migration(from, to).await;
    let to_id = node_id(to).await;
    for node in [to, from] {
        command(node, &format!("CLUSTER SETSLOT {slot} NODE {to_id}")).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn sales_spread_over_the_shards() {
    let nodes = start_cluster().await;
    let shop = shop_on(url(&nodes)).await;
    for (node, (_, sale)) in nodes.iter().zip(SHARDS) {
        shop.open_sale(sale, 3).await;
        assert_eq!(shop.buy_in(sale, "ann").await, Ok(PurchaseState::Queued), "{sale}");
        let left: i64 = try_command(node, &format!("HGET seckill:{{{sale}}}:gate left")).await.unwrap();
        assert_eq!(left, 2, "{sale}");
    }
    shop.settles_at(0, 1, 2).await;
    shop.close_unpaid().await;
    shop.settles_at(0, 0, 3).await;
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn reservation_during_a_slot_migration_is_rejected_without_doubt() {
    let nodes = start_cluster().await;
    let gate = RedisStockGate::connect(&url(&nodes)).unwrap();
    open(&gate, plan(1, 5, 1, vec![])).await.unwrap();
    begin_migration(&nodes[0], &nodes[1]).await;
    let error = gate.reserve(&purchase("p1", "ann", 1, 1)).await.unwrap_err();
    assert!(!error.is_in_doubt(), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn sale_continues_after_its_slot_has_moved() {
    let nodes = start_cluster().await;
    let shop = shop_on(url(&nodes)).await;
    shop.sell(10).await;
    shop.buy("ann").await.unwrap();
    shop.settles_at(0, 1, 9).await;
    move_sale(&nodes[0], &nodes[1]).await;
    assert_eq!(shop.sell_out().await, [PurchaseState::Queued; 9]);
    shop.settles_at(0, 10, 0).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn failover_that_loses_reservations_sells_no_unit_twice() {
    let mut nodes = start_cluster().await;
    let shop = shop_on(url(&nodes)).await;
    shop.sell(10).await;
    shop.open_sale("s2", 10).await;
    let has_gate =
        async || try_command::<Vec<String>>(&nodes[3], "KEYS *{s1}:gate").await.is_ok_and(|it| it.len() == 1);
    eventually("the replica has the gate", has_gate).await;
    // From now on the replica cannot reconnect, and misses every reservation.
    command(&nodes[3], "CONFIG SET masterauth wrong").await;
    command(&nodes[3], "CLIENT KILL TYPE master").await;
    for user in ["ann", "bob", "cat"] {
        shop.buy(user).await.unwrap();
    }
    shop.settles_at(0, 3, 7).await;
    nodes[0].kill().unwrap();
    command(&nodes[3], "CLUSTER FAILOVER TAKEOVER").await;
    let accepted = shop.sell_out().await;
    assert_eq!(accepted.iter().filter(|state| **state == PurchaseState::Queued).count(), 7);
    shop.settles_at(0, 10, 0).await;
    let (_, other) = status_and_body(shop.get("op", "sales/s2").await).await;
    assert_eq!(other["gate"]["epoch"], 1, "the gate of another shard is not rebuilt: {other}");
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn gate_is_built_while_another_shard_is_down() {
    let mut nodes = start_cluster().await;
    let gate = RedisStockGate::connect(&url(&nodes)).unwrap();
    nodes[2].kill().unwrap();
    open(&gate, plan(1, 5, 1, vec![])).await.unwrap();
    assert_eq!(gate.peek("s1", "ann", 1).await.unwrap(), Ok(1));
    assert!(gate.status("s3").await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Redis"]
async fn missing_right_on_one_shard_makes_the_service_not_ready() {
    let nodes = start_cluster().await;
    let shop = shop_on(url(&nodes)).await;
    command(&nodes[2], "ACL SETUSER sale -hset").await;
    let (status, reply) = status_and_body(shop.get("op", "readyz").await).await;
    assert_eq!((status, problem(&reply)), (503, "gate_unavailable"));
    assert!(reply["detail"].as_str().unwrap().contains("+hset"), "{reply}");
}
