//! The operator of an encrypted run, and the faults that concern keys.
//!
//! The operator runs the code of `tidelog keys` during the other faults, and repeats each command until it succeeds:
//!
//! 1. `enable`. From its success on, every new record has the marker.
//! 2. It gives a new master key to the nodes, and rotates to it.
//! 3. It retires the older ones, and destroys them: no later start of a member and no restore has them.
//!
//! Nodes crash right after steps of these commands. Key files are damaged or lost. Before a start, a copy of the
//! disk starts with a wrong master key or none.

use std::collections::BTreeSet;
use std::sync::Arc;

use tidelog_engine::encryption::key_file;
use tidelog_engine::storage::sim_disk::SimDisk;
use tidelog_engine::storage::{Position, Storage as _};
use tidelog_node::runtime::{Executor, Start, StartError};
use tidelog_operations::{OperationError, keys};
use tidelog_state::cluster::NodeState;
use tidelog_state::command::{Command, MetaCommand};
use tidelog_state::keys::PASSWORDS;
use tidelog_state::logs::LogCommand;
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::{Generation, NodeId};
use tidelog_wire::keys::KeyId;
use tokio::sync::oneshot;

use super::FaultEnd;
use crate::backups::{Backups, Tool};
use crate::chance::Chance;
use crate::coverage::CoverageEvent;
use crate::environment::processes::Processes;
use crate::keys::{MARKER, MASTERS_MAX, key_files, master_id, master_keys};
use crate::node::{DATA, Report, copy_of};
use crate::oracle::encryption::{KEPT, REFUSED, is_live};
use crate::oracle::{Violation, holds};
use crate::settings::{FaultKind, Settings};
use crate::world::{Event, World};

/// Time between two looks at a running command, and the pause after one that has failed.
const LOOK_MICROS: u64 = 10_000;
const RETRY_MICROS: u64 = 300_000;
/// With more aimed crashes, a run would store few records.
const DISTURBANCES_MAX: u64 = 2;

/// A command, with the number of its master key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Enable,
    Rotate(u8),
    Retire(u8),
}

/// The operator of an encrypted run.
#[derive(Debug)]
pub(crate) struct KeyOperator {
    pub(crate) tool: Arc<Tool>,
    chance: Chance,
    /// The command that has not succeeded yet, its running attempt, and the error of the last one.
    step: Option<Step>,
    attempt: Option<oneshot::Receiver<Result<(), OperationError>>>,
    error: Option<OperationError>,
    /// The keys that were used before the last rotation that has begun, and before the last one that has ended.
    rotating: BTreeSet<(Generation, KeyId)>,
    pub(crate) superseded: BTreeSet<(Generation, KeyId)>,
}

impl KeyOperator {
    /// `None` for a run without encryption.
    pub(crate) fn of(settings: &Settings, processes: &Arc<Processes<Report>>) -> Option<Self> {
        let mut chance = Chance::new(settings.seed).fork(621);
        settings.encryption.is_used().then(|| {
            let tool = Tool::new(processes.begin(Arc::default()), chance.fork(1), chance.between(500, 5_000));
            let step = Some(Step::Enable);
            let attempt = Default::default();
            let error = Default::default();
            let rotating = Default::default();
            let superseded = Default::default();
            Self { tool, chance, step, attempt, error, rotating, superseded }
        })
    }

    /// At the end of a run: describes the command that has not succeeded.
    pub(crate) fn waiting(&self) -> Option<String> {
        self.step.map(|step| format!("{step:?} has not ended: {:?}", self.error))
    }

    /// Checks a catalogue that knows of the running rotation. The key files would hide the loss of a key for a while.
    pub(crate) fn check_kept(&self, catalogue: &Catalogue) -> Result<(), Violation> {
        let is_rotated =
            matches!(self.step, Some(Step::Rotate(to)) if catalogue.master_key() == Some(master_id(to)));
        let lost = self.rotating.iter().find(|(generation, id)| {
            is_rotated
                && is_live(catalogue, *generation)
                && catalogue.keys_of(*generation).iter().all(|key| key.id != *id)
        });
        holds(KEPT, lost.is_none(), || format!("a catalogue lacks {lost:?}"))
    }

