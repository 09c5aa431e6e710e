//! Starts payments. Each attempt to pay an order is a payment of its own, and an order has at most one open payment.
//!
//! A payment is created at the gateway, then stored, and only then confirmed. So the shop has a row for every payment that can
//! charge the buyer, wherever the process dies.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use shop_platform::access::is_valid_id;
use shop_platform::database;
use shop_platform::gateway::{GatewayError, NewPayment, PaymentReport, PaymentStatus, RefundTotals};
use url::Url;

use super::context::OrderContext;
use super::error::OrderError;
use super::tables::payment::{ActiveModel, INTERNAL_ERROR, Model};
use super::tables::{OrderState, PaymentState, order};
use super::{payment_rows, reader, settlement};

/// The limit of payments of one order, including rejected ones. It keeps a thief from trying stolen cards on it.
const MAX_ATTEMPTS: usize = 10;
/// The limit of an order's payments that got status 500. They are not the buyer's fault, so they do not count as attempts, but
/// each needs a row.
const MAX_INTERNAL_ERRORS: usize = 50;

/// How a buyer wants to pay.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct PaymentRequest {
    /// The gateway's id of the buyer's card, such as `pm_card_visa`, or a kind of wallet, such as `alipay`.
    method: String,
    /// Where the gateway's page sends the buyer afterwards. Wallets and cards with 3-D Secure need it. It must be on one
    /// of the shop's hosts.
    return_url: Option<String>,
}

/// A payment that has started. The order is paid once the gateway reports the charge.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct PaymentResponse {
    /// The gateway's id of the payment.
    gateway_id: String,
    /// The gateway's page on which the buyer approves the payment. `null` if the payment needs no approval.
    redirect_url: Option<String>,
}

/// Starts a payment. A repeated request continues the open one, and another method cancels it, so nobody is charged twice.
pub(super) async fn start(
    context: &OrderContext,
    user_id: &str,
    order_id: &str,
    request: PaymentRequest,
) -> Result<PaymentResponse, OrderError> {
    // A rejection is stored only after the gateway's response, so concurrent requests would all pass the limit of attempts.
    let _one_at_a_time = context.payment_locks.lock(format!("{user_id} {order_id}")).await;
    let (order, earlier) = reader::read_own_with_payments(&context.db, user_id, order_id).await?;
    require_unpaid(&order)?;
    if !is_valid_id(&request.method) {
        return Err(OrderError::InvalidMethod);
    }
    let return_url = request.return_url.map(|url| parse_return_url(&url, &context.return_hosts)).transpose()?;
    let mut unconfirmed = None;
    if let Some(open) = earlier.iter().find(|payment| payment.state == PaymentState::Started) {
        let report = if open.method == request.method {
            or_cancelled(open, context.gateway.payment(&open.gateway_id).await)?
        } else {
            cancel(context, open).await?
        };
        match report.status {
            PaymentStatus::Unconfirmed => unconfirmed = Some(report.id),
            PaymentStatus::Declined { .. } | PaymentStatus::Cancelled => {
                settlement::settle(context, &report).await?;
            }
            _ => return respond(context, report).await,
        }
    }
    let gateway_id = match unconfirmed {
        Some(gateway_id) => store(context, &order, &request.method, gateway_id).await?,
        None => create(context, &order, &request.method, &earlier).await?,
    };
    let report = match context.gateway.confirm(&gateway_id, return_url.as_deref()).await {
        Err(error @ GatewayError::Internal(_)) => Box::pin(abandon(context, &gateway_id, error)).await?,
        confirmed => confirmed?,
    };
    respond(context, report).await
}

/// Cancels a payment whose confirmation would repeat this error for good, so that the buyer's next attempt is a new payment.
/// If the confirmation has had its effect and it is too late for that, returns the payment's state.
async fn abandon(context: &OrderContext, gateway_id: &str, error: GatewayError) -> Result<PaymentReport, OrderError> {
    let report = context.gateway.cancel(gateway_id).await?;
    if !matches!(report.status, PaymentStatus::Cancelled | PaymentStatus::Unconfirmed) {
        return Ok(report);
    }
    let tx = context.txn.begin().await?;
    payment_rows::mark_internal_error(&tx, gateway_id).await?;
    tx.commit().await?;
    settlement::settle(context, &report).await?;
    Err(error.into())
}

/// Accepts only the shop's own hosts, so that nobody can make a link to the gateway's page that leads on to another site.
/// Returns the normalized URL, which the gateway cannot read in another way.
fn parse_return_url(text: &str, hosts: &[String]) -> Result<String, OrderError> {
    let url = Url::parse(text).map_err(|_| OrderError::InvalidReturnUrl)?;
    let host = url.host_str().unwrap_or_default();
    let is_allowed = hosts.iter().any(|allowed| allowed == "*" || allowed.eq_ignore_ascii_case(host));
    if is_allowed && matches!(url.scheme(), "http" | "https") {
        Ok(url.into())
    } else {
        Err(OrderError::InvalidReturnUrl)
    }
}

