//! A client keeps its one address and its one connection, whoever leads.

use mq_broker::Listeners;
use mq_protocol::body::{self, ConsumerData, ConsumerIds, HeartbeatData, ProducerData};
use mq_protocol::header::GetConsumerList;
use mq_protocol::record;
use mq_protocol::rejections::IN_DOUBT;
use mq_protocol::sys_flag::TRANSACTION_COMMIT;
use mq_test_support::eventually;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::*;
use crate::harness::{SendBuilder, end};
use crate::settings::update;

fn heartbeat() -> Command {
    let data = HeartbeatData {
        client_id: "me".into(),
        producer_data_set: vec![ProducerData { group_name: "producers".into(), ..ProducerData::default() }],
        consumer_data_set: vec![ConsumerData { group_name: "readers".into(), ..ConsumerData::default() }],
        ..HeartbeatData::default()
    };
    Command::request(request::HEART_BEAT).with_body(to_json(&data))
}

#[tokio::test]
async fn slave_forwards_sends_verdicts_and_checkbacks_with_the_clients_address() {
    let group = Group::start("").await;
    let [slave, _] = others(group.in_sync(3).await);
    let mut client = group.connect(slave).await;
    call_ok(&mut client, heartbeat()).await;
    let half = call_ok(&mut client, SendBuilder::to("T").half("key").body("paid").command()).await.header().unwrap();
    let checked = client.request(request::CHECK_TRANSACTION_STATE);
    let passing = eventually("a checkback arrives", async || {
        group.clock.advance(Duration::from_secs(1));
        false
    });
    tokio::select! {
        check = checked => assert_eq!(record::decode_all(&check.body).unwrap()[0].message.body, "paid"),
        () = passing => {}
    }
    call_ok(&mut client, end(&half, "producers", TRANSACTION_COMMIT)).await;
    let stored = record::decode_all(
        &call_ok(&mut client, PullBuilder::new("T", 0, 0).waiting(ENDLESS_HOLD).command()).await.body,
    )
    .unwrap();
    assert_eq!(stored.iter().map(|stored| stored.message.born_host).collect::<Vec<_>>(), [client.local_addr()]);
}

#[tokio::test]
async fn held_pulls_and_memberships_pass_from_master_to_master_on_connections_to_any_replica() {
    // A replica that finds no master within this timeout responds to the pull itself.
    let group = Group::start_stable("slaveTimeout=120000\n").await;
    let first = group.in_sync(3).await;
    call_ok(&mut group.connect(first).await, SendBuilder::to("T").command()).await;
    let [second, third] = others(first);
    for (machine, from, to) in [(first, first, second), (first, second, first), (second, first, third)] {
        hold_through_transfer(&group, machine, from, to).await;
    }
}

async fn hold_through_transfer(group: &Group, machine: usize, from: usize, to: usize) {
    group.transfer(from).await;
    let mut client = group.connect(machine).await;
    call_ok(&mut client, heartbeat()).await;
    let end = bodies(&mut client, "T").await.len() as i64;
    let held = client.post(PullBuilder::new("T", 0, end).waiting(ENDLESS_HOLD).command()).await;
    // This response shows that the master has read the pull.
    call_ok(&mut client, PullBuilder::new("T", 0, 0).command()).await;
    group.transfer(to).await;
    let list = Command::request_with(
        request::GET_CONSUMER_LIST_BY_GROUP,
        &GetConsumerList { consumer_group: "readers".into() },
    );
    let members: ConsumerIds = body::from_json("members", &call_ok(&mut client, list).await.body).unwrap();
    assert_eq!(members.consumer_id_list, ["me"], "without another heartbeat");
    call_ok(&mut client, SendBuilder::to("T").body("after").command()).await;
    let (code, .., found) = pulled(&client.response(held).await);
    let has_message = found.first().is_some_and(|body| body == "after");
    assert!(has_message, "the pull has ended without the message, with code {code}");
}

