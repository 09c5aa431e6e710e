//! Notifies buyers by SMS and push message that their order is paid, shipped or refunded. A provider that is slow or down delays
//! only these texts. It never reads the tables of other services.

pub mod sender;
pub mod texts;

use std::sync::Arc;

use aide::axum::ApiRouter;
use aide::axum::routing::get;
use axum::extract::State;
use axum::{Extension, Json};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use shop_platform::breaker::{BreakerReport, CircuitBreaker};
use shop_platform::events::{self, OrderShipped, tag};
use shop_platform::http::{self, AdminUser, ApiInfo, Reply, SessionUser};
use shop_platform::partners::NotificationClient;
use shop_platform::refund_flags;
use shop_platform::service::{Service, ServiceContext};

use self::sender::{NoticeSender, SentNotice};
use crate::schemas;

/// The group that sends texts. Its dead letters are texts that the provider did not take.
pub const GROUP: &str = "notifications";

pub async fn open(context: ServiceContext, provider: NotificationClient) -> anyhow::Result<Service> {
    let mut service = Service::open(&context, &schemas::NOTIFICATIONS).await?;
    let breaker = provider.breaker();
    // No transaction can include the provider, so there is no inbox. The provider recognises a repeated text by its key.
    let consumer = service
        .idempotent_consumer(GROUP, Some(breaker.clone()))?
        .with_state(Arc::new(NoticeSender { db: context.db.clone(), provider }))
        .on_batch(events::tagged(&[tag::PAID]), async |sender, batch| {
            sender.send(refund_flags::exclude_refunded(&sender.db, batch).await?).await
        })
        .on_batch(events::tagged(&[tag::SHIPPED]), async |sender, batch| {
            sender.send(events::bodies::<OrderShipped>(batch)).await
        })
        .on_batch(events::tagged(&[tag::REFUNDED]), async |sender, batch| {
            sender.send(refund_flags::record(&sender.db, batch).await?).await
        });
    service.add_task(consumer.run_until(service.shutdown()));
    Ok(service.with_router(http::api_router(ABOUT, routes(), context).layer(Extension(breaker))))
}

pub const ABOUT: ApiInfo = ApiInfo {
    title: "Notifications",
    description: "Buyers are notified by SMS and push message that their order is paid, shipped or refunded.",
};

pub fn routes() -> ApiRouter<ServiceContext> {
    ApiRouter::new().api_route("/notices", get(list)).api_route("/totals", get(totals))
}

/// The last texts to the user, newest first.
async fn list(State(app): State<ServiceContext>, SessionUser(user): SessionUser) -> Reply<Vec<SentNotice>> {
    Ok(Json(sender::for_user(&app.db, &user).await?))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NoticeTotals {
    /// Texts that the provider has sent.
    pub sent: u64,
    pub provider: BreakerReport,
}

async fn totals(
    State(app): State<ServiceContext>,
    _: AdminUser,
    breaker: Extension<Arc<CircuitBreaker>>,
) -> Reply<NoticeTotals> {
    Ok(Json(NoticeTotals { sent: sender::count(&app.db).await?, provider: breaker.report() }))
}
