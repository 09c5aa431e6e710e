//! Chooses the name and the status of the errors of products, sales and logins.

use axum::http::StatusCode;
use shop_platform::http::Problem;

use super::products::ProductError;
use super::sales::SaleError;
use super::users::LoginError;

impl From<ProductError> for Problem {
    fn from(error: ProductError) -> Problem {
        let (status, name) = match error {
            ProductError::Database(error) => return error.into(),
            ProductError::Amount(_) | ProductError::TotalUnits => (StatusCode::UNPROCESSABLE_ENTITY, "invalid_amount"),
            ProductError::UnitsInUse(_) => (StatusCode::CONFLICT, "units_in_use"),
            ProductError::Unknown(_) => (StatusCode::NOT_FOUND, "unknown_product"),
            ProductError::Id | ProductError::Name => (StatusCode::UNPROCESSABLE_ENTITY, "invalid_product"),
        };
        Problem::new(status, name, error)
    }
}

impl From<SaleError> for Problem {
    fn from(error: SaleError) -> Problem {
        let (status, name) = match error {
            SaleError::Database(error) => return error.into(),
            SaleError::Publish(error) => return error.into(),
            SaleError::Stock(error) => return error.into(),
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
