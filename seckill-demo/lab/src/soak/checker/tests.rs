use flash_sale::gate::{GatePhase, GateStatus};
use order_service::logistics::shipments::{PackedItem, PackingList, Shipment, ShipmentState};
use order_service::orders::reader::Order;
use order_service::orders::tables::{
    PaymentState, coupon, idempotency_key, order, order_item, payment, product, purchase,
};
use order_service::points::ledger::{self, PointsReason};
use order_service::red_packets::packets::{self, PacketState};
use order_service::red_packets::wallet;
use sea_orm::ActiveEnum;
use shop_analytics::tables::order as analytics_order;
use shop_platform::events::OrderItem;
use shop_platform::partners::NotificationChannel;
use shop_platform::sales::{OrderState, sale};
use shop_simulators::gateway::tables::intent;
use shop_simulators::partners::{Parcel, TextMessage};

use super::{check, report};
use crate::soak::snapshot::{AcknowledgedOrder, AdmittedPurchase, ShopSnapshot};

const PRICE: i64 = 8_000;

impl ShopSnapshot {
    /// An order over 8,000 minor units with everything that belongs to it in this state.
    fn with(mut self, id: &str, state: OrderState) -> Self {
        let row = order::Model {
            units: 2,
            amount_minor: PRICE,
            currency: "CNY".into(),
            state,
            paid_ms: state.was_paid().then_some(1),
            shipped_ms: matches!(state, OrderState::Shipped | OrderState::Completed).then_some(1),
            refunded_ms: (state == OrderState::Refunded).then_some(1),
            ..order::Model::created(id.into(), "ann".into(), 0)
        };
        let item = OrderItem { product: "tea".into(), quantity: 2, unit_price_minor: PRICE / 2 };
        let placed = Order { row: row.clone(), items: vec![item] };
        self.keys.push(idempotency_key::Model {
            user_id: "ann".into(),
            idempotency_key: format!("key of {id}"),
            request_sha256: String::new(),
            reply: serde_json::to_string(&placed).unwrap(),
            created_ms: 0,
        });
        let receipt = AcknowledgedOrder { user_id: "ann".into(), key: format!("key of {id}"), order_id: id.into() };
        self.receipts.extend([receipt.clone(), receipt]);
        self.items.push(order_item::Model {
            order_id: id.into(),
            product: "tea".into(),
            quantity: 2,
            unit_price_minor: PRICE / 2,
        });
        if state.was_paid() {
            self.pay(id, state == OrderState::Refunded);
        }
        self.analytics_orders.push(analytics_order::Model {
            id: id.into(),
            user_id: "ann".into(),
            sale_id: None,
            state: state.to_value(),
            currency: "CNY".into(),
            amount_minor: PRICE,
            discount_minor: 0,
            created_ms: 0,
            paid_ms: row.paid_ms,
            refunded_ms: row.refunded_ms,
        });
        self.orders.push(row);
        self
    }

