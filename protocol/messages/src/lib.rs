//! The messages of the native protocol and of Kafka's protocol, with the principals, ACLs and
//! quotas that they carry.
//!
//! Requests change often, and the engine needs none of them. So they have a crate of their own,
//! above the record batches and ids of [`tidelog_wire`]. It uses no files, sockets or clocks.

pub mod access;
mod enum_table;
pub mod kafka;
pub mod protocol;
pub mod quotas;
