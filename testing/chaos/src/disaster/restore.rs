//! Restores a lost cluster into the running one, with the mishaps of a real restore, and checks it.
//!
//! 1. A client may write to the new cluster first: to a channel of its own, or to one with the name
//!    of a lost channel. The restore must leave both alone.
//! 2. If the archive has several clusters, a restore must refuse to choose.
//! 3. The operator may interrupt the restore, and repeat it.

use std::time::Duration;

use tokio::time::Instant;

use super::backups::check_list;
use super::check::{ExpectedRestore, Report};
use super::model::{Observation, RETENTION_RECORDS};
use super::site::{BackupList, CommandOutput};
use super::world::{LostCluster, World, ensure_none};
use crate::error::{ChaosError, Result};

/// Time in which every node applies what a restore has changed.
const SETTLED: Duration = Duration::from_secs(2);

impl World<'_> {
    pub(super) async fn restore(&mut self, lost: &mut LostCluster) -> Result<()> {
        let backups: Vec<_> = lost.model.backups.iter().filter(|backup| !backup.is_deleted).collect();
        let backup = self.rng.choice(backups).filter(|_| self.rng.bool()).cloned();
        let url = lost.store.url();
        let archived = lost.store.segments(&lost.name);
        if self.rng.bool() {
            self.write_early().await?;
        }
        if !lost.model.backups.is_empty() {
            let listed: BackupList =
                self.site.ask(&["backup", "list", "--from", &url, "--cluster", &lost.name]).await?;
            ensure_none(check_list(&lost.model, &listed))?;
        }

        let lost_at = lost.time_flag();
        let mut arguments = vec!["restore", "--from", &url, &lost_at];
        arguments.extend(backup.iter().flat_map(|backup| ["--backup", &backup.name]));
        if lost.store.clusters().iter().any(|name| *name != self.site.name && *name != lost.name) {
            self.restore_without_cluster(&arguments).await?;
            arguments.extend(["--cluster", &lost.name]);
        }

        let mishap = self.rng.u8(..8);
        let began = Instant::now();
        match mishap {
            0 | 1 => self.interrupt_restore(&arguments).await?,
            2 => self.restore_onto_other_records(lost, &arguments).await?,
            _ => {}
        }

        self.history.note(&arguments.join(" "));
        self.history.count(if backup.is_some() {
            "restores of a backup"
        } else {
            "restores of the newest state"
        });

        let report = self
            .result(&self.site.run(&arguments).await?, ExpectedRestore::new(&lost.model, backup.as_ref()))?;
        let mut check = |observed: &Observation| {
            lost.model.age_copies();
            let mut expected = ExpectedRestore::new(&lost.model, backup.as_ref());
            expected.is_repeated = mishap <= 2;
            expected.check(&report, &self.restored_part(observed), &archived)
        };

        let mut observed = self.site.observe(&self.passwords).await?;
        if !check(&observed).is_empty() {
            // The node that has answered may have been behind.
            tokio::time::sleep(SETTLED).await;
            observed = self.site.observe(&self.passwords).await?;
            ensure_none(check(&observed))?;
        }

        self.read_all().await?;
        self.model.adopt(observed, &lost.model, began);
        Ok(())
    }

    /// Runs a restore that has no reason to be incomplete.
    pub(super) async fn must_restore(&mut self, lost: &LostCluster, arguments: &[&str]) -> Result<()> {
        let url = lost.store.url();
        let ran = self
            .site
            .run(
                &[&["restore", "--from", &url, "--cluster", &lost.name, &lost.time_flag()], arguments]
                    .concat(),
            )
            .await?;

        let text = format!("restore {}: {} {:?}", arguments.join(" "), ran.text(), ran.json::<Report>());
        self.history.note(&text);
        if ran.code == Some(0) { Ok(()) } else { Err(ChaosError::broken(text)) }
    }

    /// Writes to a new channel, whose archiving and retention must not touch the lost cluster's objects.
    async fn write_early(&mut self) -> Result<()> {
        let name = format!("early-{}", self.unique());
        self.history.count("writes before the restore");
        self.create(&name, 2, &[(RETENTION_RECORDS, "30")]).await?;
        for _ in 0..2 {
            for (channel, log) in self.model.current_logs() {
                self.append_to(&channel, log).await?;
            }
            self.back_up(&[]).await?;
        }
        Ok(())
    }

    async fn restore_without_cluster(&mut self, arguments: &[&str]) -> Result<()> {
        self.history.note("restore without the name of a cluster");
        self.history.count("archives with several lost clusters");
        let ran = self.site.run(arguments).await?;
        if ran.code == Some(1) && ran.json::<Report>().is_none() {
            return Ok(());
        }
        Err(ChaosError::broken(format!("a restore has chosen one of several clusters: {}", ran.text())))
    }

    pub(super) async fn interrupt_restore(&mut self, arguments: &[&str]) -> Result<()> {
        self.history.note("begin a restore, and interrupt it");
        let within = Duration::from_millis(self.rng.u64(50..800));
        match tokio::time::timeout(within, self.site.run(arguments)).await {
            Ok(ran) => self.history.note(&format!("it has ended before: {}", ran?.text())),
            Err(_) => self.history.count("interrupted restores"),
        }
        Ok(())
    }

    /// A client creates a lost channel again, and writes to it. The operator deletes it after a restore.
    async fn restore_onto_other_records(&mut self, lost: &LostCluster, arguments: &[&str]) -> Result<()> {
        let Some((name, channel)) = self.rng.choice(&lost.model.now.channels) else { return Ok(()) };
        self.history.count("restores onto a channel with other records");
        self.create(name, u32::try_from(channel.logs.len()).unwrap_or(1), &[]).await?;

        let mut logs = self.model.current_logs();
        logs.retain(|(channel, _)| channel == name);
        for (channel, log) in &logs {
            self.append_to(channel, *log).await?;
        }

        let ran = self.site.run(arguments).await?;
        self.history.note(&format!("restore onto {name}: {}", ran.text()));
        for (channel, log) in &logs {
            self.read(channel, *log).await?;
        }
        self.delete(name).await
    }

    /// The result that a restore has printed. Without one, it has to have restored nothing.
    fn result(&mut self, ran: &CommandOutput, expected: ExpectedRestore<'_>) -> Result<Report> {
        let report: Option<Report> = ran.json();
        self.history.note(&format!("{} {report:?}", ran.text()));
        let report = match (report, ran.code) {
            (Some(report), Some(code)) if code == i32::from(!report.complete) => report,
            (None, Some(1)) if expected.may_fail() => {
                self.history.count("restores that could not begin");
                Report { missing: vec![ran.text()], ..Report::default() }
            }
            (report, _) => {
                let complete = report.map(|report| report.complete);
                return Err(ChaosError::broken(format!(
                    "a restore with the result {complete:?} has {}",
                    ran.text()
                )));
            }
        };

        self.history.count(if report.complete {
            "restores that were complete"
        } else {
            "restores that were incomplete"
        });
        if report.partitions.iter().any(|log| !log.lost.is_empty()) {
            self.history.count("restores that listed lost records");
        }
        if report.partitions.iter().any(|log| !log.removed.is_empty()) {
            self.history.count("restores that listed removed records");
        }
        Ok(report)
    }

    /// `observed` without the channels that clients have created before the restore.
    fn restored_part(&self, observed: &Observation) -> Observation {
        let mut part = observed.clone();
        part.state.channels.retain(|name, _| !self.model.now.channels.contains_key(name));
        part
    }
}
