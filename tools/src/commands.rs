//! The commands: one module each, named as on the command line.
//!
//! Exceptions: `local` has `up`, `down` and `restart-node`, which change a cluster on this machine.
//! `access` has `user`, `token`, `acl` and `quota`. `profile` is beside its list, in `crate::profiles`.
//! `work` is beside the other commands for share groups, in `group`.
//!
//! Not here: how the command line is read (`crate::arguments`), how results are printed
//! (`crate::output`), and procedures of many requests (`tidelog-operations`).

pub(crate) mod access;
pub(crate) mod backup;
pub(crate) mod bench;
pub(crate) mod certs;
pub(crate) mod channel;
pub(crate) mod clients;
pub(crate) mod cluster;
pub(crate) mod consume;
pub(crate) mod cursor;
pub(crate) mod demo;
pub(crate) mod dev;
pub(crate) mod events;
pub(crate) mod explain;
pub(crate) mod group;
pub(crate) mod health;
pub(crate) mod import;
pub(crate) mod keys;
pub(crate) mod local;
pub(crate) mod mirror;
pub(crate) mod produce;
pub(crate) mod restore;
pub(crate) mod segment;
pub(crate) mod status;
pub(crate) mod transaction;
