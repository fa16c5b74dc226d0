//! Tells the checker of encryption about proposed and applied batches, and checks the key files on the disks.

use bytes::Bytes;
use tidelog_consensus::raft_log::GroupWrite;
use tidelog_engine::encryption::key_file;
use tidelog_engine::storage::sim_disk::SimDisk;
use tidelog_state::command::{Command, decode};
use tidelog_state::outcome::Outcome;
use tidelog_wire::batch::{BatchLimits, StoredBatch};
use tidelog_wire::ids::{Generation, LogId, NodeId};
use tidelog_wire::keys::KeyId;

use crate::coverage::CoverageEvent;
use crate::keys::{CONTROL, MARKER, contains, marked_files};
use crate::node::{DATA, copy_of};
use crate::oracle::encryption::{DURABLE, FRESH, HIDDEN, is_live};
use crate::oracle::{Result, Violation, holds};
use crate::world::World;

/// The log and the batch of an append.
#[expect(clippy::wildcard_enum_match_arm, reason = "only appends have batches")]
pub(super) const fn batch_of(command: &mut Command) -> Option<(LogId, &mut Bytes)> {
    match command {
        Command::Append { log, batch, .. }
        | Command::Resume { log, batch, .. }
        | Command::AppendAs { log, batch, .. }
        | Command::AppendOnce { log, batch, .. }
        | Command::AppendIf { log, batch, .. }
        | Command::AppendInTransaction { log, batch, .. } => Some((*log, batch)),
        _ => None,
    }
}

fn has_key_file(disk: &SimDisk, generation: Generation, id: KeyId) -> bool {
    let files = key_file::read_all(disk, &key_file::directory(DATA.as_ref(), generation));
    files.is_ok_and(|files| files.keys.iter().any(|key| key.id == id))
}

impl World {
    /// A replica is about to write entries. The first one that does so with a salt has encrypted that batch.
    pub(super) fn record_proposals(&mut self, node: NodeId, write: &GroupWrite) -> Result<()> {
        if self.keys.is_none() {
            return Ok(());
        }

        let commands = write.entries.iter().filter_map(|entry| decode(write.group, entry).ok()?);
        for mut command in commands.flat_map(Command::into_parts) {
            let Some((log, batch)) = batch_of(&mut command) else { continue };
            let Ok(batch) = StoredBatch::parse(batch.clone(), BatchLimits::CAP) else { continue };
            if self.oracles.encryption.salted(log, &batch)?
                && let Some(id) = batch.key_id()
                && self.running(node).is_some_and(|running| running.used_keys.insert(id))
            {
                self.record_first_use(node, log.generation, id)?;
            }
        }
        Ok(())
    }

    /// The process of `node` has encrypted its first batch with this key.
    fn record_first_use(&mut self, node: NodeId, generation: Generation, id: KeyId) -> Result<()> {
        let Some(state) = self.nodes.get(&node) else { return Ok(()) };
        let is_deleted = || state.handle().is_some_and(|handle| !is_live(&handle.catalogue(), generation));
        let is_durable = has_key_file(&copy_of(&state.disk, true), generation, id)
            || is_deleted()
            || state.running.as_ref().is_some_and(|running| running.has_lost_key_files);
        let key = self.store.scanner.key(generation, id).filter(|_| is_durable).ok_or_else(|| {
            Violation::of(DURABLE, format!("node {node} uses {id:?} of generation {generation}"))
        })?;
        self.oracles.encryption.uses(generation, key)
    }

    /// A replica has applied `command`. Replaces its batch by the one that the client has sent.
    pub(super) fn decrypt_command(
        &mut self,
        command: &mut Command,
        outcome: &Outcome,
        is_first: bool,
    ) -> Result<()> {
        let Some(((log, batch), keys)) = batch_of(command).zip(self.keys.as_ref()) else { return Ok(()) };
        let plain = self.oracles.encryption.decrypt_bytes(log, batch)?;
        let stored = std::mem::replace(batch, plain);
        let (true, Outcome::Appended { duplicate, .. }) = (is_first, outcome) else { return Ok(()) };
        match (
            StoredBatch::parse(stored, BatchLimits::CAP).ok().and_then(|stored| stored.key_id()),
            duplicate,
        ) {
            (None, _) => self.coverage.add(CoverageEvent::StoredPlain, u64::from(contains(batch, CONTROL))),
            (Some(_), true) => self.coverage.note(CoverageEvent::EncryptedDuplicate),
            (Some(id), false) => {
                self.coverage.add(CoverageEvent::Encrypted, u64::from(contains(batch, MARKER)));
                let is_stale = keys.superseded.contains(&(log.generation, id))
                    && self.newest_catalogue().is_some_and(|catalogue| is_live(&catalogue, log.generation));
                holds(FRESH, !is_stale, || format!("log {log} takes a batch with {id:?}"))?;
            }
        }
        Ok(())
    }

    /// After all faults: describes a used key of a live channel that a node has no durable file of.
    pub(crate) fn missing_key_file(&self) -> Option<String> {
        let catalogue = self.keys.as_ref().and(self.newest_catalogue())?;
        let mut used = self.oracles.encryption.used();
        used.retain(|(generation, _)| is_live(&catalogue, *generation));
        self.nodes.iter().find_map(|(node, state)| {
            let disk = copy_of(&state.disk, true);
            let (generation, id) =
                used.iter().find(|(generation, id)| !has_key_file(&disk, *generation, *id))?;
            Some(format!("node {node} has no file of {id:?} of generation {generation}"))
        })
    }

    /// At the end of a run: searches whole files too, because two writes may each have a part of the marker.
    pub(crate) fn check_markers(&self) -> Result<()> {
        self.store.scanner.check()?;
        for (node, state) in self.nodes.iter().filter(|_| self.keys.is_some()) {
            let marked = marked_files(&state.disk);
            holds(HIDDEN, marked.is_empty(), || format!("node {node} has the marker in {marked:?}"))?;
        }

        let plain = self.coverage.of(CoverageEvent::StoredPlain);
        holds("the search finds plain records", plain == 0 || self.store.scanner.has_control(), || {
            format!("it has found none of {plain} batches")
        })
    }
}
