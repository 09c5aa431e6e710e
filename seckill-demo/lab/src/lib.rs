//! The benchmark and the soak test of the reference shop. Nothing here is shipped.
//!
//! `soak` and `bench` start the shop with the launcher's `stack`, from the programs next to `shop-lab`.

pub mod bench;
pub mod config;
mod crowd;
pub mod soak;
