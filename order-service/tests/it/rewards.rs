//! What an order earns after its payment: a red packet and points. The test publishes the order service's messages itself, so
//! that it decides in which order they come.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use mq_admin::{Admin, OffsetResetTarget};
use mq_client::{ClientOptions, Producer, UnixMillis, property};
use mq_protocol::topic;
use mq_test_support::{eventually, matching};
use mq_testkit::cluster::Cluster;
use order_service::points;
use order_service::points::ledger::{self, PointsAccount};
use order_service::red_packets::packets::{self, PacketState, SHARES};
use order_service::red_packets::totals::RedPacketTotals;
use order_service::red_packets::wallet::{self, Wallet};
use order_service::red_packets::{self, GROUP};
use reqwest::{Client, Method};
use sea_orm::{ConnectionTrait, DbBackend, Statement, TransactionTrait};
use serde::de::DeserializeOwned;
use shop_platform::access::AccessControl;
use shop_platform::clock::Clock;
use shop_platform::events::{self, OrderPaid, OrderRefund, tag};
use shop_platform::http::{ADMIN_HEADER, Problem, http_client};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio_util::sync::{CancellationToken, DropGuard};
use txn_sdk::{Consumer, Inbox};

use crate::shop::status_and_name;
use crate::support::{
    DatabaseEngine, EmptyDatabase, access, context, on_each_database, plain_event, retry_each_second,
};

const ADMIN: &str = "admin";
const DAY: Duration = Duration::from_secs(24 * 3600);

struct RewardsFixture {
    http: Client,
    access: Arc<AccessControl>,
    orders: Producer,
    packets_url: String,
    points_url: String,
    _stop: DropGuard,
    databases: [EmptyDatabase; 2],
    cluster: Cluster,
}

impl RewardsFixture {
    async fn open(engine: DatabaseEngine, open_for: Duration) -> RewardsFixture {
        let cluster = crate::shop::cluster().await;
        let (name_servers, shutdown) = (cluster.name_servers(), CancellationToken::new());
        let databases = [EmptyDatabase::new(engine).await, EmptyDatabase::new(engine).await];
        let access = access();
        let orders = Producer::builder(&name_servers).group("orders").build().await.unwrap();

        let (listener, packets_url) = listen().await;
        retry_each_second(&name_servers, GROUP, 3).await;
        let options = context(&databases[0], &name_servers).await;
        tokio::spawn(red_packets::open(options, open_for).await.unwrap().run(listener.into(), shutdown.clone()));

        let (listener, points_url) = listen().await;
        let options = context(&databases[1], &name_servers).await;
        tokio::spawn(points::open(options).await.unwrap().run(listener.into(), shutdown.clone()));

        let (http, _stop) = (http_client(), shutdown.drop_guard());
        let rewards = RewardsFixture { http, access, orders, packets_url, points_url, _stop, databases, cluster };
        let ready = async || rewards.http.get(format!("{}/readyz", rewards.points_url)).send().await.unwrap().status();
        eventually("points consumes", async || matching(ready().await, |status| status.is_success())).await;
        rewards
    }

    /// The user has paid the order.
    async fn pay(&self, order_id: &str, user_id: &str, amount_minor: i64) {
        self.pay_with_message_born_at(order_id, user_id, amount_minor, mq_client::now()).await;
    }

    async fn pay_with_message_born_at(&self, order_id: &str, user_id: &str, amount_minor: i64, born: UnixMillis) {
        let paid = paid(order_id, user_id, amount_minor);
        self.orders.send(plain_event(tag::PAID, order_id, &paid).born_at(born)).await.unwrap();
    }

    async fn refund(&self, tag: &'static str, order_id: &str) {
        let refund = OrderRefund {
            order_id: order_id.into(),
            user_id: "ann".into(),
            amount_minor: 100_000,
            currency: "CNY".into(),
            at_ms: Clock::system().now_ms(),
            was_shipped: false,
        };
        self.orders.send(plain_event(tag, order_id, &refund)).await.unwrap();
    }

    async fn until_consumed(&self) {
        for group in [GROUP, points::GROUP] {
            eventually(group, async || self.orders.client().lag(group, events::ORDER_EVENTS).await.ok() == Some(0))
                .await;
        }
    }

