//! The shop on a PostgreSQL primary that loses its synchronous standby. It neither reports nor acts on a commit that a
//! failover can lose.

use std::process::Command;
use std::time::Duration;

use mq_test_support::{eventually, matching};
use mq_testkit::cluster::Cluster;
use mq_testkit::database::{DatabaseKind, DatabaseServer};
use order_service::orders::reader::Order;
use order_service::orders::service::{GROUP, PUBLISHED_TOPICS};
use order_service::republish::Republisher;
use reqwest::{Method, Response};
use sea_orm::{ConnectionTrait, DatabaseConnection, DbBackend, Statement, Value};
use serde_json::json;
use shop_platform::database;
use shop_platform::http::ADMIN_HEADER;
use shop_simulators::gateway::CARD;
use tokio::task::block_in_place;
use txn_sdk::{PublishMode, TxnProducer};

use crate::shop::{ADMIN, DAY, ShopServices, cluster, no_webhooks, status_and_name};
use crate::support::{DatabaseEngine, EmptyDatabase};

/// The sessions that have written to the table `$1`, and whose commit waits for the standby.
const WAITING_COMMITS: &str = "pg_stat_activity JOIN pg_locks USING (pid)
    WHERE wait_event = 'SyncRep' AND mode = 'RowExclusiveLock' AND relation::regclass::text = $1";

const DISCONNECT_STANDBY: &str = "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_replication";

/// A process that is stopped until this is dropped.
struct PausedProcess(i64);

impl PausedProcess {
    fn new(pid: i64) -> PausedProcess {
        let process = PausedProcess(pid);
        process.signal("STOP");
        process
    }

    fn signal(&self, name: &str) {
        Command::new("sh").args(["-c", &format!("kill -{name} {}", self.0)]).status().unwrap();
    }
}

impl Drop for PausedProcess {
    fn drop(&mut self) {
        self.signal("CONT");
    }
}

/// A shop whose orders and red packets are on the primary.
struct ReplicatedShop {
    services: ShopServices,
    packets_db: DatabaseConnection,
    cluster: Cluster,
    standby: DatabaseServer,
    primary: DatabaseServer,
}

impl std::ops::Deref for ReplicatedShop {
    type Target = ShopServices;

    fn deref(&self) -> &ShopServices {
        &self.services
    }
}

impl ReplicatedShop {
    async fn open() -> ReplicatedShop {
        let primary = block_in_place(|| DatabaseServer::start(DatabaseKind::Postgres, &[])).unwrap();
        let standby = block_in_place(|| primary.start_standby()).unwrap();
        let admin = database::connect(&primary.url(None)).await.unwrap();
        admin.execute_unprepared("CREATE DATABASE packets").await.unwrap();
        admin.execute_unprepared("ALTER SYSTEM SET synchronous_standby_names = '*'").await.unwrap();
        admin.close().await.unwrap();
        // After a reload, the processes of the server would apply the setting at different times.
        block_in_place(|| primary.stop().and_then(|()| primary.resume())).unwrap();
        let packets = EmptyDatabase::at(primary.url(Some("packets")));
        let packets_db = packets.connect().await;
        let synchronous = "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'sync'";
        eventually("the standby is back", async || number(&packets_db, synchronous, Vec::new()).await == 1).await;

        let cluster = cluster().await;
        let name_servers = cluster.name_servers();
        let gateway = EmptyDatabase::new(DatabaseEngine::Sqlite).await;
        let databases = [gateway, EmptyDatabase::at(primary.url(None)), packets];
        let services =
            Box::pin(ShopServices::open_on(databases, &name_servers, DAY, PublishMode::HalfMessages, None)).await;
        services.plan_faults(no_webhooks()).await;
        ReplicatedShop { services, packets_db, cluster, standby, primary }
    }

    async fn pause_standby(&self) -> PausedProcess {
        let standby = database::connect(&self.standby.url(None)).await.unwrap();
        PausedProcess::new(number(&standby, "SELECT pid::bigint FROM pg_stat_wal_receiver", Vec::new()).await)
    }

    /// Cuts the standby off while `request` commits a write to `table`, so that only the primary has that commit. Asserts
    /// that the response is `in_doubt`. The standby returns when the result is dropped.
    async fn cut_off_during(
        &self,
        db: &DatabaseConnection,
        table: &str,
        request: impl Future<Output = Response>,
    ) -> PausedProcess {
        let paused = self.pause_standby().await;
        let cut_off = async {
            let waiting = format!("SELECT count(*) FROM {WAITING_COMMITS}");
            eventually("the commit waits", async || number(db, &waiting, vec![table.into()]).await > 0).await;
            number(db, DISCONNECT_STANDBY, Vec::new()).await;
            // PostgreSQL reports success for a commit whose wait is cancelled.
            let cancel = format!("SELECT count(pg_cancel_backend(pid)) FROM {WAITING_COMMITS}");
            number(db, &cancel, vec![table.into()]).await;
        };
        let (response, ()) = tokio::join!(Box::pin(request), Box::pin(cut_off));
        assert_eq!(status_and_name(response).await, (503, "in_doubt".into()));
        paused
    }

    /// Each call sends the same request.
    async fn place_order(&self) -> Response {
        let request = self.request(Method::POST, "ann", "orders").header("idempotency-key", "same");
        request.json(&json!({ "items": [{ "product": "book" }] })).send().await.unwrap()
    }

