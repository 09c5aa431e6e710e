//! Counts the points that users earn by paying, and lose by a refund. Runs as a process with a database of its own, and knows
//! no tables of other services.

pub mod ledger;

use std::sync::Arc;

use aide::axum::ApiRouter;
use aide::axum::routing::get;
use axum::Extension;
use axum::Json;
use axum::extract::{FromRef, State};
use mq_net::Listener;
use mq_process::BoxFuture;
use sea_orm::DatabaseConnection;
use shop_platform::access::AccessControl;
use shop_platform::events::{self, OrderPaid, OrderRefunded};
use shop_platform::http::{self, AdminUser, ApiInfo, Problem, Reply, SessionUser};
use shop_platform::readiness::{ConsumerReadiness, check_database, check_inbox};
use tokio_util::sync::CancellationToken;
use txn_sdk::{Consumer, DedupeKey, Inbox, Msg};

use self::ledger::{Model as Entry, PointsAccount, PointsTotals};
use crate::schemas;

pub const GROUP: &str = "points";

pub const ABOUT: ApiInfo = ApiInfo {
    title: "Points",
    description: "A paid order earns its buyer a point for each whole unit of the currency. A refund takes them back.",
};

#[derive(Clone, Debug)]
pub struct PointsOptions {
    pub db: DatabaseConnection,
    pub name_servers: String,
    pub access: Arc<AccessControl>,
}

#[derive(Debug)]
pub struct PointsService {
    options: PointsOptions,
}

impl PointsService {
    pub async fn open(options: PointsOptions) -> anyhow::Result<PointsService> {
        schemas::POINTS.migrate(&options.db).await?;
        Ok(PointsService { options })
    }

    pub fn run(self, listener: Listener, shutdown: CancellationToken) -> BoxFuture<'static, anyhow::Result<()>> {
        Box::pin(async move {
            let PointsOptions { db, name_servers, access } = self.options;
            let readiness = ConsumerReadiness::new(&name_servers, GROUP)?;
            let points = Consumer::builder(&name_servers)
                .group(GROUP)
                .inbox(
                    Inbox::new(db.clone())
                        .dedupe_by(DedupeKey::Business)
                        .described_by(async |message| ledger::describe(&message)),
                )
                .on_batch(events::ORDER_PAID, async |tx, batch: Vec<Msg<OrderPaid>>| {
                    let entries = batch.into_iter().map(|paid| Entry::paid(paid.body)).collect();
                    ledger::record(tx, entries).await
                })
                .on(events::ORDER_REFUNDED, async |tx, refunded: Msg<OrderRefunded>| {
                    ledger::record(tx, vec![Entry::refunded(refunded.body)]).await
                });
            let router = routes().layer(Extension(points.counters()));
            // If one of them fails, both end, because a service that cannot consume must not look ready.
            let serving = async {
                http::serve_api(listener, (ABOUT, router), AppState { db, access, readiness }, shutdown.clone()).await;
                Ok(())
            };
            let counting = async { anyhow::Ok(points.run_until(shutdown.clone().cancelled_owned()).await?) };
            tokio::try_join!(serving, counting)?;
            Ok(())
        })
    }
}

#[derive(Clone, Debug)]
pub struct AppState {
    db: DatabaseConnection,
    access: Arc<AccessControl>,
    readiness: ConsumerReadiness,
}

impl FromRef<AppState> for Arc<AccessControl> {
    fn from_ref(app: &AppState) -> Arc<AccessControl> {
        app.access.clone()
    }
}

pub fn routes() -> ApiRouter<AppState> {
    ApiRouter::new()
        .api_route("/points", get(account))
        .api_route("/points/totals", get(totals))
        .route("/readyz", axum::routing::get(ready))
}

async fn ready(
    State(app): State<AppState>,
    Extension(consumer): Extension<txn_sdk::ConsumerCounters>,
) -> Result<&'static str, Problem> {
    check_database(&app.db, &schemas::POINTS).await?;
    check_inbox(&consumer)?;
    app.readiness.ready().await
}

async fn account(State(app): State<AppState>, SessionUser(user): SessionUser) -> Reply<PointsAccount> {
    Ok(Json(ledger::account(&app.db, &user).await?))
}

async fn totals(State(app): State<AppState>, _: AdminUser) -> Reply<PointsTotals> {
    Ok(Json(ledger::totals(&app.db).await?))
}
