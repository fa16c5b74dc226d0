//! The types that all other crates share: the record batch, ids and limits. [`fields`] encodes the formats
//! that replicas store.
//!
//! This crate uses no files, sockets or clocks, and depends on no other crate of the project except
//! `tidelog-derive`.
//!
//! Not here: the messages of the protocols (`tidelog_messages`).

// The macro `Coded` names this crate by its full name.
extern crate self as tidelog_wire;

pub mod address;
pub mod batch;
pub mod certificates;
pub mod cluster_name;
pub mod codes;
pub mod fields;
pub mod ids;
pub mod keys;
pub mod lengths;
pub mod limits;
pub mod murmur2;
pub mod records;
pub mod suggest;
pub mod zones;
