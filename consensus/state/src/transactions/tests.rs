//! Tests of both roles of a group in transactions.

mod participants;
pub(crate) mod transactional_ids;