    /// Returns the response, or the problem's name.
    async fn request<T: DeserializeOwned>(&self, method: Method, user: &str, url: String) -> Result<T, String> {
        let request = self.http.request(method, url).bearer_auth(self.access.session(user).token);
        let response = request.header(ADMIN_HEADER, ADMIN).send().await.unwrap();
        if response.status().is_success() {
            return Ok(response.json().await.unwrap());
        }
        Err(response.json::<Problem>().await.unwrap().name().to_owned())
    }

    async fn packet(&self, user: &str, order_id: &str) -> Result<packets::Model, String> {
        self.request(Method::GET, user, format!("{}/packets/{order_id}?wait=60", self.packets_url)).await
    }

    async fn open_share(&self, user: &str, packet_id: &str) -> Result<wallet::Model, String> {
        self.request(Method::POST, user, format!("{}/packets/{packet_id}/open", self.packets_url)).await
    }

    async fn wallet(&self, user: &str) -> Wallet {
        self.request(Method::GET, user, format!("{}/wallet", self.packets_url)).await.unwrap()
    }

    /// Reads the totals, and checks that no money is lost or invented.
    async fn totals(&self) -> RedPacketTotals {
        let url = format!("{}/packets/totals", self.packets_url);
        let totals: RedPacketTotals = self.request(Method::GET, "", url).await.unwrap();
        assert_eq!(totals.amount_minor, totals.opened_minor + totals.left_minor + totals.returned_minor, "{totals:?}");
        assert_eq!(totals.opened_minor - totals.owed_minor, totals.wallets_minor, "{totals:?}");
        totals
    }

    async fn points(&self, user: &str) -> PointsAccount {
        self.request(Method::GET, user, format!("{}/points", self.points_url)).await.unwrap()
    }

    async fn until_ended(&self, user: &str, order_id: &str, state: PacketState) -> packets::Model {
        let packet = async || self.packet(user, order_id).await.unwrap();
        eventually(format!("{order_id} is {state:?}"), async || {
            matching(packet().await, |packet| packet.state == state)
        })
        .await
    }
}

fn paid(order_id: &str, user_id: &str, amount_minor: i64) -> OrderPaid {
    OrderPaid {
        order_id: order_id.into(),
        user_id: user_id.into(),
        sale_id: None,
        items: Vec::new(),
        amount_minor,
        currency: "CNY".into(),
        paid_ms: Clock::system().now_ms(),
    }
}

async fn listen() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    (listener, url)
}

/// Three times as many friends as there are shares press the button twice at once, while a checker reads the totals.
async fn every_friend_opens_one_share_and_the_money_adds_up(engine: DatabaseEngine) {
    let rewards = Arc::new(RewardsFixture::open(engine, DAY).await);
    rewards.pay("order-1", "ann", 123_456).await;
    rewards.pay("order-2", "bob", 50).await;
    rewards.pay("free", "ann", 0).await;
    let packet = rewards.packet("ann", "order-1").await.unwrap();
    assert_eq!((packet.amount_minor, packet.shares_left), (1_234, SHARES));
    assert_eq!(rewards.packet("bob", "order-2").await.unwrap().amount_minor, 1);

    let mut friends = JoinSet::new();
    for press in 0..2 * 3 * SHARES {
        let (rewards, id) = (rewards.clone(), packet.id.clone());
        friends.spawn(async move {
            let user = format!("friend-{}", press / 2);
            rewards.totals().await;
            (user.clone(), rewards.open_share(&user, &id).await)
        });
    }
    let (mut found, mut pressed) = (HashSet::new(), 0);
    for (user, opened) in friends.join_all().await {
        match opened {
            Ok(entry) => {
                pressed += 1;
                found.insert((user, entry.amount_minor));
            }
            Err(rejected) => assert_eq!(rejected, "packet_empty"),
        }
    }
    assert_eq!((found.len() as i64, pressed), (SHARES, 2 * SHARES), "the second press has the first one's response");
    assert_eq!(found.iter().map(|(_, amount)| amount).sum::<i64>(), 1_234);
    for (user, amount) in &found {
        assert_eq!(rewards.wallet(user).await.balances[0].amount_minor, *amount);
    }
    let totals = rewards.totals().await;
    assert_eq!((totals.packets, totals.opened_minor, totals.left_minor), (2, 1_234, 1));

    // The buyer's order does not open the packet, and others do not see it.
    assert_eq!(rewards.open_share("bob", "order-1").await.unwrap_err(), "no_packet");
    let others = format!("{}/packets/order-1", rewards.packets_url);
    assert_eq!(rewards.request::<packets::Model>(Method::GET, "bob", others).await.unwrap_err(), "no_packet");
    let list = format!("{}/packets", rewards.packets_url);
    let own: Vec<packets::Model> = rewards.request(Method::GET, "bob", list).await.unwrap();
    assert_eq!(own.iter().map(|packet| &*packet.order_id).collect::<Vec<_>>(), ["order-2"]);
}

