//! All requests and responses that a node serves, as plain structs. The folder `messages/` declares
//! them by area.
//!
//! The declarations are the table from which the macro `messages!` generates structs, decoder and
//! encoder. One line is one field, in the order of the wire:
//!
//! ```text
//! log_start_offset: i64 [5..] = -1,
//! name              type  |     value if the version lacks the field, and in `Default`
//!                         versions with the field; all served versions without this part
//! ```
//!
//! `tagged` fields follow the others in flexible versions, each with its tag. The encoder leaves
//! them out if they have their default value.
//!
//! Fields have Kafka's names in `snake_case`. `Option` stands for "nullable". Each struct implements
//! `Default`, so write `..Default::default()` for the fields that you do not set. The encoder skips
//! the fields that a version lacks.

mod access;
mod administration;
mod cluster;
mod groups;
mod produce_fetch;
mod security;
mod share;
mod transactions;

pub use access::*;
pub use administration::*;
pub use cluster::*;
pub use groups::*;
pub use produce_fetch::*;
pub use security::*;
pub use share::*;
pub use transactions::*;