    fn begin(&mut self, step: Step) {
        let client = self.tool.client();
        let executor: &dyn Executor = &self.tool.process;
        self.step = Some(step);
        self.attempt = Some(executor.start(Box::pin(async move {
            match step {
                Step::Enable => keys::enable(&client, None, &()).await.map(drop),
                Step::Rotate(to) => keys::rotate(&client, master_id(to), &()).await.map(drop),
                Step::Retire(old) => keys::retire(&client, master_id(old)).await.map(drop),
            }
        })));
    }
}

impl World {
    /// Notes the end of the running command, or begins the next one.
    pub(crate) fn tend_keys(&mut self) {
        let Some(mut operator) = self.keys.take() else { return };
        let pause = match (operator.step, operator.attempt.as_mut().map(oneshot::Receiver::try_recv)) {
            (Some(step), Some(Ok(result))) => {
                self.trace.words(self.schedule.now(), "keys", &format!("{step:?}: {result:?}"));
                operator.attempt = None;
                operator.error = result.err();
                self.coverage.add(CoverageEvent::KeysRepeated, u64::from(operator.error.is_some()));
                Some(if operator.error.is_some() {
                    RETRY_MICROS
                } else {
                    self.succeeded(step, &mut operator)
                })
            }
            (_, Some(_)) => Some(LOOK_MICROS),
            (step, None) => step.or_else(|| self.next_key_step(&mut operator)).map(|step| {
                self.nodes.keys().for_each(|node| self.reload_master_keys(*node));
                operator.begin(step);
                LOOK_MICROS
            }),
        };
        self.keys = Some(operator);
        pause.into_iter().for_each(|pause| self.schedule.after(pause, Event::Keys));
    }

    /// Returns the pause before the next command.
    fn succeeded(&mut self, step: Step, operator: &mut KeyOperator) -> u64 {
        operator.step = None;
        match step {
            Step::Enable => self.oracles.encryption.marker = Some(MARKER),
            Step::Rotate(_) => {
                operator.superseded = std::mem::take(&mut operator.rotating);
                self.coverage.note(CoverageEvent::KeysRotated);
            }
            Step::Retire(old) => {
                self.coverage.note(CoverageEvent::KeyRetired);
                // A backup needs the key for a channel that was deleted before the rotation.
                let began = self.backups.as_ref().and_then(Backups::first_began);
                if began.is_some_and(|began| self.oracles.backups.has_deleted_since(began)) {
                    self.settings.encryption.rotations = 0;
                } else {
                    self.settings.encryption.masters.start = old + 1;
                    self.nodes.keys().for_each(|node| self.reload_master_keys(*node));
                }
            }
        }

        let node = operator.chance.pick(&self.node_ids()).filter(|_| !self.calm && operator.chance.one_in(6));
        if let Some(state) = node.and_then(|node| self.nodes.get_mut(&node))
            && let Some(running) = &mut state.running
        {
            running.has_lost_key_files = true;
            self.coverage
                .add(CoverageEvent::KeyFileDamaged, damage_key_files(&state.disk, &mut operator.chance));
        }
        operator.chance.below(self.settings.encryption.pause_micros)
    }

    /// No rotation begins after the faults.
    fn next_key_step(&mut self, operator: &mut KeyOperator) -> Option<Step> {
        let settings = &mut self.settings.encryption;
        let may_rotate = !self.calm && settings.masters.end <= settings.rotations;
        if settings.rotations > 0 && settings.masters.len() > 1 && !(may_rotate && operator.chance.one_in(4))
        {
            return Some(Step::Retire(settings.masters.start));
        }

        may_rotate.then(|| {
            operator.rotating = self.oracles.encryption.used();
            settings.masters.end += 1;
            Step::Rotate(settings.masters.end - 1)
        })
    }

    /// As SIGHUP does. A node that still needs a key keeps its keys, and its next start shows whether that was right.
    pub(crate) fn reload_master_keys(&self, node: NodeId) {
        if let Some(state) = self.nodes.get(&node).filter(|_| self.settings.encryption.is_used())
            && let Some(handle) = state.handle()
        {
            let _refused = handle.keyring().replace_master_keys(state.given_keys(&self.settings));
        }
    }

