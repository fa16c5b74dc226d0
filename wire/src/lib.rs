//! Data formats that cross the network: the record batch, and the messages of the native
//! protocol and of Kafka's protocol. [`fields`] encodes all other formats.
//!
//! This crate uses no files, sockets or clocks, and depends on no other crate of the project.
//! [`ids`] defines the number and id types that all other crates use.

pub mod access;
pub mod address;
pub mod batch;
pub mod certificates;
pub mod cluster_name;
mod enum_table;
pub mod fields;
pub mod ids;
pub mod kafka;
pub mod keys;
pub mod lengths;
pub mod limits;
pub mod murmur2;
pub mod protocol;
pub mod quotas;
pub mod records;
pub mod suggest;
pub mod zones;