    fn pay(&mut self, id: &str, is_refunded: bool) {
        let order =
            order::Model { id: id.into(), amount_minor: PRICE, currency: "CNY".into(), ..order::Model::default() };
        let refunded_minor = if is_refunded { PRICE } else { 0 };
        self.payments.push(payment::Model {
            state: if is_refunded { PaymentState::Refunded } else { PaymentState::Paid },
            pays_order: true,
            refunded_minor,
            ..payment::Model::started(&order, format!("payment of {id}"), "card".into(), 0)
        });
        self.charges.push(intent::Model {
            id: format!("payment of {id}"),
            order_id: id.into(),
            received_minor: PRICE,
            refunded_minor,
            currency: "cny".into(),
            charged_ms: Some(0),
            ..intent::Model::default()
        });
        self.packets.push(packets::Model {
            order_id: id.into(),
            id: format!("packet of {id}"),
            user_id: "ann".into(),
            state: if is_refunded { PacketState::Refunded } else { PacketState::Open },
            amount_minor: 80,
            currency: "CNY".into(),
            opened_minor: 30,
            left_minor: if is_refunded { 0 } else { 50 },
            returned_minor: if is_refunded { 50 } else { 0 },
            owed_minor: if is_refunded { 30 } else { 0 },
            shares_left: 7,
            earned_ms: 0,
            expires_ms: 0,
        });
        self.shipments.push(Shipment {
            order_id: id.into(),
            user_id: "ann".into(),
            state: if is_refunded { ShipmentState::Cancelled } else { ShipmentState::Sent },
            packing_list: PackingList(vec![PackedItem { product: "tea".into(), quantity: 2 }]),
            tracking_id: (!is_refunded).then(|| format!("parcel of {id}")),
            created_ms: 0,
            changed_ms: 0,
        });
        self.parcels.push(Parcel {
            order_id: id.into(),
            tracking_id: format!("parcel of {id}"),
            taken_ms: Some(0),
            recalled_ms: is_refunded.then_some(0),
        });
        for kind in ["paid", if is_refunded { "refunded" } else { "shipped" }] {
            for channel in [NotificationChannel::Sms, NotificationChannel::Push] {
                let key = format!("{id}/{kind}/{}", channel.to_value());
                self.texts.push(TextMessage { key, channel, recipient: "ann".into(), text: String::new(), sent_ms: 0 });
            }
        }
        for (user, reason, amount_minor) in
            [("bob", wallet::WalletReason::Opened, 30), ("ann", wallet::WalletReason::Refunded, -30)]
                .into_iter()
                .take(1 + usize::from(is_refunded))
        {
            let (user_id, packet_id, currency) = (user.into(), format!("packet of {id}"), "CNY".into());
            self.wallets.push(wallet::Model { user_id, packet_id, reason, amount_minor, currency, since_ms: 0 });
        }
        for (reason, points) in
            [(PointsReason::Paid, 80), (PointsReason::Refunded, -80)].into_iter().take(1 + usize::from(is_refunded))
        {
            let (order_id, user_id) = (id.into(), "ann".into());
            let id = format!("{points} of {id}");
            self.points.push(ledger::Model { id, order_id, reason, user_id, points, since_ms: 0 });
        }
        self.coupons.push(coupon::Model {
            id: format!("coupon of {id}"),
            user_id: "ann".into(),
            amount_minor: PRICE / 20,
            currency: "CNY".into(),
            expires_ms: 1,
            order_id: None,
            earned_by: id.into(),
        });
    }
}

/// A sale that had one unit, which the last order has bought.
fn sell_the_last(snapshot: &mut ShopSnapshot) {
    let order = snapshot.orders.last_mut().unwrap();
    (order.sale_id, order.units) = (Some("rush".into()), 1);
    snapshot.shipments.last_mut().unwrap().packing_list.0[0].quantity = 1;
    // Purchases have no idempotency key.
    snapshot.keys.pop();
    let (id, user_id, sale_id) = (order.id.clone(), order.user_id.clone(), "rush".into());
    snapshot.admitted.push(AdmittedPurchase { purchase_id: id.clone(), sale_id: "rush".into() });
    snapshot.purchases.push(purchase::Model { id, sale_id, user_id, rejection: None, created_ms: 0 });
    let gate = GateStatus { phase: GatePhase::Open, revision: 0, epoch: 1, initial: 1, left: 0, reserved: 0, sold: 1 };
    snapshot.gates.push(("rush".into(), gate));
    snapshot.sales.push(sale::Model {
        id: "rush".into(),
        product: "tea".into(),
        unit_price_minor: PRICE,
        currency: "CNY".into(),
        per_user: 1,
        initial_units: 1,
        holds_stock: true,
        epoch: 1,
        ..sale::Model::default()
    });
}

fn settled() -> ShopSnapshot {
    let snapshot = ShopSnapshot::default().with("paid", OrderState::Shipped).with("refunded", OrderState::Refunded);
    let mut snapshot = snapshot.with("closed", OrderState::Closed).with("done", OrderState::Completed);
    // The order `done` used the coupon that `paid` has earned.
    snapshot.coupons[0].order_id = Some("done".into());
    let done = &mut snapshot.orders[3];
    (done.coupon_id, done.discount_minor) = (Some("coupon of paid".into()), PRICE / 20);
    snapshot.items[3].unit_price_minor += PRICE / 40;
    let mut snapshot = snapshot.with("rushed", OrderState::Shipped);
    sell_the_last(&mut snapshot);
    snapshot.products.push(product::Model {
        id: "tea".into(),
        name: "Tea".into(),
        price_minor: PRICE / 2,
        currency: "CNY".into(),
        total_units: 9,
        ordered_units: 6,
    });
    snapshot
}

#[test]
fn invariants_hold_when_shop_has_settled() {
    let results = check(&settled());
    assert!(results.iter().all(|result| result.holds() && result.rows > 0), "{}", report(&results));
}

