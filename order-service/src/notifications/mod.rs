//! Notifies buyers by SMS and push message that their order is paid, shipped or refunded. A provider that is slow or down delays
//! only these texts. Knows no tables of other services.

pub mod sender;
pub mod texts;

use std::sync::Arc;

use aide::axum::ApiRouter;
use aide::axum::routing::get;
use axum::Json;
use axum::extract::{FromRef, State};
use mq_process::BoxFuture;
use schemars::JsonSchema;
use sea_orm::DatabaseConnection;
use serde::{Deserialize, Serialize};
use shop_platform::access::AccessControl;
use shop_platform::breaker::BreakerReport;
use shop_platform::consumer::EventConsumer;
use shop_platform::events::{self, OrderPaid, OrderRefunded, OrderShipped};
use shop_platform::http::{self, AdminUser, ApiInfo, Problem, Reply, SessionUser};
use shop_platform::partners::NotificationClient;
use shop_platform::readiness::{ConsumerReadiness, check_database};
use tokio_util::sync::CancellationToken;

use self::sender::{NoticeSender, SentNotice};
use crate::schemas;

/// The group that sends texts. Its dead letters are texts that the provider did not take.
pub const GROUP: &str = "notifications";

#[derive(Clone, Debug)]
pub struct NotificationsOptions {
    pub db: DatabaseConnection,
    pub name_servers: String,
    pub access: Arc<AccessControl>,
    pub provider: NotificationClient,
}

#[derive(Debug)]
pub struct NotificationService {
    app: AppState,
    name_servers: String,
}

impl NotificationService {
    pub async fn open(options: NotificationsOptions) -> anyhow::Result<NotificationService> {
        let NotificationsOptions { db, name_servers, access, provider } = options;
        schemas::NOTIFICATIONS.migrate(&db).await?;
        let readiness = ConsumerReadiness::new(&name_servers, GROUP)?;
        Ok(NotificationService {
            app: AppState { sender: NoticeSender { db, provider }, access, readiness },
            name_servers,
        })
    }

    pub fn run(
        self,
        listener: mq_net::Listener,
        shutdown: CancellationToken,
    ) -> BoxFuture<'static, anyhow::Result<()>> {
        Box::pin(async move {
            let NotificationService { app, name_servers } = self;
            let [paid, shipped, refunded] = [(); 3].map(|()| app.sender.clone());
            let consumer = EventConsumer::new(&name_servers, GROUP)
                .wait_for_database(app.sender.db.clone(), &schemas::NOTIFICATIONS)
                .on(events::ORDER_PAID, move |event: OrderPaid| paid.clone().send(event.into()))
                .on(events::ORDER_SHIPPED, move |event: OrderShipped| shipped.clone().send(event.into()))
                .on(events::ORDER_REFUNDED, move |event: OrderRefunded| refunded.clone().send(event.into()));
            // If one of them fails, both end, because a service that cannot consume must not look ready.
            let serving = async {
                http::serve_api(listener, (ABOUT, routes()), app, shutdown.clone()).await;
                Ok(())
            };
            tokio::try_join!(serving, consumer.run_until(shutdown.clone()))?;
            Ok(())
        })
    }
}

pub const ABOUT: ApiInfo = ApiInfo {
    title: "Notifications",
    description: "Buyers are notified by SMS and push message that their order is paid, shipped or refunded.",
};

#[derive(Clone, Debug)]
pub struct AppState {
    sender: NoticeSender,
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
        .api_route("/notices", get(list))
        .api_route("/totals", get(totals))
        .route("/readyz", axum::routing::get(ready))
}

async fn ready(State(app): State<AppState>) -> Result<&'static str, Problem> {
    check_database(&app.sender.db, &schemas::NOTIFICATIONS).await?;
    app.readiness.ready().await
}

/// The last texts to the user, newest first.
async fn list(State(app): State<AppState>, SessionUser(user): SessionUser) -> Reply<Vec<SentNotice>> {
    Ok(Json(app.sender.for_user(&user).await?))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NoticeTotals {
    /// Texts that the provider has sent.
    pub sent: u64,
    pub provider: BreakerReport,
}

async fn totals(State(app): State<AppState>, _: AdminUser) -> Reply<NoticeTotals> {
    Ok(Json(NoticeTotals { sent: app.sender.count().await?, provider: app.sender.provider.report() }))
}