/// Cancels a payment unless it is too late, and returns its state.
pub(super) async fn cancel(context: &OrderContext, payment: &Model) -> Result<PaymentReport, GatewayError> {
    or_cancelled(payment, context.gateway.cancel(&payment.gateway_id).await)
}

/// A payment that the gateway does not know counts as cancelled, so that its order can end.
fn or_cancelled(payment: &Model, response: Result<PaymentReport, GatewayError>) -> Result<PaymentReport, GatewayError> {
    match response {
        Err(GatewayError::NotFound(reason)) => {
            tracing::error!(
                payment.gateway_id,
                reason,
                "the gateway does not know this payment; if the account has changed, cancel or refund it in the old one"
            );
            Ok(PaymentReport {
                id: payment.gateway_id.clone(),
                order_id: Some(payment.order_id.clone()),
                amount_minor: payment.amount_minor,
                currency: payment.currency.clone(),
                status: PaymentStatus::Cancelled,
                refunds: RefundTotals::default(),
            })
        }
        result => result,
    }
}

fn require_unpaid(order: &order::Model) -> Result<(), OrderError> {
    if order.state == OrderState::Created { Ok(()) } else { Err(OrderError::NotPayable(order.state)) }
}

/// Creates and stores a payment, and returns its id at the gateway. If another instance was faster, returns the id of that one.
async fn create(
    context: &OrderContext,
    order: &order::Model,
    method: &str,
    earlier: &[Model],
) -> Result<String, OrderError> {
    let rows = earlier.len();
    let internal_errors = earlier.iter().filter(|payment| payment.has_internal_error()).count();
    if rows - internal_errors >= MAX_ATTEMPTS || internal_errors >= MAX_INTERNAL_ERRORS {
        return Err(OrderError::TooManyPayments(rows));
    }
    let new = NewPayment { order_id: &order.id, amount_minor: order.amount_minor, currency: &order.currency, method };
    let (reason, error) = match context.gateway.create(new, &format!("{}-{rows}-{method}", order.id)).await {
        Ok(gateway_id) => return store(context, order, method, gateway_id).await,
        Err(GatewayError::Rejected(reason) | GatewayError::NotFound(reason)) => {
            (reason.clone(), OrderError::PaymentRejected(reason))
        }
        // The row gives the next attempt another key. If the gateway has created a payment after all, nobody confirms it.
        Err(error @ GatewayError::Internal(_)) => (INTERNAL_ERROR.to_owned(), OrderError::Gateway(error)),
        Err(error) => return Err(error.into()),
    };
    let payment = Model::rejected(order, method.to_owned(), reason, context.clock.now_ms());
    let tx = context.txn.begin().await?;
    database::insert_all::<ActiveModel>(&tx, vec![payment]).await?;
    tx.commit().await?;
    Err(error)
}

/// Stores the payment unless the order has an open one, and returns the gateway's id of the stored payment. After `Ok`, no
/// failover can lose its row, so the gateway may charge it.
async fn store(
    context: &OrderContext,
    order: &order::Model,
    method: &str,
    gateway_id: String,
) -> Result<String, OrderError> {
    // The closer takes the same lock. So it either finds this payment and cancels it, or has closed the order already.
    let tx = context.txn.begin().await?;
    require_unpaid(&reader::lock(&tx, &order.id).await?)?;
    let mut stored = payment_rows::for_order(&tx, &order.id).await?.into_iter();
    if let Some(other) = stored.find(|other| other.state == PaymentState::Started || other.gateway_id == gateway_id) {
        tx.rollback_and_confirm().await?;
        return Ok(other.gateway_id);
    }
    let payment = Model::started(order, gateway_id.clone(), method.to_owned(), context.clock.now_ms());
    database::insert_all::<ActiveModel>(&tx, vec![payment]).await?;
    tx.commit().await?;
    Ok(gateway_id)
}

/// A charge is left to its webhook, which also arrives if the buyer or this process is gone.
async fn respond(context: &OrderContext, report: PaymentReport) -> Result<PaymentResponse, OrderError> {
    let failure = match &report.status {
        PaymentStatus::Declined { reason } => OrderError::Declined(reason.clone()),
        PaymentStatus::Cancelled => OrderError::PaymentCancelled,
        PaymentStatus::NeedsBuyer { url } => {
            return Ok(PaymentResponse { redirect_url: Some(url.clone()), gateway_id: report.id });
        }
        _ => return Ok(PaymentResponse { redirect_url: None, gateway_id: report.id }),
    };
    settlement::settle(context, &report).await?;
    Err(failure)
}
