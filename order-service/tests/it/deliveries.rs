//! Parcels and texts reach their buyers once, whatever the carrier and the provider of texts do meanwhile.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use mq_admin::Admin;
use mq_client::{ClientOptions, Producer, property};
use mq_test_support::eventually;
use mq_testkit::cluster::Cluster;
use order_service::logistics::shipments::{self, PackedItem, PackingList, Shipment, ShipmentState};
use order_service::notifications::sender::{self, SentNotice};
use order_service::schemas;
use order_service::{logistics, notifications};
use reqwest::{Client, StatusCode};
use sea_orm::{ConnectionTrait, DbBackend, EntityTrait, Statement};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use shop_platform::access::AccessControl;
use shop_platform::clock::Clock;
use shop_platform::events::{self, OrderItem, OrderPaid, OrderRefund, OrderShipped, ParcelSent, tag};
use shop_platform::http::{ADMIN_HEADER, MerchantKey, http_client};
use shop_platform::partners::{CarrierClient, NotificationChannel, NotificationClient, ParcelHandoverRequest};
use shop_platform::signature::Secret;
use shop_platform::third_party::ThirdPartyClient;
use shop_platform::{breaker, database, refund_flags};
use shop_simulators::partners::{
    Parcel, PartnerFaultPlan, PartnerFaultPlans, PartnerSimulator, PartnerTotals, PartnersOptions, TextMessage,
};
use tokio_util::sync::{CancellationToken, DropGuard};
use txn_sdk::{Message, Msg, ReceivedMessage};

use crate::shop::{listen, status_and_name};
use crate::support::{
    DatabaseEngine, EmptyDatabase, ManualClock, access, collect, context, plain_event, retry_each_second,
};

const ADMIN: &str = "admin";

/// The simulated partners, with a database of their own.
pub(crate) struct TestPartners {
    pub(crate) url: String,
    pub(crate) merchant: MerchantKey,
    http: Client,
    _stop: DropGuard,
    _database: EmptyDatabase,
}

impl TestPartners {
    pub(crate) async fn open(engine: DatabaseEngine, clock: Clock) -> TestPartners {
        let empty = EmptyDatabase::new(engine).await;
        let secret = Secret::new("shared with partners");
        let merchant = MerchantKey { secret: secret.clone(), clock: clock.clone() };
        let options =
            PartnersOptions { db: empty.connect().await, clock, secret, admin_token: Some(Secret::new(ADMIN)) };
        let (listener, url) = listen().await;
        let shutdown = CancellationToken::new();
        tokio::spawn(PartnerSimulator::open(options).await.unwrap().run(listener.into(), shutdown.clone()));
        TestPartners { url, merchant, http: http_client(), _stop: shutdown.drop_guard(), _database: empty }
    }

    async fn plan(&self, plans: PartnerFaultPlans) {
        let request = self.http.put(format!("{}/faults", self.url)).header(ADMIN_HEADER, ADMIN);
        request.json(&plans).send().await.unwrap().error_for_status().unwrap();
    }

    async fn read<T: DeserializeOwned>(&self, path: &str) -> Option<T> {
        let request = self.http.get(format!("{}/{path}", self.url)).header(ADMIN_HEADER, ADMIN);
        request.send().await.unwrap().json().await.ok()
    }

    pub(crate) async fn totals(&self) -> PartnerTotals {
        self.read("totals").await.unwrap()
    }
}

/// Logistics, notifications and the partners. The test publishes what the order service would.
struct LogisticsNotificationsFixture {
    cluster: Cluster,
    orders: Producer,
    clock: ManualClock,
    access: Arc<AccessControl>,
    partners: TestPartners,
    logistics_url: String,
    notifications_url: String,
    sent: Arc<Mutex<Vec<ParcelSent>>>,
    _stop: DropGuard,
    databases: [EmptyDatabase; 2],
}

impl LogisticsNotificationsFixture {
    async fn open() -> LogisticsNotificationsFixture {
        Self::with_max_retries(3600).await
    }

