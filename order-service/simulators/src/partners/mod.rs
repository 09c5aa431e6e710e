//! Simulated third parties in one process: a carrier of parcels, and a provider of SMS and push messages. They see only
//! the ids of the shop's orders.

mod carrier;
mod faults;
mod process;
mod texts;

pub use carrier::Parcel;
pub use faults::{PartnerFaultPlan, PartnerFaultPlans};
pub use process::{ABOUT, AppState, PartnerSimulator, PartnerTotals, PartnersOptions, routes};
pub use texts::TextMessage;
