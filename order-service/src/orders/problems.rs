//! Chooses the name and the status of each error that clients of the order service see.

use axum::http::StatusCode;
use shop_platform::http::Problem;
use shop_platform::publisher::PublishError;
use shop_platform::signature::SignatureError;
use shop_platform::third_party::CallError;

use super::callbacks::CallbackError;
use super::catalogue::ProductError;
use super::closer::CloseOrderError;
use super::coupons::CouponError;
use super::payments::{SettlePaymentError, StartPaymentError};
use super::placement::PlaceOrderError;
use super::reader::ReadOrderError;
use super::refunds::RefundError;
use super::removal::RemoveOrderError;
use super::sales::SaleError;
use super::shipping::CompleteOrderError;
use super::stock::HoldStockError;
use super::users::LoginError;

fn queue_unavailable(error: impl std::fmt::Display) -> Problem {
    let detail = "nothing was changed, because the queue does not respond; try again";
    Problem::new(StatusCode::SERVICE_UNAVAILABLE, "queue_unavailable", detail).because(error)
}

impl From<ReadOrderError> for Problem {
    fn from(error: ReadOrderError) -> Problem {
        let (status, name) = match error {
            ReadOrderError::Database(error) => return error.into(),
            ReadOrderError::Unknown(_) => (StatusCode::NOT_FOUND, "unknown_order"),
            ReadOrderError::UnknownNumber(_) => (StatusCode::NOT_FOUND, "unknown_order_number"),
            ReadOrderError::AmbiguousNumber(..) => (StatusCode::CONFLICT, "ambiguous_order_number"),
        };
        Problem::new(status, name, error)
    }
}

fn publish_failed(error: PublishError) -> Problem {
    match error {
        PublishError::Database(error) => error.into(),
        PublishError::Queue(error) => queue_unavailable(error),
        PublishError::InDoubt => Problem::new(StatusCode::SERVICE_UNAVAILABLE, "in_doubt", error),
    }
}

impl From<HoldStockError> for Problem {
    fn from(error: HoldStockError) -> Problem {
        match error {
            HoldStockError::Database(error) => error.into(),
            HoldStockError::SoldOut { .. } => Problem::new(StatusCode::CONFLICT, "sold_out", error),
        }
    }
}

/// The gateway is the only third party that the order service calls.
pub(super) fn gateway_unavailable(error: CallError) -> Problem {
    let detail = "the payment gateway does not respond, or rejects the request; try again";
    Problem::new(StatusCode::BAD_GATEWAY, "gateway_unavailable", detail).because(error)
}

impl From<CouponError> for Problem {
    fn from(error: CouponError) -> Problem {
        let (status, name) = match error {
            CouponError::Database(error) => return error.into(),
            CouponError::Unknown(_) => (StatusCode::UNPROCESSABLE_ENTITY, "unknown_coupon"),
            CouponError::Spent(_) => (StatusCode::CONFLICT, "spent_coupon"),
            CouponError::Currency { .. } => (StatusCode::UNPROCESSABLE_ENTITY, "invalid_coupon"),
        };
        Problem::new(status, name, error)
    }
}

impl From<PlaceOrderError> for Problem {
    fn from(error: PlaceOrderError) -> Problem {
        let (status, name) = match error {
            PlaceOrderError::Database(error) => return error.into(),
            PlaceOrderError::Coupon(error) => return error.into(),
            PlaceOrderError::Stock(error) => return error.into(),
            PlaceOrderError::Amount(_) => (StatusCode::UNPROCESSABLE_ENTITY, "invalid_amount"),
            PlaceOrderError::Items(_) | PlaceOrderError::Twice(_) | PlaceOrderError::Currency(_) => {
                (StatusCode::UNPROCESSABLE_ENTITY, "invalid_items")
            }
            PlaceOrderError::UnknownProduct(_) => (StatusCode::UNPROCESSABLE_ENTITY, "unknown_product"),
            PlaceOrderError::Key => (StatusCode::UNPROCESSABLE_ENTITY, "invalid_idempotency_key"),
            PlaceOrderError::KeyReused => (StatusCode::UNPROCESSABLE_ENTITY, "idempotency_key_reused"),
            PlaceOrderError::Publish(error) => return publish_failed(error),
            PlaceOrderError::InDoubt => (StatusCode::SERVICE_UNAVAILABLE, "in_doubt"),
        };
        Problem::new(status, name, error)
    }
}

impl From<StartPaymentError> for Problem {
    fn from(error: StartPaymentError) -> Problem {
        let (status, name) = match error {
            StartPaymentError::Database(error) => return error.into(),
            StartPaymentError::Read(error) => return error.into(),
            StartPaymentError::Gateway(error) => return gateway_unavailable(error),
            StartPaymentError::NotPayable { .. } | StartPaymentError::Returned(_) => {
                (StatusCode::CONFLICT, "not_payable")
            }
        };
        Problem::new(status, name, error)
    }
}

impl From<CallbackError> for Problem {
    fn from(error: CallbackError) -> Problem {
        let (status, name) = match error {
            CallbackError::Database(error) => return error.into(),
            CallbackError::Signature(SignatureError::Forged) => (StatusCode::UNAUTHORIZED, "forged_callback"),
            CallbackError::Signature(SignatureError::Stale) => (StatusCode::UNAUTHORIZED, "stale_callback"),
            CallbackError::Replayed => (StatusCode::CONFLICT, "replayed_callback"),
        };
        Problem::new(status, name, error)
    }
}

