//! The keys of encryption at rest. Each channel has keys of its own. They are stored only *wrapped*:
//! encrypted with a *master key*, which the operator gives to each node. Apply stores and compares wrapped
//! keys, and never needs a master key.
//!
//! Enabling encryption or rotating a key concerns the catalogue (the cluster's metadata) and every log, and
//! no entry can change more than one raft group. So both take the same steps:
//! 1. One entry names the master key, and raises the *revision*, which counts the enabling and the rotations.
//! 2. The leader of the meta group (the raft group of the catalogue) gives each channel a fresh key, and
//!    wraps the older keys of the channel with the new master key.
//! 3. The leader of each log syncs its key file (the node's own copy of the wrapped keys), and proposes the
//!    key to the log. The log ends its segment. From then on it refuses plain (unencrypted) batches, and
//!    batches with earlier keys.
//! 4. That leader reports the log to the catalogue.
//!
//! The remaining work follows from the state, and each command may be late or repeated. So any leader
//! continues after a crash. A new channel takes steps 2 to 4 before it becomes active. No key leaves the
//! catalogue before its channel.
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
