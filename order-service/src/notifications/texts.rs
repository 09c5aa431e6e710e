//! The texts that buyers get.

use shop_platform::events::{OrderPaid, OrderRefund, OrderShipped};
use shop_platform::money;

/// A notification for a buyer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice {
    /// Tells the notices of an order apart.
    pub kind: &'static str,
    pub order_id: String,
    pub user_id: String,
    pub text: String,
}

impl From<OrderPaid> for Notice {
    fn from(OrderPaid { order_id, user_id, amount_minor, currency, .. }: OrderPaid) -> Notice {
        let text = format!("Order {} is paid: {}", short_number(&order_id), money::display(amount_minor, &currency));
        Notice { kind: "paid", order_id, user_id, text }
    }
}

impl From<OrderShipped> for Notice {
    fn from(OrderShipped { order_id, user_id, tracking_id }: OrderShipped) -> Notice {
        let text = format!("Order {} is shipped: parcel {tracking_id}", short_number(&order_id));
        Notice { kind: "shipped", order_id, user_id, text }
    }
}

impl From<OrderRefund> for Notice {
    fn from(OrderRefund { order_id, user_id, amount_minor, currency, .. }: OrderRefund) -> Notice {
        let text =
            format!("Order {} is refunded: {}", short_number(&order_id), money::display(amount_minor, &currency));
        Notice { kind: "refunded", order_id, user_id, text }
    }
}

/// Returns the last eight digits of an id, as the pages show it.
fn short_number(order_id: &str) -> &str {
    order_id.get(order_id.len().saturating_sub(8)..).unwrap_or(order_id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_texts_fit_into_one_sms() {
        let order_id = "0193f0c2-7a51-7cc3-9d1e-6f0a5b2c4d3e".to_owned();
        let (user_id, currency) = ("ann".to_owned(), "CNY".to_owned());
        let amount_minor = money::MAX_AMOUNT_MINOR;
        let refunded = OrderRefund {
            order_id: order_id.clone(),
            user_id: user_id.clone(),
            amount_minor,
            currency,
            at_ms: 0,
            was_shipped: false,
        };
        let shipped = OrderShipped { order_id, user_id, tracking_id: "P0123456789ABCDEF".into() };
        let texts = [Notice::from(refunded).text, Notice::from(shipped).text];
        assert_eq!(
            texts,
            ["Order 5b2c4d3e is refunded: 10000000000.00 CNY", "Order 5b2c4d3e is shipped: parcel P0123456789ABCDEF",]
        );
        assert!(texts.iter().all(|text| text.encode_utf16().count() <= 70), "{texts:?}");
    }
}
