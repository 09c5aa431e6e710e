//! Destroys all disks of the shop's replica group, and brings it back from a real S3 server with the code blocks of
//! `docs/operate/backups.md`. Only the directories and the values of the variables differ from the page.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Output;

use jiff::Timestamp;
use mq_admin::Admin;
use mq_client::ClientOptions;
use mq_test_support::{Proxy, Upstream, equal, eventually};
use mq_testkit::process::shop_launcher;
use mq_testkit::s3::S3Server;
use order_service::orders::tables::order;
use order_service::red_packets::{self, packets};
use seckill_demo::stack::api_client::ApiClient;
use seckill_demo::stack::control::SupervisorHandle;
use seckill_demo::stack::database::DatabaseKind;
use seckill_demo::stack::group::{REPLICAS, ReplicaGroup};
use seckill_demo::stack::process::LogSink;
use seckill_demo::stack::programs::{ProcessSpecFactory, StackAddresses};
use seckill_demo::stack::shop::until;
use seckill_demo::stack::storage::{ShopDatabases, all_rows};
use seckill_demo::stack::up::{BrokerNodeCount, ShopProcessStack, StackOptions, TimeToPay};
use shop_platform::events;
use shop_platform::http::http_client;
use tokio::process::Command;
use tokio_util::sync::CancellationToken;

const PAGE: &str = include_str!("../../../../docs/operate/backups.md");
/// The parts of the shop that talk to brokers.
const CLIENTS: [&str; 7] = ["orders", "red-packets", "flash-sale", "points", "logistics", "notifications", "analytics"];
/// One transaction publishes each of these on an order's way from its placement to its shipment.
const TOPICS_OF_AN_ORDER: [&str; 5] =
    [events::ORDER_CLOSE_DUE, events::ORDER_EVENTS, events::PARCEL_DUE, events::PARCEL_SENT, events::ORDER_EVENTS];
const ORDERS_PER_BATCH: usize = 3;

/// Returns the page's command lines that begin with this text.
fn commands(start: &str) -> Vec<&'static str> {
    let blocks = PAGE.split("```").skip(1).step_by(2);
    let lines: Vec<_> = blocks.flat_map(str::lines).map(str::trim).filter(|line| line.starts_with(start)).collect();
    assert!(!lines.is_empty(), "the page has no command `{start}`");
    lines
}

/// A running shop, as its buyers and its operator see it.
struct Shop {
    at: StackAddresses,
    control: SupervisorHandle,
    group: ReplicaGroup,
    programs: ProcessSpecFactory,
    data: PathBuf,
    bin: PathBuf,
    since: Timestamp,
}

impl Shop {
    /// Returns the ids of orders that are paid and shipped, so that all their transactions have committed.
    async fn buy(&self) -> Vec<String> {
        let buyer = ApiClient::user(&http_client(), "ada");
        let mut orders = Vec::new();
        for _ in 0..ORDERS_PER_BATCH {
            let order = buyer.place(self.at.orders, "tea").await.unwrap();
            buyer.pay(self.at.orders, &order).await.unwrap();
            let path = format!("/orders/{order}");
            let poll = || async { buyer.get(self.at.orders, &path).await.ok().filter(|it| it["shipped_ms"].is_i64()) };
            until("the order to be shipped", poll).await.unwrap();
            orders.push(order);
        }
        orders
    }

    fn admin(&self) -> Admin {
        Admin::new(ClientOptions::new(self.at.name_server.to_string())).unwrap()
    }

    async fn wait_for_upload(&self) {
        let admin = self.admin();
        let master = admin.masters().await.unwrap().remove(0);
        let committed = admin.tier_status_at(&master.address).await.unwrap().committed_end;
        let is_uploaded = async || admin.tier_status_at(&master.address).await.unwrap().uploaded_end >= committed;
        eventually("the log is uploaded", is_uploaded).await;
    }

    async fn destroy_brokers(&self) {
        for part in REPLICAS.into_iter().chain(["name-server"]) {
            self.control.stop(part).await.unwrap();
        }
        for directory in ["store", "store-b", "store-c", "controller"] {
            std::fs::remove_dir_all(self.data.join(directory)).unwrap();
        }
    }

    /// Runs a command of the page. `service` names the database.
    async fn run(&self, command: &str, service: &str, group: &str) -> Output {
        let mut shell = Command::new("sh");
        let command = command.replace("/var/lib/checkback", &self.data.display().to_string());
        shell.args(["-ec", &command]).current_dir(&self.data);
        shell.env("PATH", format!("{}:{}", self.bin.display(), std::env::var("PATH").unwrap()));
        shell.env("NAMESRV_ADDR", self.at.name_server.to_string()).env("SINCE", self.since.to_string());
        shell.env("DATABASE_URL", self.programs.database_url(service)).env("GROUP", group);
        let output = shell.output().await.unwrap();
        let [stdout, stderr] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        println!("$ {command}\n{stdout}{stderr}");
        output
    }

    async fn restore_brokers(&self) {
        for start in ["mq store restore", "mq cluster init"] {
            assert!(self.run(commands(start)[0], "orders", "").await.status.success());
        }
        for part in ["name-server", REPLICAS[0]] {
            self.control.restart(part).await.unwrap();
        }
        self.group.wait_until_bootstrapped().await.unwrap();
        for replica in REPLICAS.into_iter().skip(1) {
            self.control.restart(replica).await.unwrap();
        }
        self.group.all_in_sync().await.unwrap();
    }