    async fn with_max_retries(max_retries: i32) -> LogisticsNotificationsFixture {
        let cluster = crate::shop::cluster().await;
        let name_servers = cluster.name_servers();
        let clock = ManualClock::at_ms(Clock::system().now_ms());
        let access = access();
        let partners = TestPartners::open(DatabaseEngine::Sqlite, clock.clock()).await;
        let databases =
            [EmptyDatabase::new(DatabaseEngine::Sqlite).await, EmptyDatabase::new(DatabaseEngine::Sqlite).await];
        let shutdown = CancellationToken::new();

        retry_each_second(&name_servers, logistics::GROUP, 3600).await;
        retry_each_second(&name_servers, notifications::GROUP, max_retries).await;

        let (listener, logistics_url) = listen().await;
        let carrier = CarrierClient::new(&partners.url, partners.merchant.clone());
        let service = logistics::open(context(&databases[0], &name_servers).await, carrier).await.unwrap();
        tokio::spawn(service.run(listener.into(), shutdown.clone()));

        let (listener, notifications_url) = listen().await;
        let provider = NotificationClient::new(&partners.url, partners.merchant.clone());
        let context = context(&databases[1], &name_servers).await;
        let service = notifications::open(context, provider).await.unwrap();
        tokio::spawn(service.run(listener.into(), shutdown.clone()));

        let sent = collect(&name_servers, events::PARCEL_SENT);
        let orders = Producer::builder(&name_servers).group("test-orders").build().await.unwrap();
        LogisticsNotificationsFixture {
            cluster,
            orders,
            clock,
            access,
            partners,
            logistics_url,
            notifications_url,
            sent,
            _stop: shutdown.drop_guard(),
            databases,
        }
    }

    async fn pay(&self, orders: &[String]) {
        for order in orders {
            self.orders.send(plain_event(tag::PAID, order, &paid(order))).await.unwrap();
        }
    }

    async fn refund(&self, orders: &[String]) {
        for order in orders {
            self.orders.send(plain_event(tag::REFUNDED, order, &refunded(order))).await.unwrap();
        }
    }

    async fn shipment(&self, user: &str, order: &str) -> Result<Shipment, (u16, String)> {
        let request = self.partners.http.get(format!("{}/shipments/{order}", self.logistics_url));
        let response = request.bearer_auth(self.access.session(user).token).send().await.unwrap();
        if response.status().is_success() {
            Ok(response.json().await.unwrap())
        } else {
            Err(status_and_name(response).await)
        }
    }

    async fn shipments(&self) -> logistics::ShipmentTotals {
        let request = self.partners.http.get(format!("{}/shipments", self.logistics_url)).header(ADMIN_HEADER, ADMIN);
        request.send().await.unwrap().json().await.unwrap()
    }

    async fn notices(&self, user: &str) -> Vec<SentNotice> {
        let request = self.partners.http.get(format!("{}/notices", self.notifications_url));
        request.bearer_auth(self.access.session(user).token).send().await.unwrap().json().await.unwrap()
    }

