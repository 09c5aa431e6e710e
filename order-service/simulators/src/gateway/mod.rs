//! A simulated payment gateway, with its own process and database. It serves the subset of Stripe's API that the shop uses, and
//! repeats each webhook until the merchant has accepted it. Its database decides whether an order is paid.

mod api;
mod checkout;
mod faults;
mod ledger;
mod objects;
mod process;
pub mod tables;
mod webhooks;

pub use faults::GatewayFaultPlan;
pub use process::{ABOUT, AppState, GatewaySimulator, GatewaySimulatorOptions, routes};

/// The test card that is charged at once. Stripe's test mode has the same ones.
pub const CARD: &str = "pm_card_visa";
pub const DECLINED_CARD: &str = "pm_card_visa_chargeDeclined";
/// The test card that needs the buyer's approval.
pub const SECURE_CARD: &str = "pm_card_threeDSecure2Required";
/// The test account whose bank never decides.
pub const PROCESSING_ACCOUNT: &str = "pm_usBankAccount_processing";
pub const ALIPAY: &str = "alipay";
