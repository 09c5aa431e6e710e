//! Load tests and the soak test of the reference shop. Nothing here is shipped.
//!
//! `soak` starts the shop with the launcher's `stack`, from the programs next to `shop-lab`.

pub mod config;
pub mod load;
pub mod soak;
