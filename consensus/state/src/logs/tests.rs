//! Tests of logs and their producers.

mod ahead;
mod bundles;
mod conditions;
mod cursors;
pub(crate) mod idempotency;
mod log_starts;
pub(crate) mod owners;
mod producer_ids;
mod producers;
