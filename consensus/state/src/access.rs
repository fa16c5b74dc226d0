//! Access: users, permissions, quotas and revoked certificates. The catalogue stores them.
//!
//! | file | content |
//! |---|---|
//! | `command` | [`AccessChange`] |
//! | `catalogue` | applies a change, and answers what is stored |
//! | `restoring` | a restore from a backup that anybody may repeat |
//!
//! Not here: the check of a request against the permissions (the broker).

mod catalogue;
mod command;
mod restoring;
#[cfg(test)]
pub(crate) mod tests;

pub use catalogue::{ACLS_MAX, Acls, USERS_MAX};
pub(crate) use catalogue::{check_acl, check_user};
pub(crate) use catalogue::{read_acls, write_acls};
pub use command::AccessChange;
pub(crate) use restoring::Tombstones;
