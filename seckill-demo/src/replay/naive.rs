//! The payment variant that loses red packets, in the usual order: commit and then send, acknowledge and then work. It
//! has two processes beside the real gateway and a real broker. Only the replay starts them.

use std::time::Duration;

use anyhow::Result;
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Json, Router};
use mq_client::{ConsumeFrom, Producer, PullConsumer, ReceivedMessage};
use mq_net::Listener;
use sea_orm::entity::prelude::*;
use sea_orm::{ActiveValue, DatabaseConnection, TransactionTrait};
use tokio_util::sync::CancellationToken;

use shop_platform::events::{self, ORDER_PAID, OrderPaid};
use shop_platform::gateway::ChargeReport;
use shop_platform::{database, http};
use txn_sdk::failpoints::reach;

use crate::stack::shop::retry;

/// Paid orders. The variant stores nothing else.
pub mod paid_order {
    use sea_orm::entity::prelude::*;

    #[derive(Clone, Debug, PartialEq, Eq, DeriveEntityModel)]
    #[sea_orm(table_name = "naive_paid_orders")]
    pub struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub order_id: String,
        pub amount_minor: i64,
    }

    #[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
    pub enum Relation {}
    impl ActiveModelBehavior for ActiveModel {}
}

/// Red packets, with no unique key on the order.
pub mod packet {
    use sea_orm::entity::prelude::*;

    #[derive(Clone, Debug, PartialEq, Eq, DeriveEntityModel)]
    #[sea_orm(table_name = "red_packets")]
    pub struct Model {
        #[sea_orm(primary_key)]
        pub id: i64,
        pub order_id: String,
    }

    #[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
    pub enum Relation {}
    impl ActiveModelBehavior for ActiveModel {}
}

#[derive(Clone)]
struct NaiveOrderService {
    db: DatabaseConnection,
    producer: Producer,
}

/// Serves the gateway's callback until shutdown.
pub async fn orders(
    listener: Listener,
    database_url: &str,
    name_servers: &str,
    shutdown: CancellationToken,
) -> Result<()> {
    let db = database::connect(database_url).await?;
    database::create_table(&db, paid_order::Entity).await?;
    let producer =
        Producer::builder(name_servers).group("naive-orders").options(|options| options.retries = 0).build().await?;
    let router = Router::new()
        .route("/gateway/callback", post(callback))
        .route("/readyz", get(async || "ok\n"))
        .with_state(NaiveOrderService { db, producer });
    http::serve(listener, router, shutdown).await;
    Ok(())
}

async fn callback(
    State(orders): State<NaiveOrderService>,
    Json(charged): Json<ChargeReport>,
) -> Result<&'static str, StatusCode> {
    orders.pay(&charged).await.map_err(|error| {
        tracing::warn!(%error, order = charged.order_id, "a callback failed; the gateway will retry it");
        StatusCode::INTERNAL_SERVER_ERROR
    })?;
    Ok("ok\n")
}

impl NaiveOrderService {
    async fn pay(&self, charged: &ChargeReport) -> Result<()> {
        if paid_order::Entity::find_by_id(charged.order_id.clone()).one(&self.db).await?.is_some() {
            return Ok(());
        }
        let tx = self.db.begin().await?;
        let row = paid_order::ActiveModel {
            order_id: ActiveValue::Set(charged.order_id.clone()),
            amount_minor: ActiveValue::Set(charged.amount_minor),
        };
        row.insert(&tx).await?;
        reach("naive-after-rows");
        tx.commit().await?;
        reach("naive-between-commit-and-send");
        let paid = OrderPaid {
            order_id: charged.order_id.clone(),
            user_id: "replay".into(),
            sale_id: None,
            items: Vec::new(),
            amount_minor: charged.amount_minor,
            currency: charged.currency.clone(),
            paid_ms: 0,
        };
        if let Err(error) = self.producer.send(events::message(ORDER_PAID, &charged.order_id, &paid)).await {
            // Services usually log the error here. The row is committed, so nothing can be rolled back any more.
            tracing::error!(%error, order = charged.order_id, "ORDER_PAID could not be sent");
        }
        reach("naive-after-send");
        Ok(())
    }
}

pub const GROUP: &str = "naive-red-packet";
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Acknowledges each message to the broker, waits for the response, and only then issues the packet.
pub async fn red_packets(
    listener: Listener,
    database_url: &str,
    name_servers: &str,
    shutdown: CancellationToken,
) -> Result<()> {
    let db = database::connect(database_url).await?;
    database::create_table(&db, packet::Entity).await?;
    let consumer =
        PullConsumer::builder(name_servers).group(GROUP).batch(1).consume_from(ConsumeFrom::First).build().await?;
    consumer.assign(consumer.queues(ORDER_PAID).await?).await?;
    let router = Router::new().route("/readyz", get(async || "ok\n"));
    let serving = mq_process::spawn(http::serve(listener, router, shutdown.clone()));
    while !shutdown.is_cancelled() {
        match consumer.poll(POLL_INTERVAL).await {
            // Commit regularly, as other clients do, because a broker that crashed may have lost the offset.
            Ok(messages) if messages.is_empty() => drop(consumer.commit().await),
            Ok(messages) => {
                for message in messages {
                    issue(&db, &consumer, &message).await?;
                }
            }
            Err(error) => {
                tracing::warn!(%error, "messages cannot be read; retrying");
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }
    consumer.close().await;
    Ok(serving.await?)
}

async fn issue(db: &DatabaseConnection, consumer: &PullConsumer, message: &ReceivedMessage) -> Result<()> {
    reach("naive-before-ack");
    // The broker may crash between the delivery and this commit. The consumer must survive that, because nobody restarts it.
    let commit = || async {
        consumer.commit_at(&message.queue, message.queue_offset.plus(1)).await?;
        anyhow::Ok(())
    };
    retry("the offset commit", commit).await?;
    reach("naive-before-work");
    let paid: OrderPaid = message.json()?;
    let row = packet::ActiveModel { order_id: ActiveValue::Set(paid.order_id), ..Default::default() };
    row.insert(db).await?;
    Ok(())
}