    /// Returns the topic and the keys of each transaction that `mq outbox compare` lists, sorted.
    async fn lost_transactions(&self) -> Vec<(String, String)> {
        let mut lost = Vec::new();
        for (service, group) in [("orders", "order-service"), ("logistics", "logistics")] {
            let command = format!("{} --json", commands("mq outbox compare")[0]);
            let output = self.run(&command, service, group).await;
            assert_eq!(output.status.code(), Some(3));
            let rows: Vec<BTreeMap<String, String>> = serde_json::from_slice(&output.stdout).unwrap();
            for row in rows {
                assert_eq!(row["finding"], "lost", "{row:?}");
                lost.push((row["topic"].clone(), row["keys"].clone()));
            }
        }
        lost.sort();
        lost
    }

    async fn republish(&self) {
        for service in ["orders", "logistics", "red-packets"] {
            let command = commands(&format!("order-service republish {service}"))[0];
            assert!(self.run(command, service, "").await.status.success());
        }
        let admin = self.admin();
        eventually("the red packets' group has read everything", async || {
            let progress = admin.progress(red_packets::GROUP, Some(events::ORDER_EVENTS)).await.ok()?;
            (!progress.queues.is_empty() && progress.queues.iter().all(|queue| queue.lag() == 0)).then_some(())
        })
        .await;
    }
}

/// Returns the id of each order's red packet.
async fn packet_ids(databases: &ShopDatabases) -> BTreeMap<String, String> {
    let rows = all_rows::<packets::Model>(&databases.red_packets).await.unwrap();
    rows.into_iter().map(|packet| (packet.order_id, packet.id)).collect()
}

async fn lose_all_disks_and_follow_the_runbook(shop: &Shop, bucket: &Proxy, server: SocketAddr) {
    let databases = ShopDatabases::open(&shop.programs).await.unwrap();
    let archived = shop.buy().await;
    shop.wait_for_upload().await;
    bucket.redirect(None);
    bucket.cut();
    let consumed = shop.buy().await;
    let issued = archived.len() + consumed.len();
    eventually("the orders have red packets", async || equal(packet_ids(&databases).await.len(), issued)).await;
    shop.control.stop("red-packets").await.unwrap();
    let unconsumed = shop.buy().await;
    let packets_before = packet_ids(&databases).await;
    assert_eq!(packets_before.len(), issued);
    shop.destroy_brokers().await;
    bucket.redirect(Some(Upstream::Tcp(server)));

    for client in CLIENTS.into_iter().filter(|client| *client != "red-packets") {
        shop.control.stop(client).await.unwrap();
    }
    shop.restore_brokers().await;
    let lost_orders = consumed.iter().chain(&unconsumed);
    let mut expected: Vec<_> =
        lost_orders.flat_map(|order| TOPICS_OF_AN_ORDER.map(|topic| (topic.to_owned(), order.clone()))).collect();
    expected.sort();
    assert_eq!(shop.lost_transactions().await, expected);
    shop.control.start_all().await.unwrap();
    shop.republish().await;
    let later = shop.buy().await;

    let orders = all_rows::<order::Model>(&databases.orders).await.unwrap();
    let paid: BTreeSet<String> = orders.into_iter().filter(|it| it.paid_ms.is_some()).map(|it| it.id).collect();
    assert_eq!(paid.len(), issued + unconsumed.len() + later.len());
    let with_packet = async || packet_ids(&databases).await.into_keys().collect::<BTreeSet<_>>();
    eventually("every paid order has a red packet", async || with_packet().await == paid).await;
    let packets = all_rows::<packets::Model>(&databases.red_packets).await.unwrap();
    assert_eq!(packets.len(), paid.len());
    let packets_after = packet_ids(&databases).await;
    assert!(packets_before.iter().all(|(order, id)| packets_after[order] == *id), "a red packet was issued again");
    shop.wait_for_upload().await;
    println!(
        "The restore lost the messages of {} committed transactions of {} orders, and the comparison listed exactly these. \
         {} of the orders had no red packet. Each of the {} paid orders now has one.",
        expected.len(),
        consumed.len() + unconsumed.len(),
        unconsumed.len(),
        paid.len(),
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Redis and SeaweedFS"]
async fn runbook_brings_the_shop_back_after_all_disks_of_its_group_are_lost() {
    let build = || shop_launcher("seckill-demo");
    let launcher = tokio::task::spawn_blocking(build).await.unwrap().unwrap();
    let bin = launcher.parent().unwrap().canonicalize().unwrap();
    let server = S3Server::start().await.unwrap();
    let bucket = Proxy::start(Upstream::Tcp(server.address()));
    let directory = tempfile::tempdir().unwrap();
    let since = Timestamp::now();
    let options = StackOptions {
        redis_url: None,
        name_server: None,
        nodes: BrokerNodeCount::Three,
        brokers: 1,
        broker_settings: S3Server::configuration_at(bucket.address()) + "tieredStoreGroupCommitTimeout=1000\n",
        program_directory: Some(bin.clone()),
        database: DatabaseKind::Sqlite,
        database_url: None,
        time_to_pay: TimeToPay::FOR_PEOPLE,
        packet_seconds: None,
        uses_outbox: false,
        is_exposed: false,
        log: LogSink::Terminal,
    };
    let mut stack = Box::pin(ShopProcessStack::start(directory.path(), options)).await.unwrap();
    let shop = Shop {
        at: stack.at,
        control: stack.control.clone(),
        group: stack.group.unwrap(),
        programs: stack.programs.clone(),
        data: stack.data.clone(),
        bin,
        since,
    };
    let never = CancellationToken::new();
    tokio::select! {
        () = Box::pin(lose_all_disks_and_follow_the_runbook(&shop, &bucket, server.address())) => {}
        ended = stack.run_until(&never) => panic!("the shop has ended: {ended:?}"),
    }
    stack.stop().await.unwrap();
}
