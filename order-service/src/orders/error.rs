//! The errors of operations on orders, with the name and the status that clients see.

use axum::http::StatusCode;
use sea_orm::DbErr;
use shop_platform::gateway::GatewayError;
use shop_platform::http::Problem;
use shop_platform::money::AmountError;
use shop_platform::publisher::PublishError;
use thiserror::Error;
use txn_sdk::{CommitError, TxnError};

use super::tables::OrderState;

#[derive(Debug, Error)]
pub enum OrderError {
    #[error("you have no order {0}")]
    UnknownOrder(String),
    #[error("no order id ends with {0}")]
    UnknownNumber(String),
    #[error("several orders have this short number, among them {0} and {1}: use the whole id")]
    AmbiguousNumber(String, String),
    #[error("{0}")]
    InvalidItems(String),
    #[error("there is no product {0:?}: see GET /products")]
    UnknownProduct(String),
    #[error("product {product:?} has fewer than {quantity} units left: see GET /products")]
    SoldOut { product: String, quantity: i64 },
    #[error("your unpaid orders may hold at most {limit} units of product {product:?}: pay or cancel one first")]
    TooManyUnpaid { product: String, limit: i64 },
    #[error("the gateway charges at least {0}, so a lower amount could never be paid")]
    BelowMinimum(String),
    #[error("the gateway charges only multiples of {0}, so this amount could never be paid")]
    UnevenAmount(String),
    #[error("the shop cannot charge {0}, so this amount could never be paid")]
    UnsupportedCurrency(String),
    #[error("the Idempotency-Key header must have 1 to {max_bytes} printable ASCII characters")]
    InvalidKey { max_bytes: usize },
    #[error("this Idempotency-Key was used for another request: choose a new one")]
    KeyReused,
    #[error("you have no coupon {0}: see GET /coupons")]
    UnknownCoupon(String),
    #[error("coupon {0} was used or has expired: see GET /coupons")]
    SpentCoupon(String),
    #[error("coupon {coupon} is in {currency}: use it for products in that currency")]
    CouponCurrency { coupon: String, currency: String },
    #[error("this order earned a coupon that order {0} uses: cancel that order first, or refund it if it is paid")]
    CouponUsed(String),
    #[error("the order is {0}: only an unpaid order can be paid")]
    NotPayable(OrderState),
    #[error("method must have 1 to 64 printable ASCII characters without spaces")]
    InvalidMethod,
    #[error("return_url must be an http or https URL on one of the shop's hosts, which RETURN_HOSTS lists")]
    InvalidReturnUrl,
    #[error("the gateway does not take this payment: {0}")]
    PaymentRejected(String),
    #[error("{0} Nothing was charged, and you can pay again.")]
    Declined(String),
    #[error("the payment was cancelled meanwhile, and nothing was charged")]
    PaymentCancelled,
    #[error("{0} payments of this order have failed: cancel it, and place a new order")]
    TooManyPayments(usize),
    #[error("the bank is processing a payment of this order: try again when it has decided")]
    PaymentUnderWay,
    #[error("order {0} has no such failed refund")]
    NoFailedRefund(String),
    #[error("the order is paid: request a refund instead")]
    AlreadyPaid,
    #[error("the order is {0}: only a shipped order can be completed or sent back")]
    NotShipped(OrderState),
    #[error(
        "the order is {0}: only a paid order can be refunded, and a shipped one needs POST /orders/{{id}}/return-request"
    )]
    NotRefundable(OrderState),
    #[error("the order is {0}: only a closed order can be removed")]
    NotClosed(OrderState),
    #[error("the order belongs to a flash sale, which gives each user one order: it stays")]
    OrderOfSale,
    #[error(transparent)]
    Amount(#[from] AmountError),
    #[error(transparent)]
    Gateway(#[from] GatewayError),
    #[error(transparent)]
    Publish(PublishError),
    #[error(transparent)]
    Database(#[from] DbErr),
}

impl From<TxnError> for OrderError {
    fn from(error: TxnError) -> OrderError {
        OrderError::Publish(error.into())
    }
}

impl From<CommitError> for OrderError {
    fn from(error: CommitError) -> OrderError {
        OrderError::Publish(error.into())
    }
}

impl From<OrderError> for Problem {
    fn from(error: OrderError) -> Problem {
        let (status, name) = match error {
            OrderError::UnknownOrder(..) => (StatusCode::NOT_FOUND, "unknown_order"),
            OrderError::UnknownNumber(..) => (StatusCode::NOT_FOUND, "unknown_order_number"),
            OrderError::AmbiguousNumber(..) => (StatusCode::CONFLICT, "ambiguous_order_number"),
            OrderError::InvalidItems(..) => (StatusCode::UNPROCESSABLE_ENTITY, "invalid_items"),
            OrderError::UnknownProduct(..) => (StatusCode::UNPROCESSABLE_ENTITY, "unknown_product"),
            OrderError::SoldOut { .. } => (StatusCode::CONFLICT, "sold_out"),
            OrderError::TooManyUnpaid { .. } => (StatusCode::CONFLICT, "too_many_unpaid"),
            OrderError::InvalidKey { .. } => (StatusCode::UNPROCESSABLE_ENTITY, "invalid_idempotency_key"),
            OrderError::KeyReused => (StatusCode::UNPROCESSABLE_ENTITY, "idempotency_key_reused"),
            OrderError::UnknownCoupon(..) => (StatusCode::UNPROCESSABLE_ENTITY, "unknown_coupon"),
            OrderError::SpentCoupon(..) => (StatusCode::CONFLICT, "spent_coupon"),
            OrderError::CouponCurrency { .. } => (StatusCode::UNPROCESSABLE_ENTITY, "invalid_coupon"),
            OrderError::CouponUsed(..) => (StatusCode::CONFLICT, "coupon_used"),
            OrderError::NotPayable(..) => (StatusCode::CONFLICT, "not_payable"),
            OrderError::InvalidMethod | OrderError::PaymentRejected(..) => {
                (StatusCode::UNPROCESSABLE_ENTITY, "payment_rejected")
            }
            OrderError::InvalidReturnUrl => (StatusCode::UNPROCESSABLE_ENTITY, "invalid_return_url"),
            OrderError::Declined(..) => (StatusCode::PAYMENT_REQUIRED, "payment_declined"),
            OrderError::PaymentCancelled => (StatusCode::CONFLICT, "payment_cancelled"),
            OrderError::TooManyPayments(..) => (StatusCode::CONFLICT, "too_many_payments"),
            OrderError::PaymentUnderWay => (StatusCode::CONFLICT, "payment_under_way"),
            OrderError::NoFailedRefund(..) => (StatusCode::CONFLICT, "no_failed_refund"),
            OrderError::AlreadyPaid => (StatusCode::CONFLICT, "already_paid"),
            OrderError::NotShipped(..) => (StatusCode::CONFLICT, "not_shipped"),
            OrderError::NotRefundable(..) => (StatusCode::CONFLICT, "not_refundable"),
            OrderError::NotClosed(..) => (StatusCode::CONFLICT, "not_closed"),
            OrderError::OrderOfSale => (StatusCode::CONFLICT, "order_of_sale"),
            OrderError::Amount(..)
            | OrderError::BelowMinimum(..)
            | OrderError::UnevenAmount(..)
            | OrderError::UnsupportedCurrency(..) => (StatusCode::UNPROCESSABLE_ENTITY, "invalid_amount"),
            OrderError::Gateway(cause) => {
                let detail = "the payment gateway does not respond, or rejects the request; try again";
                return Problem::new(StatusCode::BAD_GATEWAY, "gateway_unavailable", detail).because(cause);
            }
            OrderError::Publish(error) => return error.into(),
            OrderError::Database(error) => return error.into(),
        };
        Problem::new(status, name, error)
    }
}
