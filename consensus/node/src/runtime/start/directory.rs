//! A node must not run on the data directory of another node, or with the wrong raft volume (the separate
//! directory of its raft log). This module checks both before the content is used. It also formats a new
//! directory, or gives a directory a new incarnation: the random id by which the cluster knows the directory.
//!
//! A directory needs a **new incarnation** if it is an old copy, was wiped, or is given up. Then its votes
//! and entries cannot be trusted. A crash does no harm, because this is the order:
//! 1. The raft log and the votes file move to quarantine. From then on, no replica of the old incarnation can
//!    start. The checkpoints of the meta group (the raft group that replicates the cluster's metadata) move
//!    too, because their catalogue belongs to the old incarnation. If everything is given up, all checkpoints
//!    and logs follow. Otherwise they stay, and snapshots reuse them.
//! 2. The directory gets its new incarnation. What other nodes know about the old incarnation no longer
//!    applies to this node.
//!
//! Not here: the content of the directory (`super::recover`), and the request to join again
//! (`crate::runtime::cluster::register`).

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use tidelog_engine::directory::identity::{Identity, IdentityError};
use tidelog_engine::directory::{NewIdentity, OpenError, Options, quarantine, raft_volume};
use tidelog_engine::replica::Engine;
use tidelog_engine::storage::{Storage, parent};
use tidelog_wire::ids::{GroupId, Incarnation};

use crate::runtime::config::{DiscardedState, NodeConfig, Start, StartError};

/// The options with which a node opens its engine.
pub(super) fn engine_options(config: &NodeConfig) -> Options {
    Options {
        progress: Some(config.metrics.clone()),
        clock: Some(Arc::clone(&config.clock)),
        reserve_bytes: config.tuning.reserve_bytes,
        tail_cache_bytes: config.tuning.tail_cache_bytes,
        open_threads: config.tuning.open_threads,
        ..Options::new(config.clock.wall())
    }
}

/// Formats a new directory if the configuration allows it. Otherwise checks that the directory
/// belongs to this node, and gives it a new incarnation if the configuration requires that.
pub(super) fn prepare(config: &NodeConfig, notes: &mut Vec<String>) -> Result<(), StartError> {
    let found = match (Identity::read(config.storage.as_ref(), &config.data_dir), &config.start) {
        (Ok(opened), _) => opened.identity,
        (Err(IdentityError::Missing { .. }), Start::Bootstrap { voters }) => {
            let mut distinct = voters.clone();
            distinct.sort_unstable();
            distinct.dedup();
            if distinct.len() != voters.len() || !voters.contains(&config.node) {
                return Err(StartError::BadVoters { voters: voters.clone(), node: config.node });
            }
            return format(config);
        }
        (Err(IdentityError::Missing { .. }), Start::ByRule(_) | Start::Join | Start::Rejoin { .. }) => {
            return format(config);
        }
        (Err(error), _) => return Err(error.into()),
    };

    if found.cluster != config.cluster || found.node != config.node {
        return Err(StartError::Foreign {
            dir: config.data_dir.clone(),
            node: config.node,
            cluster: config.cluster,
            found_node: found.node,
            found_cluster: found.cluster,
        });
    }

    raft_volume::attach(config.storage.as_ref(), &config.data_dir, config.raft_dir.as_deref())?;
    match &config.start {
        Start::Rejoin { given_up } if found.incarnation != config.incarnation => {
            renew(config, found.incarnation, *given_up, notes)
        }
        Start::Resume | Start::ByRule(_) | Start::Bootstrap { .. } | Start::Join | Start::Rejoin { .. } => {
            Ok(())
        }
    }
}

fn format(config: &NodeConfig) -> Result<(), StartError> {
    let cluster = config.cluster;
    let node = config.node;
    let incarnation = config.incarnation;
    let storage = config.storage.as_ref();
    let raft_dir = config.raft_dir.as_deref();
    raft_volume::check(storage, &config.data_dir, raft_dir)?;
    Engine::format(&config.storage, &config.data_dir, NewIdentity { cluster, node, incarnation })?;
    Ok(raft_volume::attach(storage, &config.data_dir, raft_dir)?)
}

fn renew(
    config: &NodeConfig,
    before: Incarnation,
    given_up: DiscardedState,
    notes: &mut Vec<String>,
) -> Result<(), StartError> {
    let meta = format!("checkpoints/{}", GroupId::META);
    let names: &[&str] = match given_up {
        DiscardedState::Nothing => return Ok(()),
        DiscardedState::Promises => &[raft_volume::LOG, "votes", &meta],
        DiscardedState::Everything => &[raft_volume::LOG, "votes", "checkpoints", "logs"],
    };
    let incarnation = config.incarnation;
    let mut options = engine_options(config);

    if given_up == DiscardedState::Everything {
        // Nobody has checked that the cluster has these records.
        options.quarantine = quarantine::Limits::PERMANENT;
    }

    let engine = Engine::open(config.storage.clone(), &config.data_dir, options)?;
    let why =
        format!("incarnation {before} of this directory was retired; the node joins again as {incarnation}");
    for name in names {
        let path = if *name == raft_volume::LOG { engine.raft_log_dir() } else { config.data_dir.join(name) };
        if exists(config.storage.as_ref(), &path)? {
            let moved = engine.quarantine(&path, &why)?;
            notes.push(format!("moved {name} to quarantine: {}", moved.piece.display()));
        }
    }

    drop(engine);
    Engine::renew(config.storage.as_ref(), &config.data_dir, incarnation)?;
    notes.push(why);
    Ok(())
}

fn exists(storage: &dyn Storage, path: &Path) -> Result<bool, StartError> {
    let dir = parent(path);
    match storage.list(dir) {
        Ok(entries) => Ok(entries.iter().any(|entry| path.ends_with(&entry.name))),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        Err(source) => {
            let path = dir.to_path_buf();
            let action = "list";
            Err(StartError::Engine(OpenError::Io { path, action, source }))
        }
    }
}