    /// Waits while the clock passes a pause of the breakers each second.
    async fn until_breakers_close(&self, what: &str, holds: impl AsyncFn() -> bool) {
        let advancing = async {
            loop {
                self.clock.advance_ms(breaker::OPEN_DURATION.as_millis().try_into().unwrap());
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        };
        tokio::select! {
            () = eventually(what, holds) => {}
            () = advancing => {}
        }
    }
}

fn paid(order: &str) -> OrderPaid {
    let item = |product: &str, quantity| OrderItem { product: product.into(), quantity, unit_price_minor: 1_000 };
    OrderPaid {
        order_id: order.to_owned(),
        user_id: "ann".into(),
        sale_id: None,
        items: vec![item("book", 2), item("pen", 1)],
        amount_minor: 3_000,
        currency: "CNY".into(),
        paid_ms: 1,
    }
}

fn refunded(order: &str) -> OrderRefund {
    let OrderPaid { order_id, user_id, amount_minor, currency, .. } = paid(order);
    OrderRefund { order_id, user_id, amount_minor, currency, at_ms: 2, was_shipped: false }
}

fn names(prefix: &str, number: usize) -> Vec<String> {
    (0..number).map(|order| format!("{prefix}-{order}")).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn parcel_is_sent_once_after_a_carrier_outage() {
    let fixture = LogisticsNotificationsFixture::open().await;
    // The provider of texts stays down, and nobody else notices. The carrier takes connections and does not respond.
    let down = PartnerFaultPlan { down: true, ..PartnerFaultPlan::default() };
    fixture
        .partners
        .plan(PartnerFaultPlans {
            carrier: PartnerFaultPlan { delay_ms: 30_000, ..PartnerFaultPlan::default() },
            texts: down,
        })
        .await;
    fixture.pay(&names("first", 5)).await;
    eventually("the breaker opens", async || fixture.shipments().await.carrier.is_open).await;
    fixture.pay(&names("later", 20)).await;
    eventually("every parcel waits", async || {
        let totals = fixture.shipments().await;
        totals.due == 25 && totals.carrier.delayed_calls > 0
    })
    .await;
    // The fifth failure opens the breaker. Other calls may be on their way then.
    let calls = fixture.partners.totals().await.carrier_requests;
    assert!((5..=9).contains(&calls), "{calls} calls to a dead carrier");

    fixture
        .partners
        .plan(PartnerFaultPlans {
            carrier: PartnerFaultPlan { lose_responses: 1, ..PartnerFaultPlan::default() },
            texts: down,
        })
        .await;
    fixture.until_breakers_close("the carrier has every parcel", async || fixture.shipments().await.sent == 25).await;
    assert_eq!(fixture.partners.totals().await.parcels, 25);
    eventually("every parcel is reported", async || fixture.sent.lock().unwrap().len() >= 25).await;
    let reported = fixture.sent.lock().unwrap().clone();
    assert_eq!(reported.len(), 25, "{reported:?}");
    for ParcelSent { order_id, tracking_id } in reported {
        let parcel: Parcel = fixture.partners.read(&format!("parcels/{order_id}")).await.unwrap();
        let shipment = fixture.shipment("ann", &order_id).await.unwrap();
        assert_eq!((&parcel.tracking_id, shipment.tracking_id.as_ref()), (&tracking_id, Some(&tracking_id)));
    }
    assert_eq!(fixture.shipment("bob", "first-0").await, Err((404, "no_shipment".into())));
    assert_eq!(fixture.partners.totals().await.texts, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn partner_that_responds_with_500_to_everything_is_an_outage() {
    let fixture = LogisticsNotificationsFixture::with_max_retries(5).await;
    let broken = PartnerFaultPlan { internal_error: true, ..PartnerFaultPlan::default() };
    fixture.partners.plan(PartnerFaultPlans { carrier: broken, texts: broken }).await;
    fixture.pay(&names("order", 40)).await;
    eventually("both breakers hold calls back", async || {
        let request = fixture.partners.http.get(format!("{}/totals", fixture.notifications_url));
        let totals: Value = request.header(ADMIN_HEADER, ADMIN).send().await.unwrap().json().await.unwrap();
        totals["provider"]["delayed_calls"].as_u64() > Some(5) && fixture.shipments().await.carrier.delayed_calls > 0
    })
    .await;
    fixture.partners.plan(PartnerFaultPlans::default()).await;
    let are_delivered = async || fixture.shipments().await.sent == 40 && fixture.partners.totals().await.texts == 80;
    fixture.until_breakers_close("all parcels and texts are sent", are_delivered).await;
}

#[tokio::test]
async fn item_that_causes_status_500_does_not_open_the_breaker() {
    let (listener, url) = listen().await;
    let respond = async |body: String| {
        (if body.contains("bad") { StatusCode::INTERNAL_SERVER_ERROR } else { StatusCode::OK }, "[]")
    };
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(respond)).into_future());
    let carrier = CarrierClient::new(url, MerchantKey { secret: Secret::new("key"), clock: Clock::system() });
    for _ in 0..2 * breaker::FAILURE_THRESHOLD {
        carrier.take(vec![ParcelHandoverRequest { order_id: "bad".into() }]).await.unwrap_err();
    }
    assert!(!carrier.breaker().report().is_open);
}

#[tokio::test(flavor = "multi_thread")]
async fn rate_limit_of_one_recipient_delays_no_other_buyer() {
    let rejections = Arc::new(AtomicU32::new(0));
    let counter = rejections.clone();
    let respond = async move |body: String| {
        let batch: Value = serde_json::from_str(&body).unwrap();
        let texts = batch["items"].as_array().unwrap();
        if texts.iter().any(|text| text["recipient"] == "ann") {
            counter.fetch_add(1, Ordering::Relaxed);
            return (StatusCode::TOO_MANY_REQUESTS, String::new());
        }
        let receipts: Value = texts.iter().map(|text| json!({ "key": text["key"], "sent_ms": 1 })).collect();
        (StatusCode::OK, receipts.to_string())
    };
    let (listener, url) = listen().await;
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(respond)).into_future());
    // The clock stands still, so a breaker that opens stays open.
    let merchant = MerchantKey { secret: Secret::new("key"), clock: ManualClock::at_ms(0).clock() };
    let cluster = crate::shop::cluster().await;
    let empty = EmptyDatabase::new(DatabaseEngine::Sqlite).await;
    let context = context(&empty, &cluster.name_servers()).await;
    let db = context.db.clone();
    let service = notifications::open(context, NotificationClient::new(url, merchant)).await.unwrap();
    tokio::spawn(service.run(listen().await.0.into(), CancellationToken::new()));
    let producer = Producer::builder(cluster.name_servers()).group("test-orders").build().await.unwrap();
    let pay = async |user_id: String, order_id: String| {
        let event = plain_event(tag::PAID, &order_id, &OrderPaid { user_id, ..paid(&order_id) });
        producer.send(event.property(property::SHARDING_KEY, order_id)).await.unwrap();
    };

