//! What buyers do with an order that they have placed.

use fastrand::Rng;
use reqwest::Method;
use serde_json::Value;

use super::client::ShopClient;

#[derive(Clone, Copy, Debug)]
pub(super) enum BuyerAction {
    Pay,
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
const ACTIONS: [BuyerAction; 10] = [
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
        let path = format!("/orders/{order}");
        let [pay, cancel, refund] = ["pay", "cancel", "refund"].map(|step| format!("{path}/{step}"));
        match self {
            Self::Pay => drop(buyer.post(orders, &pay).await),
            Self::Cancel => drop(buyer.post(orders, &cancel).await),
            Self::PayAndCancel => drop(tokio::join!(buyer.post(orders, &pay), buyer.post(orders, &cancel))),
            Self::Abandon => {}
            Self::Share => {
                buyer.post(orders, &pay).await;
                let packet = buyer.get(packets, &format!("/packets/{order}?wait=4")).await;
                if let Some(id) = packet.as_ref().and_then(|packet| packet["id"].as_str()) {
                    buyer.post(packets, &format!("/packets/{id}/open")).await;
                }
            }
            Self::Refund => {
                buyer.post(orders, &pay).await;
                buyer.get(orders, &format!("{path}?wait=4")).await;
                // Once the parcel is sent, only an operator can return the money.
                if buyer.post(orders, &refund).await.is_none() {
                    buyer.operate(Method::POST, orders, &format!("{path}/return"), &Value::Null).await;
                }
            }
        }
    }
}
