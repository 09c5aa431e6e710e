//! The SDK's tables, with one function for each query. Knows no broker, and decides nothing.

pub(crate) mod expiry;
pub(crate) mod identity;
pub(crate) mod inbox;
pub(crate) mod marker;
pub(crate) mod order;
pub(crate) mod outbox;
pub(crate) mod writes;

/// Splits rows into batches of 32, 16, 8 … 1. With only six sizes, each connection keeps all statements prepared.
fn batches<T>(mut rows: &[T]) -> Vec<&[T]> {
    let mut batches = Vec::new();
    while !rows.is_empty() {
        let (batch, rest) = rows.split_at(32.min(1 << rows.len().ilog2()));
        batches.push(batch);
        rows = rest;
    }
    batches
}