/// Returns a settled shop whose closed order has a rejected payment with the id `lost`.
fn with_rejected_payment(reason: &str) -> ShopSnapshot {
    let mut snapshot = settled();
    let rejected = payment::Model::rejected(&snapshot.orders[2], "card".into(), reason.into(), 0);
    snapshot.payments.push(payment::Model { gateway_id: "lost".into(), ..rejected });
    snapshot
}

#[test]
fn payment_whose_creation_got_status_500_needs_no_charge() {
    let results = check(&with_rejected_payment(payment::INTERNAL_ERROR));
    assert!(results.iter().all(super::InvariantResult::holds), "{}", report(&results));
}

#[test]
fn payment_that_was_rejected_for_another_reason_is_a_violation() {
    let report = report(&check(&with_rejected_payment("The amount is too low.")));
    assert!(report.contains("payment lost has 1 rows and 0 charges"), "{report}");
}

#[test]
fn charge_of_a_payment_that_failed_with_status_500_is_a_violation() {
    let mut snapshot = with_rejected_payment(payment::INTERNAL_ERROR);
    snapshot.charges.push(intent::Model { id: "lost".into(), ..snapshot.charges[0].clone() });
    let report = report(&check(&snapshot));
    assert!(report.contains("payment lost of order closed is Rejected"), "{report}");
}

