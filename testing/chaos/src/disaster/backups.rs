//! The steps that concern the archive: backups, their deletion, and harm to objects.
//!
//! | store | a backup must |
//! |---|---|
//! | unavailable | fail |
//! | has harmed what may be the only copy of some records | succeed or fail |
//! | any other, also with harmed objects | succeed |

use std::collections::BTreeSet;
use std::time::Duration;

use super::model::{Backup, DIRTY_RATIO, Harm, Model, POLICY};
use super::site::{Listed, Ran};
use super::steps::Step;
use super::store::{Damage, Object};
use super::world::World;
use crate::error::{ChaosError, Result};

/// Name of a backup that the loss of the nodes interrupts. It may exist or not.
const INTERRUPTED: &str = "interrupted";
/// The channel whose compaction the test waits for.
const TABLE: &str = "table";
/// A node begins a compaction within 5 s.
const COMPACTED: Duration = Duration::from_secs(6);

impl World<'_> {
    /// Takes a backup, and the steps `during` it.
    pub(super) async fn back_up(&mut self, during: &[Step]) -> Result<()> {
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
        let command = self.site.spawn(&["backup", "--name", &name, "--wait-seconds", wait])?;
        // A step may end an outage.
        for step in during.iter().filter(|_| !must_fail) {
            tokio::time::sleep(Duration::from_millis(self.rng.u64(..100))).await;
            Box::pin(self.take(*step)).await?;
        }
        let ran = Ran::of(command).await?;
        self.history.note(&format!("{name}: {}", ran.text()));
        match ran.code {
            Some(0) if !must_fail => {
                self.history.count("backups");
                let (window, harms_before) = (first..self.model.moments.len(), self.model.harms.len());
                self.model.backups.push(Backup { name, window, harms_before, is_deleted: false });
                Ok(())
            }
            Some(1) if may_fail => {
                self.history.count("backups that failed for a reason");
                Ok(())
            }
            _ if must_fail => Err(ChaosError::broken(format!("a backup without a store: {}", ran.text()))),
            _ => Err(ChaosError::broken(format!("a backup failed without a reason: {}", ran.text()))),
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
        tokio::time::sleep(COMPACTED).await;
        self.read(TABLE, log).await
    }

    /// Begins a backup, and kills the command at a random moment.
    pub(super) async fn interrupt_backup(&mut self) -> Result<()> {
        self.history.note("begin a backup, and interrupt it");
        let command = self.site.spawn(&["backup", "--name", INTERRUPTED])?;
        let within = Duration::from_millis(self.rng.u64(..600));
        tokio::time::timeout(within, Ran::of(command)).await.ok().transpose().map(drop)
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
        objects.retain(|object| object.records.is_none() == (kind < 2));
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
pub(super) fn check_list(model: &Model, listed: &Listed) -> Vec<String> {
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
