//! Access: users, permissions, quotas and revoked certificates.
//!
//! A client may connect to any node, and must get the same rights there. So the catalogue (the cluster's
//! metadata) stores them.
//!
//! | file | content |
//! |---|---|
//! | `command` | [`AccessChange`] |
//! | `catalogue` | applies a change, and reads the stored items |
//! | `restoring` | restores these items from a backup, and never brings back a removed item |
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