    /// `retire` speaks only for the disks of members. A removed node gets the old keys back. Returns whether it is one.
    pub(crate) fn give_old_keys(&mut self, node: NodeId, error: &StartError) -> bool {
        let state = self.newest_catalogue().and_then(|catalogue| catalogue.node_state(node));
        let is_removed = state == Some(NodeState::Removed) || self.is_forgotten(node);
        let state =
            self.nodes.get_mut(&node).filter(|_| is_removed && matches!(error, StartError::MasterKey(_)));
        state.is_some_and(|state| state.master_keys.replace(master_keys(0..MASTERS_MAX)).is_none())
    }

    /// The replica on `node` is the first one that has applied `command`. If the run has crashes, one may follow.
    pub(crate) fn disturb_keys(&mut self, node: NodeId, command: &Command) {
        let is_step = matches!(command, Command::Log { command: LogCommand::UseKey { .. }, .. })
            || matches!(command, Command::Meta(meta) if matches!(meta.plain(), MetaCommand::ChangeKeys(_)));
        let Some(KeyOperator { chance, attempt: Some(_), .. }) = self.keys.as_mut().filter(|_| is_step)
        else {
            return;
        };
        let faults = [
            (FaultKind::KillProcess, FaultEnd::KillAgain { node }),
            (FaultKind::CutAllPower, FaultEnd::CutAll),
        ];

        if let Some((kind, fault)) = chance.pick(&faults)
            && self.settings.faults.iter().any(|(active, _)| *active == kind)
            && !self.calm
            && self.coverage.of(CoverageEvent::KeysDisturbed) < DISTURBANCES_MAX
            && chance.one_in(8)
        {
            self.coverage.note(CoverageEvent::KeysDisturbed);
            self.schedule.after(chance.below(10_000), Event::FaultEnd(fault));
        }
    }

    /// A node is about to start after a crash.
    pub(crate) fn trouble_start(&mut self, node: NodeId) -> Result<(), Violation> {
        let Some((KeyOperator { chance, .. }, state)) = self.keys.as_mut().zip(self.nodes.get(&node)) else {
            return Ok(());
        };
        let is_down = state.running.is_none() && !self.doomed.contains_key(&node);
        if !is_down || matches!(state.start, Start::Rejoin { .. }) || !has_intact_keys(&state.disk) {
            return Ok(());
        }
        if chance.one_in(3) {
            let wrong = master_keys(chance.one_in(2).then_some(MASTERS_MAX));
            let refused = state.refused_start(&self.settings, wrong);
            refused.map_err(|seen| Violation::of(REFUSED, format!("node {node}: {seen}")))?;
            self.coverage.note(CoverageEvent::WrongMasterKey);
        }

        if chance.one_in(4) {
            self.trace.note(self.schedule.now(), "damage_key_files", &[("node", node.get())]);
            self.coverage.add(CoverageEvent::KeyFileDamaged, damage_key_files(&state.disk, chance));
        }
        Ok(())
    }
}

/// Whether the files show that the cluster encrypts. Those of the password keys outlive all channels.
fn has_intact_keys(disk: &SimDisk) -> bool {
    let files = key_file::read_all(&copy_of(disk, false), &key_file::directory(DATA.as_ref(), PASSWORDS));
    files.is_ok_and(|files| !files.keys.is_empty())
}

/// Removes or changes some key files, or all. Returns their number.
fn damage_key_files(disk: &SimDisk, chance: &mut Chance) -> u64 {
    let choices = chance.between(2, 4);
    let damaged = key_files(disk).into_iter().map(|path| match chance.below(choices) {
        0 => disk.remove(&path).and_then(|()| disk.sync_dir(path.parent().unwrap_or(&path))).is_ok(),
        1 => disk.flip_bit(&path, Position(chance.below(96)), 0).is_ok(),
        _ => false,
    });
    damaged.map(u64::from).sum()
}