/// Each case changes the rows as a bug would, and names a part of the sentence that has to say so.
#[test]
#[expect(clippy::too_many_lines, reason = "it is one table")]
fn every_kind_of_violation_is_found_and_names_its_row() {
    type Corruption = fn(&mut ShopSnapshot);
    let cases: &[(&str, Corruption)] = &[
        ("order paid is neither paid nor closed", |snapshot| snapshot.orders[0].state = OrderState::Created),
        ("order paid is paid, and its parcel does not leave", |snapshot| snapshot.orders[0].state = OrderState::Paid),
        ("the refund of order refunded does not end", |snapshot| snapshot.orders[1].state = OrderState::Refunding),
        ("has a receipt for order paid, which does not exist", |snapshot| drop(snapshot.orders.remove(0))),
        ("made the orders paid and closed", |snapshot| snapshot.receipts[1].order_id = "closed".into()),
        ("order closed has 1 rows, and the keys []", |snapshot| drop(snapshot.keys.remove(2))),
        ("product tea counts 8 of 9 units as ordered", |snapshot| snapshot.products[0].ordered_units = 8),
        ("product tea counts 6 of 3 units as ordered", |snapshot| snapshot.products[0].total_units = 3),
        ("its orders have 6, and its sales 1", |snapshot| snapshot.sales[0].left_units = 1),
        ("its orders have 8", |snapshot| snapshot.orders[1].shipped_ms = Some(1)),
        ("its orders have 4", |snapshot| snapshot.orders[0].returned_ms = Some(1)),
        ("8 units of product tea are shipped, and only 6 exist", |snapshot| {
            snapshot.products[0].total_units = 6;
            snapshot.parcels[1].recalled_ms = None;
        }),
        ("order refunded was charged after 0 ms, and closed as unpaid", |snapshot| {
            snapshot.orders[1].close_reason = Some("unpaid".into());
        }),
        ("order paid is Shipped and has the points [80, 80], not [80]", |snapshot| {
            snapshot.points.push(ledger::Model { id: "second".into(), ..snapshot.points[0].clone() });
        }),
        ("order refunded was refunded as not shipped", |snapshot| snapshot.shipments[1].state = ShipmentState::Sent),
        ("the items of order paid cost 16000, and the order 8000", |snapshot| snapshot.items[0].quantity = 4),
        ("payment of paid of order paid is Started", |snapshot| snapshot.payments[0].state = PaymentState::Started),
        ("payment of paid has 1 rows and 2 charges", |snapshot| snapshot.charges.push(snapshot.charges[0].clone())),
        ("payment of paid has 0 rows and 1 charges", |snapshot| drop(snapshot.payments.remove(0))),
        ("payment of paid does not match its charge", |snapshot| snapshot.charges[0].received_minor += 1),
        ("7990 was charged and not refunded for order paid", |snapshot| snapshot.charges[0].refunded_minor = 10),
        ("of order refunded is RefundFailed", |snapshot| snapshot.payments[1].state = PaymentState::RefundFailed),
        ("8000 was charged and not refunded for order paid, which is Closed, not 0", |snapshot| {
            snapshot.orders[0].state = OrderState::Closed;
        }),
        ("0 was charged and not refunded for order paid, which is Shipped, not 8000", |snapshot| {
            snapshot.charges[0].refunded_minor = PRICE;
        }),
        ("order paid is Shipped and has 2 red packets, not 1", |snapshot| {
            snapshot.packets.push(packets::Model { id: "second".into(), ..snapshot.packets[0].clone() });
        }),
        ("order paid is Shipped and has 0 red packets, not 1", |snapshot| drop(snapshot.packets.remove(0))),
        ("order closed is Closed and has 1 red packets, not 0", |snapshot| {
            snapshot.packets.push(packets::Model { order_id: "closed".into(), ..snapshot.packets[0].clone() });
        }),
        ("the red packet of the refunded order refunded is open", |snapshot| {
            snapshot.packets[1].state = PacketState::Open
        }),
        ("packet packet of paid over 80 has [30, 50, 0], and the wallets 60", |snapshot| {
            snapshot.wallets.push(snapshot.wallets[0].clone());
        }),
        ("packet packet of refunded over 80 has [30, 0, 50], and the wallets 30", |snapshot| {
            drop(snapshot.wallets.remove(2))
        }),
        ("packet packet of paid over 80 has [30, 49, 0]", |snapshot| snapshot.packets[0].left_minor -= 1),
        ("order paid has 0 packed units, not 2", |snapshot| drop(snapshot.shipments.remove(0))),
        ("order paid is Shipped and has the points [], not [80]", |snapshot| drop(snapshot.points.remove(0))),
        ("order refunded is Refunded and has the points [80], not [80, -80]", |snapshot| {
            drop(snapshot.points.remove(2))
        }),
        ("coupon coupon of paid is used by [], and its row says [\"done\"]", |snapshot| {
            snapshot.orders[3].state = OrderState::Refunded;
        }),
        ("coupon coupon of paid is used by [\"closed\", \"done\"]", |snapshot| {
            snapshot.orders[2].coupon_id = Some("coupon of paid".into());
            snapshot.orders[2].state = OrderState::Paid;
        }),
        ("coupon coupon of paid of ann covers 401", |snapshot| snapshot.orders[3].discount_minor += 1),
        ("order done is Completed and has earned coupons over [800], not [400]", |snapshot| {
            snapshot.coupons[2].amount_minor *= 2;
        }),
        ("order done is Completed and has earned coupons over [], not [400]", |snapshot| {
            drop(snapshot.coupons.remove(2))
        }),
        ("order refunded is refunded, and has earned coupons over [400] that go on", |snapshot| {
            snapshot.coupons[1].expires_ms = 2;
        }),
        ("the parcel of order paid does not leave the warehouse", |snapshot| {
            snapshot.shipments[0].state = ShipmentState::Due
        }),
        ("the shipment of order paid is Sent, and the carrier has None", |snapshot| drop(snapshot.parcels.remove(0))),
        ("the shipment of order refunded is Cancelled, and the carrier has Some", |snapshot| {
            snapshot.parcels[1].recalled_ms = None;
        }),
        ("the texts that it was shipped are wrong", |snapshot| drop(snapshot.texts.remove(2))),
        ("order closed has 1 rows, and 0 in the store", |snapshot| drop(snapshot.analytics_orders.remove(2))),
        ("order closed is closed, and created in the store", |snapshot| {
            snapshot.analytics_orders[2].state = "created".into()
        }),
        ("sale rush had 1 units: 1 are sold, 0 reserved and 1 left", |snapshot| snapshot.sales[0].left_units = 1),
        ("sale rush has sold 1 of 2 units", |snapshot| snapshot.sales[0].initial_units = 2),
        ("ann has 2 units of sale rush, in 2 orders", |snapshot| {
            snapshot.orders[2] = order::Model { id: "closed".into(), ..snapshot.orders[4].clone() };
        }),
        ("purchase rushed was accepted 0 times, and has 1 orders", |snapshot| snapshot.purchases.clear()),
        ("purchase rushed was admitted, and has no order: it never arrived", |snapshot| snapshot.purchases.clear()),
        ("purchase rushed was admitted, and has no order: sold_out", |snapshot| {
            snapshot.purchases[0].rejection = Some("sold_out".into());
        }),
        ("the gate of sale rush counts", |snapshot| snapshot.gates[0].1.left = 1),
        ("the gate of sale rush is closed", |snapshot| snapshot.gates[0].1.phase = GatePhase::Closed),
    ];
    for (sentence, corrupt) in cases {
        let mut snapshot = settled();
        corrupt(&mut snapshot);
        let report = report(&check(&snapshot));
        assert!(report.contains("FAIL") && report.contains(sentence), "{sentence:?} is missing:\n{report}");
    }
}
