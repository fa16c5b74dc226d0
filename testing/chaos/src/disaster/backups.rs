//! The steps that concern the archive: backups, their deletion, and harm to objects.
//!
//! | store | a backup must |
//! |---|---|
//! | unavailable | fail |
//! | has harmed what may be the only copy of some records | succeed or fail |
//! | any other, also with harmed objects | succeed |

use std::collections::BTreeSet;
use std::time::Duration;

use tidelog_wire::ids::LogId;
use tokio::process::Child;

use super::model::{Backup, DIRTY_RATIO, Harm, Model, POLICY};
use super::plan::Feature;
use super::site::{BackupList, CommandOutput};
use super::steps::Step;
use super::store::{Damage, Object};
use super::world::World;
use crate::error::{ChaosError, Result};

/// Name of a backup that the loss of the nodes interrupts. It may exist or not.
const INTERRUPTED: &str = "interrupted";
/// The channel whose compaction the test waits for.
const TABLE: &str = "table";
/// Pause between the records of [`BackupActivity::Appends`].
const APPEND_EVERY: Duration = Duration::from_millis(200);

/// What happens during a backup.
#[derive(Clone, Copy)]
pub(super) enum BackupActivity<'a> {
    Steps(&'a [Step]),
    /// Records arrive in this log until the backup ends.
    Appends(&'a str, LogId),
}

impl World<'_> {
    /// Slows the link of the next backup to a node, if the cluster has relays.
    pub(super) fn slow_link(&mut self, node: u64) {
        if let Some(relay) = self.site.cluster.relays.get(&node) {
            let delay = Duration::from_millis(self.rng.u64(150..350));
            self.history.note(&format!("the link of the next backup to node {node} takes {delay:?}"));
            self.history.used(Feature::SlowLink);
            relay.delay_new_clients(delay);
        }
    }

    /// Starts `tidelog backup`, sometimes with a slow link.
    pub(super) fn begin_backup(&mut self, arguments: &[&str]) -> Result<Child> {
        if self.rng.u8(..5) == 0 {
            let node = self.rng.choice(&self.site.nodes).copied().unwrap_or_default();
            self.slow_link(node);
        }
        self.site.cluster.spawn(&[&["backup"], arguments].concat())
    }

    pub(super) async fn end_backup(&self, command: Child) -> Result<CommandOutput> {
        let ran = CommandOutput::of(command).await;
        self.site.cluster.relays.values().for_each(|relay| relay.delay_new_clients(Duration::ZERO));
        ran
    }

    /// Takes a backup that the model does not know, and that has no reason to fail.
    pub(super) async fn must_back_up(&mut self, arguments: &[&str]) -> Result<()> {
        let command = self.begin_backup(arguments)?;
        let ran = self.end_backup(command).await?;
        self.history.note(&format!("backup {}: {}", arguments.join(" "), ran.text()));
        if ran.code == Some(0) { Ok(()) } else { Err(ran.failed_backup()) }
    }

    /// Takes a backup, and the steps `during` it.
    pub(super) async fn back_up(&mut self, during: &[Step]) -> Result<()> {
        self.back_up_during(BackupActivity::Steps(during)).await
    }

    pub(super) async fn back_up_during(&mut self, during: BackupActivity<'_>) -> Result<()> {
        let name = format!("backup-{}", self.unique());
        let must_fail = !self.site.store.is_available();
        let may_fail =
            must_fail || self.model.current_logs().iter().any(|(_, log)| self.model.may_lack_records(*log));
        let first = self.model.moments.len().saturating_sub(1);
        self.history.note(&format!("begin {name}"));

        let wait = if must_fail {
            "1"
        } else if may_fail {
            "3"
        } else {
            "60"
        };

        let mut command = self.begin_backup(&["--name", &name, "--wait-seconds", wait])?;
        match during {
            // A step may end an outage.
            BackupActivity::Steps(steps) => {
                for step in steps.iter().filter(|_| !must_fail) {
                    tokio::time::sleep(Duration::from_millis(self.rng.u64(..100))).await;
                    Box::pin(self.take(*step)).await?;
                }
            }
            BackupActivity::Appends(channel, log) => {
                while tokio::time::timeout(APPEND_EVERY, command.wait()).await.is_err() {
                    self.append_batch(channel, log, 1).await?;
                }
            }
        }

        let ran = self.end_backup(command).await?;
        self.history.note(&format!("{name}: {}", ran.text()));
        match ran.code {
            Some(0) if !must_fail => {
                self.history.count("backups");
                let window = first..self.model.moments.len();
                let harms_before = self.model.harms.len();
                self.model.backups.push(Backup { name, window, harms_before, is_deleted: false });
                Ok(())
            }
            Some(1) if may_fail => {
                self.history.count("backups that failed for a reason");
                Ok(())
            }
            _ if must_fail => Err(ChaosError::broken(format!("a backup without a store: {}", ran.text()))),
            _ => Err(ran.failed_backup()),
        }
    }

    /// Lets the nodes compact a log. They compact only archived segments that two checkpoints have as
    /// sealed ones, and random steps seldom get that far.
    pub(super) async fn compact(&mut self) -> Result<()> {
        self.history.note("wait for a compaction, with an available store");
        self.site.store.set_available(true)?;
        if !self.model.now.channels.contains_key(TABLE) {
            self.create(TABLE, 1, &[(POLICY, "compact"), (DIRTY_RATIO, "0.01")]).await?;
        }

        let found = self.model.current_logs().into_iter().find(|(channel, _)| channel == TABLE);
        let Some((_, log)) = found else { return Ok(()) };
        for _ in 0..3 {
            self.append_to(TABLE, log).await?;
            self.back_up(&[]).await?;
        }

        tokio::time::sleep(self.maintenance_time()).await;
        self.read(TABLE, log).await
    }

    /// Begins a backup, and kills the command at a random moment.
    pub(super) async fn interrupt_backup(&mut self) -> Result<()> {
        self.history.note("begin a backup, and interrupt it");
        let command = self.site.cluster.spawn(&["backup", "--name", INTERRUPTED])?;
        let within = Duration::from_millis(self.rng.u64(..600));
        tokio::time::timeout(within, CommandOutput::of(command)).await.ok().transpose().map(drop)
    }

    pub(super) async fn delete_backup(&mut self) -> Result<()> {
        let existing: Vec<_> = self.model.backups.iter_mut().filter(|backup| !backup.is_deleted).collect();
        let backup = self.rng.choice(existing);
        let Some(backup) = backup.filter(|_| self.site.store.is_available()) else { return Ok(()) };
        self.history.note(&format!("delete {}", backup.name));
        self.history.count("deleted backups");
        backup.is_deleted = true;
        self.site.ask::<serde_json::Value>(&["backup", "delete", &backup.name]).await.map(drop)
    }

    /// Harms one object of the running cluster. Sometimes the store loses all of its records.
    pub(super) fn harm(&mut self) -> Result<()> {
        let kind = self.rng.u8(..10);
        let mut objects = self.site.store.objects(&self.site.name);
        // The model does not know which records need a key file, nor when a node replaces its coverage report.
        let is_modelled = |name: &str| !name.starts_with("keys/") && !name.starts_with("coverage/");
        objects.retain(|object| object.records.is_none() == (kind < 2) && is_modelled(&object.name));

        let mut damage = Damage::Lost;
        if kind != 2 {
            objects = Vec::from_iter(self.rng.choice(objects));
            let flipped = Damage::Flipped(self.rng.u64(..1000));
            damage = self.rng.choice([Damage::Lost, Damage::Lost, Damage::Cut, flipped]).unwrap_or(damage);
        }

        for object in objects {
            self.site.store.harm(&self.site.name, &object, damage)?;
            let Object { name, records } = object;
            self.history.note(&format!("HARM {name}: {damage:?}"));
            self.history.count("harmed objects");
            self.history.used(Feature::Harm);
            self.model.harms.push(match records {
                Some((log, offsets)) => {
                    let is_final = self.model.logs.get(&log).is_some_and(|written| written.has_local_limit);
                    Harm::Records { log, offsets, is_final }
                }
                None => {
                    let backup = name.strip_prefix("backups/").and_then(|rest| rest.split('/').next());
                    Harm::State { backup: backup.map(str::to_owned), is_lost: damage == Damage::Lost }
                }
            });
        }
        Ok(())
    }
}

/// The violations in a list of backups. It has the successful ones, and none that failed or was deleted.
pub(super) fn check_list(model: &Model, listed: &BackupList) -> Vec<String> {
    let mut names: BTreeSet<&str> = listed.backups.iter().map(|backup| backup.name.as_str()).collect();
    names.remove(INTERRUPTED);
    let mut found = Vec::new();
    for backup in model.backups.iter().filter(|backup| !backup.is_deleted) {
        if !names.remove(backup.name.as_str()) && !model.harms.iter().any(|harm| harm.is_of(&backup.name)) {
            found.push(format!("the list lacks {}", backup.name));
        }
    }

    found.extend(names.iter().map(|name| format!("the list has {name}, which has failed or was deleted")));
    found
}
