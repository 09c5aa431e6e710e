//! Counts what followed the payment of one order, from the tables of the services.

use std::fmt;

use anyhow::Result;
use order_service::logistics::shipments::Shipment;
use order_service::orders::tables::coupon;
use order_service::points::ledger;
use order_service::red_packets::packets;
use shop_simulators::gateway::tables::intent;

use crate::stack::storage::{ShopDatabases, all_rows};

/// The tables in which a payment has effects.
pub(super) struct PaymentEffectRows {
    charges: Vec<intent::Model>,
    packets: Vec<packets::Model>,
    points: Vec<ledger::Model>,
    shipments: Vec<Shipment>,
    coupons: Vec<coupon::Model>,
}

impl PaymentEffectRows {
    pub(super) async fn read(databases: &ShopDatabases) -> Result<Self> {
        Ok(Self {
            packets: all_rows(&databases.red_packets).await?,
            points: all_rows(&databases.points).await?,
            shipments: all_rows(&databases.logistics).await?,
            charges: all_rows(&databases.gateway).await?,
            coupons: all_rows(&databases.orders).await?,
        })
    }

    pub(super) fn effects(&self, order: &str) -> PaymentEffects {
        let charges: Vec<_> =
            self.charges.iter().filter(|it| it.order_id == order && it.charged_ms.is_some()).collect();
        PaymentEffects {
            price_minor: charges.first().map_or(0, |it| it.amount_minor),
            charged_minor: charges.iter().map(|it| it.received_minor).sum(),
            packet_minor: self.packets.iter().filter(|it| it.order_id == order).map(|it| it.amount_minor).sum(),
            points: self.points.iter().filter(|it| it.order_id == order).map(|it| it.points).sum(),
            has_parcel: self.shipments.iter().any(|it| it.order_id == order),
            has_coupon: self.coupons.iter().any(|it| it.earned_by == order),
        }
    }
}

/// What the consumers did for a payment. An event that was handled twice shows in a sum. Parcels and coupons have a
/// unique key on the order, so they can only be missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PaymentEffects {
    price_minor: i64,
    charged_minor: i64,
    pub(super) packet_minor: i64,
    pub(super) points: i64,
    pub(super) has_parcel: bool,
    pub(super) has_coupon: bool,
}

impl PaymentEffects {
    pub(super) fn is_complete(self) -> bool {
        self.packet_minor > 0 && self.points > 0 && self.has_parcel && self.has_coupon
    }

    pub(super) fn are_single(self) -> bool {
        let one_percent = self.price_minor / 100;
        self.charged_minor == self.price_minor && self.packet_minor == one_percent && self.points == one_percent
    }

    pub(super) fn in_chinese(self) -> String {
        let Self { charged_minor, packet_minor, points, .. } = self;
        format!("扣款 {charged_minor} 分、红包 {packet_minor} 分、{points} 个积分")
    }
}

impl fmt::Display for PaymentEffects {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { charged_minor, packet_minor, points, .. } = self;
        write!(f, "{packet_minor} cents in red packets and {points} points for {charged_minor} cents charged")
    }
}