impl From<SettlePaymentError> for Problem {
    fn from(error: SettlePaymentError) -> Problem {
        let (status, name) = match error {
            SettlePaymentError::Database(error) => return error.into(),
            SettlePaymentError::Publish(error) => return publish_failed(error),
            SettlePaymentError::UnknownOrder { .. } => (StatusCode::NOT_FOUND, "unknown_order"),
            SettlePaymentError::WrongAmount { .. } => (StatusCode::UNPROCESSABLE_ENTITY, "wrong_amount"),
            SettlePaymentError::WrongCurrency { .. } => (StatusCode::UNPROCESSABLE_ENTITY, "wrong_currency"),
            SettlePaymentError::ChargeId => (StatusCode::UNPROCESSABLE_ENTITY, "invalid_charge_id"),
            SettlePaymentError::AnotherCharge { .. } => (StatusCode::CONFLICT, "settled_by_another_charge"),
            SettlePaymentError::NotReturned { .. } => (StatusCode::CONFLICT, "not_returned"),
        };
        Problem::new(status, name, error)
    }
}

impl From<CloseOrderError> for Problem {
    fn from(error: CloseOrderError) -> Problem {
        let (status, name) = match error {
            CloseOrderError::Read(error) => return error.into(),
            CloseOrderError::Publish(error) => return publish_failed(error),
            CloseOrderError::Paid(_) => (StatusCode::CONFLICT, "already_paid"),
        };
        Problem::new(status, name, error)
    }
}

impl From<CompleteOrderError> for Problem {
    fn from(error: CompleteOrderError) -> Problem {
        let (status, name) = match error {
            CompleteOrderError::Read(error) => return error.into(),
            CompleteOrderError::NotShipped { .. } => (StatusCode::CONFLICT, "not_shipped"),
        };
        Problem::new(status, name, error)
    }
}

impl From<RefundError> for Problem {
    fn from(error: RefundError) -> Problem {
        let (status, name) = match error {
            RefundError::Database(error) => return error.into(),
            RefundError::Read(error) => return error.into(),
            RefundError::Publish(error) => return publish_failed(error),
            RefundError::Gateway(error) => return gateway_unavailable(error),
            RefundError::NotPaid { .. } | RefundError::NeverPaid { .. } => (StatusCode::CONFLICT, "not_paid"),
            RefundError::CouponUsed { .. } => (StatusCode::CONFLICT, "coupon_used"),
        };
        Problem::new(status, name, error)
    }
}

impl From<RemoveOrderError> for Problem {
    fn from(error: RemoveOrderError) -> Problem {
        let (status, name) = match error {
            RemoveOrderError::Database(error) => return error.into(),
            RemoveOrderError::Read(error) => return error.into(),
            RemoveOrderError::NotClosed { .. } => (StatusCode::CONFLICT, "not_closed"),
            RemoveOrderError::OfSale(_) => (StatusCode::CONFLICT, "order_of_sale"),
        };
        Problem::new(status, name, error)
    }
}

impl From<ProductError> for Problem {
    fn from(error: ProductError) -> Problem {
        let (status, name) = match error {
            ProductError::Database(error) => return error.into(),
            ProductError::Amount(_) => (StatusCode::UNPROCESSABLE_ENTITY, "invalid_amount"),
            ProductError::Id | ProductError::Name => (StatusCode::UNPROCESSABLE_ENTITY, "invalid_product"),
        };
        Problem::new(status, name, error)
    }
}

impl From<SaleError> for Problem {
    fn from(error: SaleError) -> Problem {
        let (status, name) = match error {
            SaleError::Database(error) => return error.into(),
            SaleError::Amount(_) => (StatusCode::UNPROCESSABLE_ENTITY, "invalid_amount"),
            SaleError::Id => (StatusCode::UNPROCESSABLE_ENTITY, "invalid_sale_id"),
            SaleError::Product(_) => (StatusCode::UNPROCESSABLE_ENTITY, "unknown_product"),
            SaleError::Exists(_) => (StatusCode::CONFLICT, "sale_exists"),
            SaleError::Unknown(_) => (StatusCode::NOT_FOUND, "unknown_sale"),
            SaleError::Times(_) => (StatusCode::UNPROCESSABLE_ENTITY, "invalid_times"),
            SaleError::TooMany => (StatusCode::CONFLICT, "too_many_sales"),
            SaleError::NewerGate(_) => (StatusCode::CONFLICT, "newer_gate"),
            SaleError::Ended(_) => (StatusCode::CONFLICT, "sale_ended"),
            SaleError::Key => (StatusCode::UNPROCESSABLE_ENTITY, "invalid_idempotency_key"),
            SaleError::KeyReused(_) => (StatusCode::UNPROCESSABLE_ENTITY, "idempotency_key_reused"),
            SaleError::TooManyUnits { .. } => (StatusCode::UNPROCESSABLE_ENTITY, "invalid_amount"),
        };
        Problem::new(status, name, error)
    }
}

impl From<LoginError> for Problem {
    fn from(error: LoginError) -> Problem {
        let (status, name) = match error {
            LoginError::Database(error) => return error.into(),
            LoginError::Wrong => (StatusCode::UNAUTHORIZED, "wrong_login"),
            LoginError::TooMany => (StatusCode::TOO_MANY_REQUESTS, "too_many_logins"),
            LoginError::Check(_) => (StatusCode::INTERNAL_SERVER_ERROR, "login_failed"),
        };
        Problem::new(status, name, error)
    }
}
