//! The page on which a buyer approves or declines a payment, as Alipay's page or a bank's 3-D Secure page does.

use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{Html, IntoResponse, Redirect, Response};
use axum::routing::get;
use serde::Deserialize;
use shop_platform::http::{Path, Problem, RawBody};
use shop_platform::money;

use super::ledger::{self, LedgerError};
use super::process::AppState;
use super::tables::intent::{self, IntentStatus};

const PAGE: &str = include_str!("checkout.html");

pub(super) fn routes() -> Router<AppState> {
    Router::new().route("/checkout/{id}", get(page).post(decide))
}

/// A payment that has ended leads back to the merchant.
async fn page(State(app): State<AppState>, Path(id): Path<String>) -> Result<Response, Problem> {
    let row = ledger::find(&app.ledger.db, &id).await?;
    if row.status != IntentStatus::RequiresAction {
        return Ok(back_to_merchant(row)?.into_response());
    }
    // The currency was checked to have only letters, so it needs no escaping.
    Ok(Html(PAGE.replace("{amount}", &money::display(row.amount_minor, &row.currency.to_ascii_uppercase())))
        .into_response())
}

#[derive(Deserialize)]
struct DecisionForm {
    pay: bool,
}

/// Sends the buyer back to the merchant, also if the payment has ended meanwhile. The merchant's page shows the result.
async fn decide(
    State(app): State<AppState>,
    Path(id): Path<String>,
    RawBody(body): RawBody,
) -> Result<Redirect, Problem> {
    let form: DecisionForm = serde_urlencoded::from_bytes(&body)
        .map_err(|error| Problem::new(StatusCode::BAD_REQUEST, "invalid_body", error))?;
    let row = match app.ledger.decide(&id, form.pay).await {
        Err(LedgerError::Status(_)) => ledger::find(&app.ledger.db, &id).await?,
        decided => decided?,
    };
    back_to_merchant(row)
}

fn back_to_merchant(row: intent::Model) -> Result<Redirect, Problem> {
    Ok(Redirect::to(&row.return_url.ok_or(LedgerError::NoReturnUrl)?))
}