on_each_database!(every_friend_opens_one_share_and_the_money_adds_up);

#[tokio::test(flavor = "multi_thread")]
async fn each_whole_unit_of_the_currency_earns_a_point() {
    let rewards = RewardsFixture::open(DatabaseEngine::Sqlite, DAY).await;
    for (currency, points) in [("JPY", 5_000), ("CNY", 50), ("KWD", 5)] {
        let paid = OrderPaid { currency: currency.into(), ..paid(currency, currency, 5_000) };
        rewards.orders.send(plain_event(tag::PAID, currency, &paid)).await.unwrap();
        let account = async || matching(rewards.points(currency).await, |account| !account.entries.is_empty());
        assert_eq!(eventually("the points", account).await.balance, points, "{currency}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn payment_that_is_sent_again_after_its_refund_has_no_effect() {
    let rewards = RewardsFixture::open(DatabaseEngine::Sqlite, DAY).await;
    rewards.pay("early", "ann", 100_000).await;
    let packet = rewards.packet("ann", "early").await.unwrap();
    let found = rewards.open_share("eve", &packet.id).await.unwrap().amount_minor;
    assert_eq!(
        eventually("points", async || matching(rewards.points("ann").await, |it| it.balance == 1_000)).await.balance,
        1_000
    );

    // The gateway takes its time, and the packet is closed meanwhile. The buyer pays for what friends have opened.
    rewards.refund(tag::REFUNDING, "early").await;
    rewards.until_ended("ann", "early", PacketState::Refunded).await;
    assert_eq!(rewards.wallet("ann").await.balances[0].amount_minor, -found);
    assert_eq!(rewards.points("ann").await.balance, 1_000);

    rewards.refund(tag::REFUNDED, "early").await;
    rewards.refund(tag::REFUNDED, "late").await;
    let ended = rewards.until_ended("ann", "early", PacketState::Refunded).await;
    assert_eq!((ended.opened_minor, ended.left_minor, ended.returned_minor), (found, 0, 1_000 - found));
    rewards.until_consumed().await;
    assert_eq!(rewards.points("ann").await.balance, 0);

    // The services have handled the first payment before. The second one was lost, or was a dead letter.
    rewards.pay("early", "ann", 100_000).await;
    rewards.pay("late", "ann", 100_000).await;
    rewards.until_consumed().await;
    assert_eq!(rewards.open_share("bob", &packet.id).await.unwrap_err(), "packet_refunded");
    assert_eq!(rewards.open_share("eve", &packet.id).await.unwrap().amount_minor, found, "opened shares stay");
    let totals = rewards.totals().await;
    assert_eq!((totals.packets, totals.returned_minor, totals.owed_minor), (1, 1_000 - found, found));
    let url = format!("{}/points/totals", rewards.points_url);
    let points: ledger::PointsTotals = rewards.request(Method::GET, "", url).await.unwrap();
    assert_eq!(points, ledger::PointsTotals { earned: 1_000, lost: 1_000 });
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn payment_that_is_handled_during_its_refund_leaves_no_points_on_postgres() {
    let rewards = RewardsFixture::open(DatabaseEngine::Postgres, DAY).await;
    let db = rewards.databases[1].connect().await;
    let blocked_handlers = async || {
        let sql = "SELECT 1 FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'";
        db.query_all_raw(Statement::from_string(DbBackend::Postgres, sql)).await.unwrap().len()
    };
    // The handlers can read entries, but not write them. Their messages go to different queues, like a resent one.
    let lock = db.begin().await.unwrap();
    lock.execute_unprepared("LOCK TABLE points_entries IN SHARE MODE").await.unwrap();
    rewards.pay("order", "ann", 100_000).await;
    eventually("the payment waits", async || blocked_handlers().await >= 1).await;
    rewards.refund(tag::REFUNDED, "order").await;
    eventually("the refund waits", async || blocked_handlers().await >= 2).await;
    lock.rollback().await.unwrap();
    rewards.until_consumed().await;
    assert_eq!(rewards.points("ann").await.balance, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expired_packet_returns_what_nobody_opened_and_a_refund_takes_the_rest_from_the_buyer() {
    let rewards = RewardsFixture::open(DatabaseEngine::Sqlite, Duration::from_secs(15)).await;
    rewards.pay("order", "ann", 100_000).await;
    let packet = rewards.packet("ann", "order").await.unwrap();
    // A buyer may open a share of their own packet.
    let found = rewards.open_share("ann", &packet.id).await.unwrap().amount_minor;
    let ended = rewards.until_ended("ann", "order", PacketState::Expired).await;
    assert_eq!((ended.opened_minor, ended.left_minor, ended.returned_minor), (found, 0, 1_000 - found));
    assert_eq!(rewards.open_share("bob", &packet.id).await.unwrap_err(), "packet_expired");
    assert_eq!(rewards.totals().await.returned_minor, 1_000 - found);

    rewards.refund(tag::REFUNDED, "order").await;
    rewards.until_ended("ann", "order", PacketState::Refunded).await;
    let wallet = rewards.wallet("ann").await;
    assert_eq!((wallet.balances[0].amount_minor, wallet.entries.len()), (0, 2));
    assert_eq!(rewards.totals().await.returned_minor, 1_000 - found);
}

#[tokio::test]
async fn a_service_that_no_broker_knows_is_not_ready() {
    let empty = EmptyDatabase::new(DatabaseEngine::Sqlite).await;
    let options = context(&empty, "127.0.0.1:1").await;
    let (listener, url) = listen().await;
    tokio::spawn(points::open(options).await.unwrap().run(listener.into(), CancellationToken::new()));
    let rejected = http_client().get(format!("{url}/readyz")).send().await.unwrap();
    assert_eq!(status_and_name(rejected).await, (503, "not_consuming".into()));
}

#[tokio::test(flavor = "multi_thread")]
async fn replay_after_the_inbox_was_cleaned_issues_no_second_packet() {
    let rewards = RewardsFixture::open(DatabaseEngine::Sqlite, DAY).await;
    let admin = Admin::new(ClientOptions::new(rewards.cluster.name_servers())).unwrap();
    let db = rewards.databases[0].connect().await;
    rewards.pay_with_message_born_at("old", "ann", 1000, UnixMillis(1000)).await;
    rewards.packet("ann", "old").await.unwrap();
    db.execute_unprepared("UPDATE checkback_inbox SET created_ms = born_ms").await.unwrap();
    rewards.pay("young", "ann", 1000).await;
    rewards.packet("ann", "young").await.unwrap();
    let cleaner =
        Consumer::builder("no broker").group(GROUP).inbox(Inbox::new(db.clone()).delete_delay(Duration::ZERO));
    assert_eq!(cleaner.clean(mq_client::now().plus(7 * DAY)).await.unwrap(), 1);
    let before = rewards.totals().await.amount_minor;

    admin.reset(GROUP, events::ORDER_EVENTS, OffsetResetTarget::Time(UnixMillis(1))).await.unwrap();
    let dead_letter = eventually("the old message is a dead letter", async || {
        admin.messages_by_key(&topic::dead_letter_topic(GROUP), "old", false).await.ok()?.pop()
    })
    .await;
    assert!(dead_letter.property(property::HANDLER_ERROR).unwrap().contains("allow_until_ms"));
    assert_eq!(rewards.totals().await.amount_minor, before);

    // The copy keeps the born time, so sending it again is no allowance.
    admin.resend(GROUP, "old").await.unwrap();
    eventually("the copy is a dead letter, too", async || {
        let dead_letters = admin.messages_by_key(&topic::dead_letter_topic(GROUP), "old", false).await;
        dead_letters.is_ok_and(|dead_letters| dead_letters.len() > 1)
    })
    .await;
    assert_eq!(rewards.totals().await.amount_minor, before);
}
