//! The order service: products, stock, logins, orders and their payments, coupons, and the orders of flash sales. `workflow` says
//! which state an order may go to. `routes` only translates requests.

mod campaigns;
mod closer;
mod context;
mod coupons;
pub mod error;
pub mod expiry;
pub mod messages;
mod pagination;
mod pay;
mod payment_rows;
mod payments;
pub mod placement;
mod problems;
pub mod products;
pub mod purchases;
pub mod reader;
pub mod reconciliation;
mod refunds;
pub mod removal;
pub mod routes;
pub mod sales;
pub mod service;
mod settlement;
mod shipping;
pub mod stock;
pub mod tables;
pub mod users;
mod webhooks;
pub mod workflow;
