//! The keys of encryption at rest. Apply stores and compares them, and never needs a master key.
//!
//! Enabling and rotating take the same steps:
//! 1. One entry names the master key, and raises the revision.
//! 2. The leader of the meta group gives each channel a fresh key, and wraps its older keys anew.
//! 3. The leader of each log syncs its key file, and proposes the key to the log. The log ends its segment. From then on
//!    it refuses plain batches, and those of the keys before.
//! 4. That leader reports the log to the catalogue.
//!
//! The remaining work follows from the state, and each command may be late or repeated. So any leader continues after
//! a crash. A new channel takes steps 2 to 4 before it becomes active. No key leaves the catalogue before its channel.
//!
//! Not here: proposing these steps, and the key files (`tidelog_node::keys`).

mod catalogue;
mod command;
mod log_key;
mod passwords;
#[cfg(test)]
mod tests;

pub(crate) use catalogue::Keys;
pub use catalogue::{ADOPTED_KEYS_MAX, PASSWORDS};
pub use command::{KeyChange, KeyRefusal, LogKey};
pub use log_key::KeyMark;
pub(crate) use passwords::has_valid_sizes;
pub use passwords::{is_sealed, open_password, seal_password};