    for order_id in names("limited", 10) {
        pay("ann".to_owned(), order_id).await;
    }
    let is_limited = async || rejections.load(Ordering::Relaxed) >= breaker::FAILURE_THRESHOLD;
    eventually("the provider has rejected several calls in a row", is_limited).await;
    for user_id in names("buyer", 20) {
        pay(user_id.clone(), user_id).await;
    }
    eventually("each other buyer has both texts", async || sender::count(&db).await.unwrap() == 40).await;
}

#[tokio::test]
async fn rate_limit_of_the_whole_account_opens_the_breaker() {
    let (listener, url) = listen().await;
    let partner = axum::Router::new().fallback(async || StatusCode::TOO_MANY_REQUESTS);
    tokio::spawn(axum::serve(listener, partner).into_future());
    let carrier = CarrierClient::new(url, MerchantKey { secret: Secret::new("key"), clock: Clock::system() });
    for _ in 0..breaker::FAILURE_THRESHOLD {
        carrier.recall("order").await.unwrap_err();
    }
    assert!(carrier.breaker().report().is_open);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL"]
async fn batches_lock_their_rows_in_the_order_of_their_ids_on_postgres() {
    let empty = EmptyDatabase::new(DatabaseEngine::Postgres).await;
    let db = empty.connect().await;
    schemas::LOGISTICS.migrate(&db).await.unwrap();
    fn batch<T>(ids: &[&str], body: fn(&str) -> T) -> Vec<Msg<T>> {
        ids.iter()
            .map(|id| Msg { body: body(id), message: ReceivedMessage::undelivered(Message::new("T", "")) })
            .collect()
    }
    let first = database::begin(&db).await.unwrap();
    refund_flags::exclude_refunded(&first, batch(&["a"], paid)).await.unwrap();
    let second = refund_flags::exclude_refunded(&db, batch(&["b", "a"], paid));
    let (second, ()) = tokio::join!(second, async {
        let sql = "SELECT 1 FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'";
        let waiting = async || db.query_one_raw(Statement::from_string(DbBackend::Postgres, sql)).await.unwrap();
        eventually("the second batch waits", waiting).await;
        refund_flags::exclude_refunded(&first, batch(&["b"], paid)).await.unwrap();
        first.commit().await.unwrap();
    });
    second.unwrap();
    // The handlers lock their own rows in the order of the result.
    let refunds = refund_flags::record(&db, batch(&["b", "a"], refunded)).await.unwrap();
    assert_eq!(refunds, [refunded("a"), refunded("b")]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refund_before_the_parcel_is_sent_stops_it_whatever_comes_first() {
    let fixture = LogisticsNotificationsFixture::open().await;
    let state = async |order: &str| fixture.shipment("ann", order).await.ok().map(|shipment| shipment.state);
    let early = ["refunded-first".to_owned()];
    fixture.refund(&early).await;
    let db = fixture.databases[0].connect().await;
    eventually("the refund is known", async || refund_flags::Entity::find().one(&db).await.unwrap()).await;
    fixture.pay(&early).await;

    // The carrier has these parcels, and logistics does not know it.
    fixture
        .partners
        .plan(PartnerFaultPlans {
            carrier: PartnerFaultPlan { lose_responses: u32::MAX, ..PartnerFaultPlan::default() },
            ..PartnerFaultPlans::default()
        })
        .await;
    let lost = names("lost", 5);
    fixture.pay(&lost).await;
    eventually("the breaker opens", async || fixture.shipments().await.carrier.is_open).await;
    assert!(fixture.partners.totals().await.parcels > 0);
    eventually("all are packed", async || fixture.shipments().await.due == 5).await;
    fixture.refund(&lost).await;
    eventually("all are cancelled", async || fixture.shipments().await.cancelled == 5).await;
    fixture.partners.plan(PartnerFaultPlans::default()).await;
    let are_back = async || {
        let mut recalled = 0;
        for order in &lost {
            let parcel: Option<Parcel> = fixture.partners.read(&format!("parcels/{order}")).await;
            recalled += usize::from(parcel.is_some_and(|parcel| parcel.recalled_ms.is_some()));
        }
        recalled == lost.len()
    };
    fixture.until_breakers_close("all parcels are back", are_back).await;

    let admin = Admin::new(ClientOptions::new(fixture.cluster.name_servers())).unwrap();
    eventually("the payment that came late was handled", async || {
        let progress = admin.progress(logistics::GROUP, Some(events::ORDER_EVENTS)).await.unwrap();
        !progress.queues.is_empty() && progress.queues.iter().all(|queue| queue.lag() == 0)
    })
    .await;
    assert_eq!(state(&early[0]).await, None);
    assert_eq!(fixture.partners.totals().await.parcels, 0);
    assert_eq!(*fixture.sent.lock().unwrap(), []);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sent_parcel_is_recalled_if_its_order_was_refunded_as_not_shipped() {
    let fixture = LogisticsNotificationsFixture::open().await;
    fixture.pay(&["returned".to_owned(), "raced".to_owned()]).await;
    eventually("both are sent", async || fixture.shipments().await.sent == 2).await;
    let returned = OrderRefund { was_shipped: true, ..refunded("returned") };
    fixture.orders.send(plain_event(tag::REFUNDED, "returned", &returned)).await.unwrap();
    fixture.refund(&["raced".to_owned()]).await;
    let admin = Admin::new(ClientOptions::new(fixture.cluster.name_servers())).unwrap();
    eventually("both refunds are handled, and the carrier has given one parcel back", async || {
        let parcel: Parcel = fixture.partners.read("parcels/raced").await.unwrap();
        parcel.recalled_ms.is_some() && admin.client().lag(logistics::GROUP, events::ORDER_EVENTS).await.unwrap() == 0
    })
    .await;
    assert_eq!(fixture.shipment("ann", "raced").await.unwrap().state, ShipmentState::Cancelled);
    assert_eq!(fixture.shipment("ann", "returned").await.unwrap().state, ShipmentState::Sent);
}

#[tokio::test(flavor = "multi_thread")]
async fn timeline_keeps_the_packing_of_a_cancelled_parcel() {
    let fixture = LogisticsNotificationsFixture::open().await;
    let orders = ["order".to_owned()];
    fixture.pay(&orders).await;
    eventually("the parcel is sent", async || fixture.shipments().await.sent == 1).await;
    fixture.refund(&orders).await;
    let admin = Admin::new(ClientOptions::new(fixture.cluster.name_servers())).unwrap();
    eventually("both effects", async || {
        let timeline = admin.explain("order", Some(events::ORDER_EVENTS)).await.unwrap().timeline;
        let effects: Vec<String> = timeline.into_iter().filter_map(|step| step.effect).collect();
        effects == ["parcel: packed", "parcel: cancelled"]
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn text_is_sent_once_when_the_provider_rejects_or_loses_responses() {
    let fixture = LogisticsNotificationsFixture::open().await;
    let texts = PartnerFaultPlan { reject: 1, lose_responses: 2, ..PartnerFaultPlan::default() };
    fixture
        .partners
        .plan(PartnerFaultPlans { carrier: PartnerFaultPlan { down: true, ..PartnerFaultPlan::default() }, texts })
        .await;
    let order = ["order".to_owned()];
    fixture.pay(&order).await;
    eventually("the payment's texts", async || fixture.notices("ann").await.len() == 2).await;
    let shipped = OrderShipped { order_id: "order".into(), user_id: "ann".into(), tracking_id: "P1".into() };
    fixture.orders.send(plain_event(tag::SHIPPED, "order", &shipped)).await.unwrap();
    fixture.refund(&order).await;
    eventually("all texts are sent", async || fixture.notices("ann").await.len() == 6).await;
    let mut texts: Vec<TextMessage> = fixture.partners.read("texts/ann").await.unwrap();
    texts.sort_by(|left, right| left.key.cmp(&right.key));
    let got: Vec<_> = texts.iter().map(|text| (text.channel, text.text.as_str())).collect();
    let expected =
        ["Order order is paid: 30.00 CNY", "Order order is refunded: 30.00 CNY", "Order order is shipped: parcel P1"];
    assert_eq!(
        got,
        expected.map(|text| [(NotificationChannel::Push, text), (NotificationChannel::Sms, text)]).concat()
    );
    assert!(fixture.partners.totals().await.text_requests >= 6, "three requests had no successful response");
    assert_eq!(fixture.notices("bob").await, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn partners_reject_invalid_requests_with_named_errors() {
    let partners = TestPartners::open(DatabaseEngine::Sqlite, Clock::system()).await;
    let signed = MerchantKey { secret: Secret::new("guessed"), clock: Clock::system() };
    let stranger = CarrierClient::new(&partners.url, signed).recall("a").await.unwrap_err().to_string();
    assert!(stranger.contains("not_a_merchant"), "{stranger}");
    let faults = partners.http.put(format!("{}/faults", partners.url)).json(&json!({})).send().await.unwrap();
    assert_eq!(status_and_name(faults).await, (403, "not_admin".into()));

    let party = ThirdPartyClient::new("partner", &partners.url, "/texts", partners.merchant.clone());
    let text = |key: &str, recipient: &str, text: &str| json!({ "key": key, "channel": "sms", "recipient": recipient, "text": text });
    let cases = [
        ("POST", "/parcels", json!({ "order_id": "a" }), ""),
        ("POST", "/parcels", json!({ "order_id": "a" }), ""),
        ("DELETE", "/parcels/a", Value::Null, ""),
        ("DELETE", "/parcels/never", Value::Null, ""),
        ("POST", "/parcels", json!({ "order_id": "a" }), ""),
        ("POST", "/parcels", json!({ "order_id": "never" }), ""),
        ("POST", "/parcels", json!({ "order_id": "包裹" }), "422 invalid_order"),
        ("POST", "/parcels", json!({ "order_id": "a", "weight": 1 }), "400 invalid_body"),
        ("POST", "/texts", text("k", "ann", "✅"), ""),
        ("POST", "/texts", text("k", "ann", "✅"), ""),
        ("POST", "/texts", text("k", "ann", "❌"), "409 reused_key"),
        ("POST", "/texts", text("", "ann", "✅"), "422 invalid_key"),
        ("POST", "/texts", text("l", "", "✅"), "422 invalid_recipient"),
        ("POST", "/texts", text("l", "ann", &"包".repeat(71)), "422 invalid_text"),
    ];
    for (method, target, body, expected) in cases {
        let content = if body.is_null() { String::new() } else { json!({ "items": [body] }).to_string() };
        let result = party.call::<Value>(method.parse().unwrap(), target, content).await;
        let error = result.err().map(|error| error.to_string()).unwrap_or_default();
        let (status, name) = expected.split_once(' ').unwrap_or_default();
        assert!(error.contains(status) && error.contains(name), "{method} {target} {body}: {error}");
        assert_eq!(error.is_empty(), expected.is_empty(), "{method} {target} {body}: {error}");
    }
    let totals = partners.totals().await;
    assert_eq!((totals.parcels, totals.texts), (0, 1));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs database servers"]
async fn shipments_and_texts_are_kept_on_every_database() {
    for engine in [DatabaseEngine::Sqlite, DatabaseEngine::MariaDb, DatabaseEngine::MySql, DatabaseEngine::Postgres] {
        let empty = EmptyDatabase::new(engine).await;
        let db = empty.connect().await;
        schemas::LOGISTICS.migrate(&db).await.unwrap();
        let partners = TestPartners::open(engine, Clock::system()).await;
        let carrier = CarrierClient::new(&partners.url, partners.merchant.clone());
        let ids = ["a", "b", "cancelled"];
        let mut sent = Vec::new();
        // The second round changes nothing.
        for is_first in [true, false] {
            let parcels =
                carrier.take(ids.map(|id| ParcelHandoverRequest { order_id: id.into() }).into()).await.unwrap();
            assert!(sent.iter().all(|parcel| parcels.contains(parcel)), "{engine:?}");
            let tx = database::begin(&db).await.unwrap();
            shipments::pack(&tx, ids.map(paid).into(), 1).await.unwrap();
            assert_eq!(shipments::cancel(&tx, "cancelled", 2).await.unwrap(), is_first, "{engine:?}");
            sent.extend(shipments::mark_sent(&tx, parcels, 3).await.unwrap());
            tx.commit().await.unwrap();
            assert_eq!(sent.len(), 2, "{engine:?}");
        }
        for parcel in sent {
            let shipment = shipments::find(&db, &parcel.order_id).await.unwrap().unwrap();
            let packed = |product: &str, quantity| PackedItem { product: product.into(), quantity };
            assert_eq!((shipment.state, shipment.tracking_id), (ShipmentState::Sent, Some(parcel.tracking_id)));
            assert_eq!(shipment.packing_list, PackingList(vec![packed("book", 2), packed("pen", 1)]), "{engine:?}");
        }

        let provider = NotificationClient::new(&partners.url, partners.merchant.clone());
        schemas::NOTIFICATIONS.migrate(&db).await.unwrap();
        let sender = sender::NoticeSender { db, provider };
        for _ in 0..2 {
            sender.send(vec![paid("order")]).await.unwrap();
        }
        assert_eq!(sender::for_user(&sender.db, "ann").await.unwrap().len(), 2, "{engine:?}");
        assert_eq!(partners.totals().await.text_requests, 1, "{engine:?}");
        assert!(carrier.recall("order").await.unwrap().recalled_ms.is_some(), "{engine:?}");
    }
}
