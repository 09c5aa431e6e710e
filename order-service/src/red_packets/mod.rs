//! Gives the buyer of each paid order a red packet, which is money in several shares that friends open.
//!
//! `orders/pay.rs` publishes the event. The handlers here commit together with its inbox row, so a plain INSERT happens once.

pub mod claims;
pub mod packets;
pub mod routes;
pub mod shares;
pub mod totals;
pub mod wallet;

use std::time::Duration;

use axum::Extension;
use shop_platform::events::{self, OrderPaid, OrderRefund, tag};
use shop_platform::service::{Service, ServiceContext, Transaction};
use shop_platform::{database, http, refund_flags};
use txn_sdk::Msg;

use crate::schemas;

/// The group that issues and revokes packets, and publishes their timers.
pub const GROUP: &str = "red-packet";
pub const EXPIRY_GROUP: &str = "red-packet-expiry";
pub const PUBLISHED_TOPICS: &[&str] = &[events::PACKET_DUE];
/// How long an event waits for its batch to fill. It is short, because the buyer is waiting for the packet.
const LINGER: Duration = Duration::from_millis(30);

/// Friends can open a packet during its `lifetime`.
pub async fn open(context: ServiceContext, lifetime: Duration) -> anyhow::Result<Service> {
    let mut service = Service::open(&context, &schemas::RED_PACKETS).await?;
    let txn = service.producer(GROUP, PUBLISHED_TOPICS).await?;
    let ServiceContext { db, clock, .. } = context.clone();

    let issuing = service
        .event_consumer(GROUP, packets::describe)?
        .linger(LINGER)
        .on_batch(events::tagged(&[tag::PAID]), async move |tx, batch| issue(tx, batch, clock.now_ms(), lifetime).await)
        .on_batch(events::tagged(&[tag::REFUNDING, tag::REFUNDED]), revoke);
    service.add_task(issuing.run_until(service.shutdown()));

    let expiring = service
        .idempotent_consumer(EXPIRY_GROUP, None)?
        .on_batch(events::PACKET_DUE, async move |batch| Ok(packets::expire(&db, events::bodies(batch)).await?));
    service.add_task(expiring.run_until(service.shutdown()));

    Ok(service.with_router(http::api_router(routes::ABOUT, routes::routes(), context).layer(Extension(txn))))
}

/// Issues a packet for each order that cost something, and sets its timer.
async fn issue(
    tx: &mut Transaction,
    batch: Vec<Msg<OrderPaid>>,
    now_ms: i64,
    lifetime: Duration,
) -> anyhow::Result<()> {
    let mut issued = Vec::new();
    for paid in refund_flags::exclude_refunded(tx, batch).await? {
        if paid.amount_minor > 0 {
            tx.publish(events::task(events::PACKET_DUE, &paid.order_id).delay_from_commit(lifetime))?;
            issued.push(packets::for_payment(paid, now_ms + lifetime.as_millis() as i64));
        }
    }
    Ok(database::insert_all::<packets::ActiveModel>(tx, issued).await?)
}

/// Ends the packets of orders whose money goes back, and lets their buyers pay what friends had opened.
async fn revoke(tx: &mut Transaction, batch: Vec<Msg<OrderRefund>>) -> anyhow::Result<()> {
    for refund in refund_flags::record(tx, batch).await? {
        for packet in packets::revoke(tx, &refund.order_id).await? {
            wallet::pay_back(tx, packet, refund.at_ms).await?;
        }
    }
    Ok(())
}
