//! What buyers do with an order that they have placed.

use fastrand::Rng;
use reqwest::Method;
use serde_json::{Value, json};

use super::client::ShopClient;

#[derive(Clone, Copy, Debug)]
pub(super) enum BuyerAction {
    Pay,
    /// Declines on the gateway's page, and then pays there.
    PayOnPage,
    /// The gateway's staff refund a part, and then the buyer wants the rest.
    RefundInParts,
    /// The gateway's staff refund a part, and the order stays paid.
    Complain,
    /// Opens a share of the order's red packet.
    Share,
    Refund,
    Cancel,
    /// Both at once, from two windows. Either may win.
    PayAndCancel,
    /// The order is closed because nobody pays it.
    Abandon,
}

/// Each action, repeated by its weight.
const ACTIONS: [BuyerAction; 13] = [
    BuyerAction::PayOnPage,
    BuyerAction::RefundInParts,
    BuyerAction::Complain,
    BuyerAction::Pay,
    BuyerAction::Pay,
    BuyerAction::Share,
    BuyerAction::Share,
    BuyerAction::Refund,
    BuyerAction::Refund,
    BuyerAction::Cancel,
    BuyerAction::PayAndCancel,
    BuyerAction::PayAndCancel,
    BuyerAction::Abandon,
];

impl BuyerAction {
    pub(super) fn random(rng: &mut Rng) -> Self {
        rng.choice(ACTIONS).unwrap_or(Self::Pay)
    }

    pub(super) async fn perform(self, buyer: &ShopClient, order: &str) {
        let (orders, packets) = (buyer.at.orders, buyer.at.red_packets);
        let cancel = format!("/orders/{order}/cancel");
        match self {
            Self::Pay => drop(buyer.pay(order).await),
            Self::Cancel => drop(buyer.post(orders, &cancel).await),
            Self::PayAndCancel => drop(tokio::join!(buyer.decide_on_page(order, true), buyer.post(orders, &cancel))),
            Self::Abandon => {}
            Self::Share => {
                buyer.pay(order).await;
                let packet = buyer.get(packets, &format!("/packets/{order}?wait=4")).await;
                if let Some(id) = packet.as_ref().and_then(|packet| packet["id"].as_str()) {
                    buyer.post(packets, &format!("/packets/{id}/open")).await;
                }
            }
            Self::PayOnPage => {
                buyer.decide_on_page(order, false).await;
                buyer.decide_on_page(order, true).await;
            }
            Self::Complain => pay_and_refund_a_part(buyer, order).await,
            Self::Refund => {
                buyer.pay(order).await;
                request_refund(buyer, order).await;
            }
            Self::RefundInParts => {
                pay_and_refund_a_part(buyer, order).await;
                request_refund(buyer, order).await;
            }
        }
    }
}

async fn request_refund(buyer: &ShopClient, order: &str) {
    let orders = buyer.at.orders;
    buyer.get(orders, &format!("/orders/{order}?wait=4")).await;
    // Once the parcel is sent, only an operator can return the money.
    if buyer.post(orders, &format!("/orders/{order}/refund")).await.is_none() {
        buyer.operate(Method::POST, orders, &format!("/orders/{order}/return"), &Value::Null).await;
    }
}

async fn pay_and_refund_a_part(buyer: &ShopClient, order: &str) {
    if let Some(payment) = buyer.pay(order).await {
        let path = format!("/payments/{payment}/refund");
        buyer.operate(Method::POST, buyer.at.gateway, &path, &json!({"amount_minor": 10})).await;
    }
}