    async fn create_sale(&self) {
        let new = json!({ "id": "s1", "product": "phone", "unit_price_minor": 500, "units": 10 });
        assert_eq!(self.post("op", "sales", &new).await.status(), 200);
    }
}

async fn number(db: &DatabaseConnection, query: &str, values: Vec<Value>) -> i64 {
    let row = db.query_one_raw(Statement::from_sql_and_values(DbBackend::Postgres, query, values)).await.unwrap();
    row.unwrap().try_get_by_index(0).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn repeated_order_is_in_doubt_until_the_standby_has_it() {
    let shop = ReplicatedShop::open().await;
    let outage = shop.cut_off_during(&shop.orders_db, "orders", shop.place_order()).await;
    assert_eq!(status_and_name(shop.place_order().await).await, (503, "in_doubt".into()));

    drop(outage);
    eventually("the order is confirmed", async || shop.place_order().await.status() == 201).await;
    let orders: Vec<Order> = shop.get("ann", "orders").await.json().await.unwrap();
    assert_eq!(orders.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn repeated_order_is_in_doubt_on_a_demoted_primary() {
    let shop = ReplicatedShop::open().await;
    let _outage = shop.cut_off_during(&shop.orders_db, "orders", shop.place_order()).await;
    shop.orders_db.execute_unprepared("ALTER SYSTEM RESET synchronous_standby_names").await.unwrap();
    block_in_place(|| shop.primary.stop().and_then(|()| shop.primary.resume_as_standby())).unwrap();
    let response = eventually("the shop has reconnected", async || {
        matching(status_and_name(shop.place_order().await).await, |(_, name)| name != "database_unavailable")
    })
    .await;
    assert_eq!(response, (503, "in_doubt".into()));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn payment_that_the_standby_lacks_is_not_charged() {
    let shop = ReplicatedShop::open().await;
    let id = shop.place("ann", "k").await.row.id;
    let _outage = shop.cut_off_during(&shop.orders_db, "payments", shop.pay_by(CARD, "ann", &id)).await;
    assert_eq!(shop.pay_by(CARD, "ann", &id).await.status(), 503);
    assert_eq!(shop.gateway_balance().await, 0);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn cancellation_that_the_standby_lacks_is_not_reported() {
    let shop = ReplicatedShop::open().await;
    let path = format!("orders/{}/cancel", shop.place("ann", "k").await.row.id);
    let _outage = shop.pause_standby().await;
    number(&shop.orders_db, DISCONNECT_STANDBY, Vec::new()).await;
    // This is what an earlier request leaves if the standby goes during its commit.
    let close = "BEGIN; SET LOCAL synchronous_commit = local; UPDATE orders SET state = 'closed'; COMMIT";
    shop.orders_db.execute_unprepared(close).await.unwrap();
    assert_eq!(shop.act("ann", &path).await.0, 503);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn gate_gets_no_epoch_that_the_standby_lacks() {
    let shop = ReplicatedShop::open().await;
    shop.create_sale().await;
    let lost = json!({ "epoch": 0 });
    shop.cut_off_during(&shop.orders_db, "sales", shop.post("op", "sales/s1/gate-plan", &lost)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn gate_gets_no_units_that_the_standby_lacks() {
    let shop = ReplicatedShop::open().await;
    shop.create_sale().await;
    let top_up = async || {
        let request = shop.request(Method::POST, "op", "sales/s1/top-up").header(ADMIN_HEADER, ADMIN);
        request.header("idempotency-key", "same").json(&json!({ "units": 5 })).send().await.unwrap()
    };
    let _outage = shop.cut_off_during(&shop.orders_db, "sales", top_up()).await;
    assert_eq!(top_up().await.status(), 503);
    assert_eq!(shop.get("op", "sales?confirmed=true").await.status(), 503, "the gate follows this list");
    assert_eq!(shop.get("op", "sales").await.status(), 200, "buyers see this list");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn share_that_the_standby_lacks_is_not_reported() {
    let shop = ReplicatedShop::open().await;
    let charge = shop.order_to_pay("ann").await;
    shop.webhook(&charge).await;
    eventually("the red packet", async || shop.packets().await == 1).await;
    let packet = shop.packet("ann", &charge.order_id).await;
    let url = format!("{}/packets/{}/open", shop.packets_url, packet["id"].as_str().unwrap());
    let open = async || shop.http.post(&url).bearer_auth(shop.access.session("bob").token).send().await.unwrap();
    let _outage = shop.cut_off_during(&shop.packets_db, "wallet_entries", open()).await;
    assert_eq!(open().await.status(), 503);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn republish_does_not_trust_a_primary_that_is_cut_off() {
    let shop = ReplicatedShop::open().await;
    let name_servers = shop.cluster.name_servers();
    let txn = TxnProducer::connect(&name_servers, &shop.orders_db, GROUP, PUBLISHED_TOPICS.to_vec()).await.unwrap();
    let _outage = shop.cut_off_during(&shop.orders_db, "orders", shop.place_order()).await;
    // This server has no row of the time span, and a new primary may have some.
    let republisher = Republisher { txn, since_ms: i64::MAX };
    let error = Box::pin(republisher.orders(Duration::ZERO)).await.unwrap_err();
    assert!(error.to_string().contains("standby"), "{error}");
}