#[tokio::test]
async fn a_send_that_was_open_at_a_master_that_died_is_in_doubt_and_is_not_repeated() {
    let mut group = Group::start("slaveTimeout=600000\nhaMaxTimeSlaveNotCatchup=600000\n").await;
    let master = group.in_sync(3).await;
    let [near, far] = others(master);
    let mut client = group.connect(near).await;
    call_ok(&mut client, SendBuilder::to("T").body("before").command()).await;
    group.cut_off(far, CutDirection::Both);
    let end = group.status(master).unwrap().end;
    let open = client.post(SendBuilder::to("T").body("open".repeat(4096)).command()).await;
    eventually("the slave has the open send", async || group.status(near).unwrap().durable > end.plus(16_000)).await;
    group.kill(master).await;
    group.power_on(master);
    group.network.heal();
    let rejection = client.response(open).await;
    assert_eq!(rejection.code, response::SERVICE_NOT_AVAILABLE);
    assert!(rejection.remark.unwrap().starts_with(IN_DOUBT));
    call_ok(&mut client, SendBuilder::to("T").body("after").command()).await;
    assert!(bodies(&mut client, "T").await.iter().filter(|body| body.starts_with("open")).count() <= 1);
}

#[tokio::test]
async fn last_replica_serves_committed_messages_and_rejects_sends() {
    let mut group = Group::start("").await;
    let master = group.in_sync(3).await;
    let [last, other] = others(master);
    let mut client = group.connect(last).await;
    call_ok(&mut client, SendBuilder::to("T").body("kept").command()).await;
    group.assert_equal_logs().await;
    let master_and_other = [master, other];
    group.cut_power(&master_and_other, CrashMode::Drop, 0).await;
    let rejection = client.call(SendBuilder::to("T").body("refused").command()).await;
    assert_eq!(rejection.code, response::SERVICE_NOT_AVAILABLE);
    assert_eq!(distinct_bodies(&mut client, "T").await, ["kept"]);
    let rejection = client.call(SendBuilder::to("T").body("refused").command()).await;
    assert!(rejection.remark.as_ref().unwrap().contains("has reached no master"), "{rejection:?}");
    master_and_other.into_iter().for_each(|machine| group.power_on(machine));
    call_ok(&mut client, SendBuilder::to("T").body("again").command()).await;
    assert_eq!(distinct_bodies(&mut client, "T").await, ["kept", "again"]);
}

#[tokio::test]
async fn a_former_master_that_stops_forwards_for_a_producer_that_rarely_sends() {
    tokio::join!(send_after_a_pause(false), send_after_a_pause(true));
}

async fn send_after_a_pause(transfers_first: bool) {
    const PRODUCER_INTERVAL: Duration = Duration::from_secs(5);
    let mut group = Group::start_stable("").await;
    let old = group.in_sync(3).await;
    let mut producer = group.connect(old).await;
    call_ok(&mut producer, SendBuilder::to("T").command()).await;
    if transfers_first {
        group.transfer(others(old)[0]).await;
    }
    let process = group.machines[old].process.as_mut().unwrap();
    process.shutdown.cancel();
    assert!(timeout(PRODUCER_INTERVAL, &mut process.ended).await.is_err(), "the process has ended early");
    call_ok(&mut producer, SendBuilder::to("T").command()).await;
    // The process would forward for seconds after this send, so the group is dropped without waiting for its end.
}

#[tokio::test]
async fn replica_accepts_clients_while_the_task_of_its_role_stalls() {
    let group = Group::prepare(1, "").await;
    let ReplicaMachine { config, disk, .. } = &group.machines[0];
    let options = NodeOptions { backend: Some(Arc::new(disk.clone())), ..NodeOptions::new(config.clone()) };
    let clients = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let slaves = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = clients.local_addr().unwrap();
    let listeners = Listeners { clients: vec![clients.into()], slaves: Some(slaves.into()), http2: None };
    let mut running = Node::open(options).unwrap().run(listeners, CancellationToken::new());
    // The node is polled once, and never again.
    tokio::select! {
        biased;
        ended = &mut running => panic!("the node has ended: {ended:?}"),
        () = std::future::ready(()) => {}
    }
    let response = Client::connect(address).await.call(SendBuilder::to("T").command()).await;
    assert_eq!(response.code, response::SERVICE_NOT_AVAILABLE, "the group has no master");
}

#[tokio::test]
async fn changed_idle_timeout_applies_to_new_connections_of_a_replica() {
    let group = Group::start_stable("serverChannelMaxIdleTimeSeconds=0\n").await;
    let master = group.in_sync(3).await;
    call_ok(&mut group.connect(master).await, update("serverChannelMaxIdleTimeSeconds=1")).await;
    assert!(group.connect(master).await.read().await.is_none(), "the silent connection is closed");
}
