//! A flash sale without gate and queue, to compare with: each request is one transaction in the database, and its buyer waits for
//! it. Tables, settings and the transaction are those of order-service. It does less than the real sale: it checks no ticket, limits
//! nobody and closes no unpaid order.

use std::path::Path as FilePath;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::Result;
use axum::extract::{FromRef, State};
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Json, Router};
use order_service::orders::products::{NewProduct, Products};
use order_service::orders::purchases;
use order_service::orders::sales::SaleStore;
use order_service::schemas;
use sea_orm::DatabaseConnection;
use serde_json::{Value, json};
use shop_platform::access::AccessControl;
use shop_platform::clock::Clock;
use shop_platform::database;
use shop_platform::events::Purchase;
use shop_platform::http::{AdminUser, JsonBody, Path, Problem, Reply, SessionUser};
use shop_platform::sales::{NewSale, sale};
use uuid::Uuid;

#[derive(Clone)]
struct DirectSaleState {
    db: DatabaseConnection,
    /// Has connections of its own, so that the counts do not wait behind the buyers.
    sales: SaleStore,
    access: Arc<AccessControl>,
    begun_purchases: Arc<AtomicU64>,
}

impl FromRef<DirectSaleState> for Arc<AccessControl> {
    fn from_ref(app: &DirectSaleState) -> Arc<AccessControl> {
        app.access.clone()
    }
}

/// Returns the paths of the flash sale that a load uses, on a new SQLite file. `begun_purchases` counts each purchase as it
/// reaches the database.
pub(crate) async fn routes(
    file: &FilePath,
    access: Arc<AccessControl>,
    begun_purchases: Arc<AtomicU64>,
) -> Result<Router> {
    let url = database::sqlite_url(file);
    let db = database::connect(&url).await?;
    schemas::ORDERS.migrate(&db).await?;
    let sales = SaleStore::new(database::connect(&url).await?, Clock::system());
    // Without a gate there is nothing to open or to close.
    let nothing = post(async || Json(Value::Null));
    let routes = Router::new()
        .route("/sales", post(create))
        .route("/sales/{sale}", get(stock))
        .route("/sales/{sale}/warm-up", nothing.clone())
        .route("/sales/{sale}/stop", nothing)
        .route("/sales/{sale}/purchases", post(buy));
    Ok(routes.with_state(DirectSaleState { db, sales, access, begun_purchases }))
}

async fn create(
    State(app): State<DirectSaleState>,
    _: AdminUser,
    JsonBody(new): JsonBody<NewSale>,
) -> Reply<sale::Model> {
    let product = NewProduct {
        name: new.product.clone(),
        price_minor: new.unit_price_minor,
        currency: new.currency.clone(),
        total_units: new.units,
    };
    Products::new(app.db).put(&new.product, product).await?;
    Ok(Json(app.sales.create(&new).await?))
}

async fn stock(State(app): State<DirectSaleState>, Path(sale): Path<String>) -> Reply<Value> {
    Ok(Json(json!({"database": app.sales.stats(&sale).await?})))
}

async fn buy(
    State(app): State<DirectSaleState>,
    SessionUser(user_id): SessionUser,
    Path(sale_id): Path<String>,
) -> Reply<Value> {
    let purchase =
        Purchase { purchase_id: Uuid::now_v7().to_string(), sale_id: sale_id.clone(), user_id, quantity: 1, epoch: 0 };
    app.begun_purchases.fetch_add(1, Ordering::Relaxed);
    let tx = database::begin(&app.db).await?;
    let outcomes = purchases::place(&tx, &sale_id, &[purchase], Clock::system().now_ms()).await?;
    // Each buyer of a load comes once, so only the stock can reject a purchase.
    if outcomes.iter().any(|outcome| outcome.rejection.is_some()) {
        tx.rollback().await?;
        return Err(Problem::new(StatusCode::CONFLICT, "sold_out", "the database rejected the purchase"));
    }
    tx.commit().await?;
    Ok(Json(json!({"state": "ordered"})))
}
