//! What an engineer writes without transactional messages and an inbox. Only the replay starts these two services.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use axum::Router;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::routing::{get, post};
use mq_client::{ConsumeFrom, Producer, PullConsumer};
use order_service::red_packets::GROUP;
use sea_orm::{ConnectionTrait, DatabaseConnection, DbBackend, Statement};
use shop_platform::clock::Clock;
use shop_platform::events::{self, ORDER_EVENTS, OrderTask, tag};
use shop_platform::gateway::{GatewayClient, WEBHOOK_SIGNATURE_HEADER};
use shop_platform::{database, http};
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use txn_sdk::failpoints::reach;

use super::outcome::PACKET_MINOR;
use super::points::ShopVariant;
use crate::config::RivalArgs;
use crate::stack::shop::retry;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

struct RivalOrders {
    db: DatabaseConnection,
    producer: Producer,
    gateway: GatewayClient,
    variant: ShopVariant,
}

/// Serves the gateway's webhook until shutdown.
pub async fn orders(args: RivalArgs, shutdown: CancellationToken) -> Result<()> {
    let db = database::connect(&args.database_url).await?;
    db.execute_unprepared("CREATE TABLE IF NOT EXISTS paid_orders (order_id TEXT PRIMARY KEY)").await?;
    db.execute_unprepared("CREATE TABLE IF NOT EXISTS outbox (order_id TEXT PRIMARY KEY)").await?;
    let producer = Producer::builder(args.namesrv_addr.as_str()).group("rival-orders").build().await?;
    let gateway = GatewayClient::new(args.gateway.into(), Clock::system())?;
    let _relay = (args.variant == ShopVariant::PolledOutbox)
        .then(|| AbortOnDropHandle::new(mq_process::spawn(poll_outbox(db.clone(), producer.clone()))));
    let orders = RivalOrders { db, producer, gateway, variant: args.variant };
    let router = Router::new().route("/gateway/webhook", post(webhook)).route("/readyz", get(http::alive));
    http::serve(args.listen.bind().await?, router.with_state(Arc::new(Mutex::new(orders))), shutdown).await;
    Ok(())
}

async fn webhook(State(orders): State<Arc<Mutex<RivalOrders>>>, headers: HeaderMap, body: String) -> StatusCode {
    // The payment runs in its own task, so its send retries continue if the gateway disconnects. The gateway's next
    // webhook waits for the mutex.
    let paying = mq_process::spawn(async move { Box::pin(orders.lock().await.handle(&headers, &body)).await });
    if let Err(error) = paying.await.unwrap_or_else(|panic| Err(panic.into())) {
        tracing::warn!(%error, "a webhook failed; the gateway will retry it");
        return StatusCode::INTERNAL_SERVER_ERROR;
    }
    StatusCode::OK
}

impl RivalOrders {
    async fn handle(&self, headers: &HeaderMap, body: &str) -> Result<()> {
        let signature = headers.get(WEBHOOK_SIGNATURE_HEADER).context("the webhook has no signature")?.to_str()?;
        let id = self.gateway.read_webhook(signature, body.as_bytes())?.context("the webhook names no payment")?;
        let charge = self.gateway.payment(&id).await?;
        if charge.refundable_minor() == 0 {
            return Ok(());
        }
        self.pay(&charge.order_id.context("the payment names no order")?).await
    }

    async fn pay(&self, order_id: &str) -> Result<()> {
        let tx = database::begin(&self.db).await?;
        let insert = statement("INSERT OR IGNORE INTO paid_orders VALUES (?)", order_id);
        if tx.execute_raw(insert).await?.rows_affected() == 0 {
            return Ok(tx.rollback().await?);
        }
        if self.variant == ShopVariant::PolledOutbox {
            tx.execute_raw(statement("INSERT INTO outbox VALUES (?)", order_id)).await?;
        } else if self.variant == ShopVariant::SendInTransaction {
            send_with_retries(&self.producer, order_id).await?;
        }
        reach("rival-before-commit");
        tx.commit().await?;
        reach("rival-after-commit");
        if self.variant == ShopVariant::CommitThenSend {
            send_with_retries(&self.producer, order_id).await?;
        }
        Ok(())
    }
}

async fn poll_outbox(db: DatabaseConnection, producer: Producer) {
    loop {
        if let Err(error) = Box::pin(relay_rows(&db, &producer)).await {
            tracing::warn!(%error, "cannot relay the outbox; retrying");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Deletes each row once the broker has acknowledged its message. A crash in between sends the message twice.
async fn relay_rows(db: &DatabaseConnection, producer: &Producer) -> Result<()> {
    for row in db.query_all_raw(Statement::from_string(DbBackend::Sqlite, "SELECT order_id FROM outbox")).await? {
        let order_id: String = row.try_get_by_index(0)?;
        send_with_retries(producer, &order_id).await?;
        db.execute_raw(statement("DELETE FROM outbox WHERE order_id = ?", &order_id)).await?;
    }
    Ok(())
}

async fn send_with_retries(producer: &Producer, order_id: &str) -> Result<()> {
    let send = || async {
        producer.send(events::task(ORDER_EVENTS, order_id).tags(tag::PAID)).await?;
        anyhow::Ok(())
    };
    retry("the broker's acknowledgement", send).await?;
    reach("rival-after-send");
    Ok(())
}

/// Issues the packet of each message, and then acknowledges the message.
pub async fn red_packets(args: RivalArgs, shutdown: CancellationToken) -> Result<()> {
    let db = database::connect(&args.database_url).await?;
    db.execute_unprepared("CREATE TABLE IF NOT EXISTS red_packets (order_id TEXT, amount_minor BIGINT)").await?;
    if args.variant == ShopVariant::PolledOutbox {
        db.execute_unprepared("CREATE UNIQUE INDEX IF NOT EXISTS one_packet ON red_packets (order_id)").await?;
    }
    let insert = format!("INSERT OR IGNORE INTO red_packets VALUES (?, {PACKET_MINOR})");
    let builder = PullConsumer::builder(args.namesrv_addr.as_str()).group(GROUP);
    let consumer = builder.consume_from(ConsumeFrom::First).build().await?;
    let assign = || async { anyhow::Ok(consumer.assign(consumer.queues(ORDER_EVENTS).await?).await?) };
    retry("the queues", assign).await?;
    let router = Router::new().route("/readyz", get(http::alive));
    let serving = mq_process::spawn(http::serve(args.listen.bind().await?, router, shutdown.clone()));
    while !shutdown.is_cancelled() {
        for message in retry("a pull", || async { anyhow::Ok(consumer.poll(POLL_INTERVAL).await?) }).await? {
            let paid: OrderTask = message.json()?;
            reach("rival-before-work");
            db.execute_raw(statement(&insert, &paid.order_id)).await?;
            reach("rival-before-ack");
            let next = message.queue_offset.plus(1);
            retry("the offset commit", || async { anyhow::Ok(consumer.commit_at(&message.queue, next).await?) })
                .await?;
        }
    }
    consumer.close().await;
    Ok(serving.await?)
}

fn statement(sql: &str, order_id: &str) -> Statement {
    Statement::from_sql_and_values(DbBackend::Sqlite, sql, [order_id.into()])
}
