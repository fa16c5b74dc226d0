//! Tests of access.

mod quotas;
pub(crate) mod users;
