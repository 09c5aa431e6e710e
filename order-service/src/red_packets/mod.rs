//! Gives the buyer of each paid order a red packet, which is money in several shares that friends open. Runs as a process with
//! a database of its own, and knows no tables of other services.

pub mod claims;
pub mod packets;
pub mod routes;
pub mod shares;
pub mod totals;
pub mod wallet;

use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use mq_client::{Producer, UnixMillis};
use mq_process::BoxFuture;
use sea_orm::{ConnectionTrait, DatabaseConnection, DbErr};
use shop_platform::access::AccessControl;
use shop_platform::clock::Clock;
use shop_platform::consumer::EventConsumer;
use shop_platform::events::{self, OrderPaid, OrderRefunded, RefundDue};
use shop_platform::http;
use tokio_util::sync::CancellationToken;
use txn_sdk::{Consumer, DedupeKey, Inbox, Msg, ReceivedMessage};

use self::packets::RedPacketOrderFields;
use self::routes::AppState;
use crate::schemas;

/// The group that issues and ends packets.
pub const GROUP: &str = "red-packet";
/// The group that schedules the expiry of each packet. It needs no inbox, because a second expiry of a packet has no effect.
pub const EXPIRY_GROUP: &str = "red-packet-expiry";

#[derive(Clone, Debug)]
pub struct RedPacketOptions {
    pub db: DatabaseConnection,
    pub clock: Clock,
    pub name_servers: String,
    pub access: Arc<AccessControl>,
    /// How long after the payment friends can open the packet.
    pub open_for: Duration,
}

pub struct RedPacketService {
    options: RedPacketOptions,
    producer: Producer,
}

impl RedPacketService {
    pub async fn open(options: RedPacketOptions) -> anyhow::Result<RedPacketService> {
        schemas::RED_PACKETS.migrate(&options.db).await?;
        let producer = Producer::builder(&options.name_servers).group(EXPIRY_GROUP).topics([events::PACKET_DUE]);
        Ok(RedPacketService { producer: producer.build().await?, options })
    }

    pub fn run(
        self,
        listener: mq_net::Listener,
        shutdown: CancellationToken,
    ) -> BoxFuture<'static, anyhow::Result<()>> {
        Box::pin(async move {
            let RedPacketService { options: RedPacketOptions { db, clock, name_servers, access, open_for }, producer } =
                self;
            let due_at = clock.clone();
            let packets = Consumer::builder(&name_servers)
                .group(GROUP)
                .inbox(Inbox::new(db.clone()).dedupe_by(DedupeKey::Business).described_by({
                    let db = db.clone();
                    move |message: ReceivedMessage| {
                        let db = db.clone();
                        async move { packets::describe(&db, message.keys().next()?).await }
                    }
                }))
                .on_batch(events::ORDER_PAID, async move |tx, batch: Vec<Msg<OrderPaid>>| {
                    let orders =
                        batch.into_iter().map(|paid| RedPacketOrderFields::from_payment(paid.body, open_for)).collect();
                    packets::issue(tx, orders).await
                })
                // The gateway may take hours to refund, and friends should not open shares meanwhile.
                .on(events::REFUND_DUE, async move |tx, due: Msg<RefundDue>| {
                    let now_ms = due_at.now_ms();
                    let Some(terms) = RedPacketOrderFields::from_refund_due(due.body, now_ms) else { return Ok(()) };
                    revoke(tx, terms, now_ms).await
                })
                // The gateway's own staff may refund without a REFUND_DUE.
                .on(events::ORDER_REFUNDED, async |tx, refunded: Msg<OrderRefunded>| {
                    let refunded_ms = refunded.body.refunded_ms;
                    revoke(tx, RedPacketOrderFields::from_refund(refunded.body), refunded_ms).await
                })
                .on(events::PACKET_DUE, async move |tx, paid: Msg<OrderPaid>| {
                    packets::expire(tx, RedPacketOrderFields::from_payment(paid.body, open_for)).await
                });
            let scheduling =
                EventConsumer::new(&name_servers, EXPIRY_GROUP).on(events::ORDER_PAID, move |paid: OrderPaid| {
                    let producer = producer.clone();
                    async move {
                        let expires = UnixMillis(packets::expires_ms(paid.paid_ms, open_for));
                        let due = events::message(events::PACKET_DUE, &paid.order_id, &paid).deliver_at(expires);
                        producer.send(due).await.map(drop)
                    }
                });
            let router = routes::routes().layer(Extension(packets.counters()));
            // If one of them fails, all end, because a service that cannot consume must not look ready.
            let serving = async {
                let api = (routes::ABOUT, router);
                http::serve_api(listener, api, AppState { db, clock, access }, shutdown.clone()).await;
                Ok(())
            };
            let consuming = async { anyhow::Ok(packets.run_until(shutdown.clone().cancelled_owned()).await?) };
            tokio::try_join!(serving, consuming, scheduling.run_until(shutdown.clone()))?;
            Ok(())
        })
    }
}

/// Ends the packet of an order whose money goes back, and lets its buyer pay what friends had opened.
async fn revoke(tx: &impl ConnectionTrait, terms: RedPacketOrderFields, now_ms: i64) -> Result<(), DbErr> {
    match packets::refund(tx, terms).await? {
        Some(packet) => wallet::pay_back(tx, packet, now_ms).await,
        None => Ok(()),
    }
}
