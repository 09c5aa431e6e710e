//! The order service: catalogue, stock, logins, orders and their payments, coupons, and the orders of flash sales. `workflow` says
//! which state an order may go to. `routes` only translates requests.

pub mod callbacks;
pub mod campaigns;
pub mod catalogue;
pub mod closer;
pub mod coupons;
mod pagination;
pub mod payments;
pub mod placement;
mod problems;
pub mod purchases;
pub mod reader;
pub mod reconciliation;
pub mod refunds;
pub mod removal;
pub mod routes;
pub mod sales;
pub mod service;
pub mod shipping;
pub mod stock;
pub mod tables;
pub mod users;
pub mod workflow;
