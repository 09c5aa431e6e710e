//! The database decides how many units of a sale are left.

use order_service::orders::products::{NewProduct, Products};
use order_service::orders::purchases;
use order_service::orders::sales::{SaleError, SaleStore, plan_gate};
use sea_orm::DatabaseConnection;
use shop_platform::clock::Clock;
use shop_platform::database;
use shop_platform::events::Purchase;
use shop_platform::sales::{GateStockSnapshotRequest, NewSale};
use tokio::task::JoinSet;

use crate::support::{DatabaseEngine, TestDatabase};

fn sale(units: i64, per_user: i64) -> NewSale {
    NewSale {
        id: "s1".into(),
        product: "phone".into(),
        unit_price_minor: 99_900,
        currency: None,
        units,
        per_user,
        starts_ms: None,
        ends_ms: None,
    }
}

fn purchase(user: &str, quantity: i64, epoch: i64) -> Purchase {
    let purchase_id = format!("p-{user}-{quantity}-{epoch}");
    Purchase { purchase_id, sale_id: "s1".into(), user_id: user.into(), quantity, epoch }
}

/// Returns the reason of a rejection.
pub(crate) async fn place(db: &DatabaseConnection, purchase: &Purchase) -> Option<String> {
    let tx = database::begin(db).await.unwrap();
    let mut outcomes = purchases::place(&tx, &purchase.sale_id, std::slice::from_ref(purchase), 0).await.unwrap();
    tx.commit().await.unwrap();
    outcomes.remove(0).rejection
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs database servers"]
async fn a_hundred_buyers_race_for_the_last_units_and_none_is_sold_twice() {
    for engine in [DatabaseEngine::Sqlite, DatabaseEngine::MariaDb, DatabaseEngine::MySql, DatabaseEngine::Postgres] {
        race_for_the_last_units(engine).await;
    }
}

async fn race_for_the_last_units(engine: DatabaseEngine) {
    let database = TestDatabase::on(engine).await;
    let sales = SaleStore::new(database.db.clone(), Clock::system());
    sales.create(&sale(7, 1)).await.unwrap();
    let epoch = plan_gate(&database.db, "s1", GateStockSnapshotRequest { epoch: 0 }).await.unwrap().sale.epoch;
    let mut buyers = JoinSet::new();
    for buyer in 0..100 {
        let db = database.db.clone();
        buyers.spawn(async move { place(&db, &purchase(&format!("u{buyer}"), 1, epoch)).await });
    }
    let outcomes = buyers.join_all().await;
    assert_eq!(outcomes.iter().filter(|it| it.is_none()).count(), 7, "{engine:?}");
    assert_eq!(outcomes.iter().filter(|it| it.as_deref() == Some("sold_out")).count(), 93);
    let stats = sales.stats("s1").await.unwrap();
    assert_eq!((stats.sold, stats.reserved, stats.left, stats.orders), (0, 7, 0, 7));
}

#[tokio::test]
async fn invalid_purchases_are_rejected_with_the_reason() {
    let database = TestDatabase::new().await;
    let sales = SaleStore::new(database.db.clone(), Clock::system());
    sales.create(&sale(4, 2)).await.unwrap();
    plan_gate(&database.db, "s1", GateStockSnapshotRequest { epoch: 0 }).await.unwrap();
    assert!(matches!(
        plan_gate(&database.db, "s1", GateStockSnapshotRequest { epoch: 0 }).await,
        Err(SaleError::NewerGate(_))
    ));
    let epoch = plan_gate(&database.db, "s1", GateStockSnapshotRequest { epoch: 1 }).await.unwrap().sale.epoch;
    let elsewhere = Purchase { sale_id: "s2".into(), ..purchase("z", 1, epoch) };
    let cases = [
        (elsewhere, Some("unknown_sale")),
        (purchase("a", 1, epoch - 1), Some("old_gate")),
        (purchase("a", 1, epoch + 1), Some("old_gate")),
        (purchase("a", 3, epoch), Some("invalid_quantity")),
        (purchase("a", 0, epoch), Some("invalid_quantity")),
        (purchase("a", -1, epoch), Some("invalid_quantity")),
        (purchase("a", 2, epoch), None),
        (purchase("a", 1, epoch), Some("limited")),
        (purchase("b", 1, epoch), None),
        (purchase("c", 2, epoch), Some("sold_out")),
        (purchase("c", 1, epoch), None),
    ];
    for (purchase, expect) in cases {
        assert_eq!(place(&database.db, &purchase).await.as_deref(), expect, "{purchase:?}");
        let stats = sales.stats("s1").await.unwrap();
        assert_eq!(stats.sold + stats.reserved + stats.left, stats.initial, "{purchase:?}");
    }
}

#[tokio::test]
async fn a_sale_is_created_once_with_its_terms() {
    let database = TestDatabase::new().await;
    let sales = SaleStore::new(database.db.clone(), Clock::system());
    let created = sales.create(&sale(10, 1)).await.unwrap();
    assert_eq!(sales.create(&sale(10, 1)).await.unwrap(), created);
    assert!(matches!(sales.create(&sale(11, 1)).await, Err(SaleError::Exists(_))));
    assert!(matches!(
        plan_gate(&database.db, "s9", GateStockSnapshotRequest { epoch: 0 }).await,
        Err(SaleError::Unknown(_))
    ));
    for broken in [
        sale(0, 1),
        sale(-1, 1),
        sale(i64::MAX, 1),
        sale(10, 0),
        NewSale { unit_price_minor: -1, ..sale(10, 1) },
        NewSale { id: "a b".into(), ..sale(10, 1) },
        NewSale { id: "{s}".into(), ..sale(10, 1) },
        NewSale { currency: Some("x".into()), ..sale(10, 1) },
    ] {
        assert!(matches!(sales.create(&broken).await, Err(SaleError::Amount(_) | SaleError::Id)), "{broken:?}");
    }
}

#[tokio::test]
async fn request_without_a_currency_gets_that_of_its_product() {
    let database = TestDatabase::new().await;
    let sales = SaleStore::new(database.db.clone(), Clock::system());
    for _ in 0..2 {
        assert_eq!(sales.create(&NewSale { product: "cup".into(), ..sale(3, 1) }).await.unwrap().currency, "USD");
    }
    let edited = NewProduct { name: "A cup".into(), price_minor: 800, currency: None, total_units: 5 };
    assert_eq!(Products::new(database.db.clone()).put("cup", edited).await.unwrap().currency, "USD");
}

#[tokio::test]
async fn purchases_of_one_batch_see_each_other() {
    let database = TestDatabase::new().await;
    let sales = SaleStore::new(database.db.clone(), Clock::system());
    sales.create(&sale(3, 2)).await.unwrap();
    let batch = [("a", 2), ("a", 2), ("a", 1), ("b", 2), ("c", 1)].map(|(user, quantity)| purchase(user, quantity, 0));
    let mut outcomes = purchases::place(&database.db, "s1", &batch, 0).await.unwrap();
    outcomes.sort_by(|one, other| one.id.cmp(&other.id));
    let rejections: Vec<_> = outcomes.iter().map(|outcome| outcome.rejection.as_deref()).collect();
    assert_eq!(rejections, [Some("limited"), None, Some("sold_out"), None]);
    assert_eq!(sales.stats("s1").await.unwrap().left, 0);
}
