//! What all HTTP ports share: the server with its limits, errors as problem details, and pages that a program carries.
//!
//! The console, the metrics port and the shop's services bring their own routes.

pub mod assets;
#[cfg(feature = "sea-orm")]
mod database;
mod host;
mod problem;
mod server;

#[cfg(feature = "sea-orm")]
pub use database::DatabaseFault;
pub use host::{host_name, names_this_machine};
pub use problem::Problem;
pub use server::HttpServer;
