//! Restores the jobs of a lost cluster, works them off, and compares the deliveries with what has happened there.
//!
//! | a restored queue must | a restored queue must not |
//! |---|---|
//! | deliver each job that no worker had accepted or rejected when the backup returned | deliver a job before its time, or during its back-off |
//! | deliver each rejected job whose letter is not restored | deliver a job whose accept was confirmed before the backup |
//! | list each other rejected job as a dead letter | deliver a job below its first unfinished one before the backup |

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::Deserialize;
use tidelog_client::{ConsumerOptions, QueueInfo, Record, Start, WorkerOptions};
use tidelog_messages::protocol::OffsetSpec;
use tidelog_wire::ids::Offset;
use tidelog_wire::lengths::wide;

use super::{BACKUPS, BUSY, CHANNEL, Fate, IDLE, JobId, Jobs, LETTERS, WAIT, now_ms, queues_of, settings};
use crate::disaster::kafka::retry;
use crate::disaster::world::{LostCluster, World, ensure_none};
use crate::error::{ChaosError, Result};
use crate::wait;

/// Longest time in which a group works off a channel.
const DRAINED: Duration = Duration::from_secs(90);

/// The nodes set it together with the dead-letter channel.
const PRINCIPAL: &str = "errors.deadletterqueue.principal";

/// A part of the output of `tidelog restore --json`.
#[derive(Debug, Deserialize)]
struct Report {
    complete: bool,
    share_groups: usize,
    may_lack_dead_letters: Option<String>,
}

/// What one group has found in a restored channel.
#[derive(Debug, Default)]
struct RestoredJobs {
    /// The end of each partition.
    ends: BTreeMap<u32, u64>,
    /// When each job was first delivered, in milliseconds since 1970.
    delivered: BTreeMap<JobId, i64>,
    /// The jobs that have a letter in the dead-letter channel.
    letters: BTreeSet<JobId>,
    /// The jobs that an operator can retry.
    dead_letters: BTreeSet<JobId>,
}

impl World<'_> {
    /// Checks the jobs that a restore of everything has returned. Then restores and checks their other states.
    pub(in crate::disaster) async fn restore_jobs(&mut self, jobs: &Jobs, lost: &LostCluster) -> Result<()> {
        let group =
            retry("describes a share group", async || self.site.client.admin().share_group(BUSY).await)
                .await?;
        let own = group
            .into_iter()
            .flat_map(|group| group.settings)
            .filter(|setting| setting.is_set && setting.name != PRINCIPAL);
        let own: Vec<_> = own.map(|setting| (setting.name, setting.value)).collect();

        if own != settings() {
            return Err(ChaosError::broken(format!("the share group {BUSY} has the settings {own:?}")));
        }

        let last = BACKUPS + 1;
        self.check_jobs(jobs, CHANNEL, LETTERS, last).await?;
        for number in 1..=BACKUPS {
            let backup = format!("jobs-{number}");
            let letters = self.restore_copy(lost, LETTERS, Some(&backup)).await?;
            let channel = self.restore_copy(lost, CHANNEL, Some(&backup)).await?;
            self.check_jobs(jobs, &channel, &letters, number).await?;
        }

        // Nothing has changed since the last backup.
        let channel = self.restore_copy(lost, CHANNEL, None).await?;
        self.check_jobs(jobs, &channel, LETTERS, last).await
    }

    /// Restores one channel under a new name, which it returns. Sometimes a first attempt is interrupted.
    async fn restore_copy(
        &mut self,
        lost: &LostCluster,
        channel: &str,
        backup: Option<&str>,
    ) -> Result<String> {
        let url = lost.store.url();
        let copy = format!("copy-{}", self.unique());
        let lost_at = lost.time_flag();
        let mut arguments = vec!["restore", "--from", &url, "--cluster", &lost.name, &lost_at];
        arguments.extend(["--channel", channel, "--as", &copy]);
        arguments.extend(backup.iter().flat_map(|name| ["--backup", name]));
        if channel == CHANNEL && self.rng.bool() {
            self.interrupt_restore(&arguments).await?;
        }

        let ran = self.site.run(&arguments).await?;
        let report: Option<Report> = ran.json();
        self.history.note(&format!("{}: {} {report:?}", arguments.join(" "), ran.text()));

        let expected = if channel == CHANNEL { (2, true) } else { (0, false) };
        match report {
            Some(Report { complete: true, share_groups, may_lack_dead_letters })
                if (share_groups, may_lack_dead_letters.is_some()) == expected =>
            {
                Ok(copy)
            }
            _ => Err(ChaosError::broken(format!("the restore of {channel} says {report:?}: {}", ran.text()))),
        }
    }

    /// Works off a copy of the jobs from the backup with this number, with both groups.
    async fn check_jobs(&mut self, jobs: &Jobs, channel: &str, letters: &str, backup: usize) -> Result<()> {
        let mut found = RestoredJobs { ends: self.ends(channel).await?, ..RestoredJobs::default() };
        found.letters = retry("serves dead letters", async || self.letters(letters).await).await?;
        found.dead_letters = retry("lists dead letters", async || self.dead_letters(channel).await).await?;

        let began = now_ms();
        for group in [BUSY, IDLE] {
            let far = jobs.fates.iter().filter(|((partition, offset), fate)| {
                (fate.is_far || fate.backs_off(group, backup)) && found.ends.get(partition) > Some(offset)
            });
            found.delivered = self.work_off(group, channel, wide(far.count())).await?;
            let violations = jobs.violations(group, backup, &found);
            ensure_none(
                violations.into_iter().map(|what| format!("{group} in {channel}: {what}")).collect(),
            )?;
        }

        self.history.count("restored queues that were worked off");
        if jobs
            .fates
            .iter()
            .any(|(place, fate)| found.delivered.contains_key(place) && fate.due > Some(began))
        {
            self.history.count("restored queues that waited for a delayed job");
        }
        Ok(())
    }

    async fn ends(&self, channel: &str) -> Result<BTreeMap<u32, u64>> {
        let client = &self.site.client;
        let mut ends = BTreeMap::new();
        let info = retry("knows a restored channel", async || client.channel(channel).await).await?;
        for log in info.partitions.iter().map(|partition| partition.log) {
            let end = async || client.offset_at(channel, log, OffsetSpec::Latest).await;
            ends.insert(log.partition.get(), retry("knows the end of a log", end).await?.get());
        }
        Ok(ends)
    }

    async fn letters(&self, channel: &str) -> Result<BTreeSet<JobId>> {
        let mut places = BTreeSet::new();
        for (partition, end) in self.ends(channel).await? {
            let consumer =
                self.site.client.consumer(channel, partition, Start::Earliest, ConsumerOptions::default());
            let mut consumer = consumer.await?;
            while consumer.position().get() < end {
                places.extend(consumer.poll().await?.records.iter().filter_map(place_in_letter));
            }
        }
        Ok(places)
    }

    async fn dead_letters(&self, channel: &str) -> Result<BTreeSet<JobId>> {
        let client = &self.site.client;
        let mut places = BTreeSet::new();
        for log in client.channel(channel).await?.partitions.iter().map(|partition| partition.log) {
            let mut from = Some(Offset::ZERO);
            while let Some(offset) = from {
                let page = client.admin().dead_letters(BUSY, channel, log, offset, u32::MAX, false).await?;
                places.extend(page.iter().map(|dead| (log.partition.get(), dead.offset.get())));
                from = page.last().map(|dead| dead.offset.plus(1));
            }
        }
        Ok(places)
    }

    /// Accepts jobs until only the `far` ones are left, which are never due.
    async fn work_off(&self, group: &str, channel: &str, far: u64) -> Result<BTreeMap<JobId, i64>> {
        let client = &self.site.client;
        let mut delivered = BTreeMap::new();
        // A worker would subscribe by itself, and hide that the restore has not.
        queues_of(client, group, channel).await?;

        let worker = client.worker(channel, WorkerOptions::new(group)).await?;
        let round = async || -> Result<()> {
            let taken = worker.take_within(1_000, WAIT).await?;
            for job in &taken {
                delivered.entry((job.log.partition.get(), job.record.offset.get())).or_insert_with(now_ms);
            }

            worker.accept(&taken).await?;
            let queues = queues_of(client, group, channel).await?;
            let left: u64 = queues.iter().map(QueueInfo::unfinished).sum();
            let is_done =
                left <= far && queues.iter().all(|queue| queue.unfinished() == queue.delayed + queue.waiting);
            if is_done { Ok(()) } else { Err(ChaosError::broken(format!("{queues:?}"))) }
        };
        wait::until(&format!("{group} works off {channel}"), DRAINED, Duration::ZERO, round).await?;
        Ok(delivered)
    }
}

/// The job that a dead letter names.
fn place_in_letter(letter: &Record) -> Option<JobId> {
    let text = |key: &str| {
        let header = letter.headers.iter().find(|header| header.key == key)?;
        std::str::from_utf8(header.value.as_ref()?).ok()
    };
    Some((text("__dlq.errors.partition")?.parse().ok()?, text("__dlq.errors.offset")?.parse().ok()?))
}

impl Fate {
    /// Whether the job waits for its back-off in the backup with this number.
    fn backs_off(&self, group: &str, backup: usize) -> bool {
        group == BUSY && self.postponed.is_some_and(|at| at < 2 * backup - 1)
    }
}

impl Jobs {
    /// What `group` should not have found in a restore of the backup with this number.
    fn violations(&self, group: &str, backup: usize, found: &RestoredJobs) -> Vec<String> {
        let is_busy = group == BUSY;
        let starts = self.starts.get(backup - 1).filter(|_| is_busy).unwrap_or(&self.idle_starts);
        let during = 2 * backup - 1;
        let mut violations = Vec::new();
        for (&place @ (partition, offset), fate) in &self.fates {
            let start = usize::try_from(partition).ok().and_then(|partition| starts.get(partition));
            let was_finished = Some(&offset) < start;
            let is_restored = found.ends.get(&partition) > Some(&offset);
            let may_be_finished = was_finished || is_busy && fate.ended.is_some_and(|ended| ended <= during);
            let what = match found.delivered.get(&place) {
                Some(at) if Some(*at) < fate.due => "is delivered before its time",
                Some(_) if was_finished => "is delivered again, although all jobs up to it were finished",
                Some(_) if is_busy && fate.accepted.is_some_and(|at| at < during) => {
                    "is delivered again, although it was accepted before the backup"
                }
                Some(_) if fate.backs_off(group, backup) => "is delivered during its back-off",
                Some(_) => continue,
                None if !is_restored && fate.appended.is_some_and(|at| at < during) => "is not restored",
                None if !is_restored || fate.is_far || fate.backs_off(group, backup) => continue,
                None if !may_be_finished => "was unfinished, and is not delivered",
                None if is_busy && fate.is_rejected && !found.letters.contains(&place) => {
                    "is finished, and has no dead letter"
                }
                None if is_busy && fate.is_rejected && !found.dead_letters.contains(&place) => {
                    "is given up, and cannot be retried"
                }
                None => continue,
            };
            violations.push(format!("job {partition}/{offset} {what}: {fate:?}"));
        }
        violations
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One partition. Before backup 1, job 0 was rejected and finished. Job 1 is delayed, and job 2 accepted after it.
    fn verdict(delivered: &[(u64, i64)], letters: &[u64], end: u64) -> Vec<String> {
        let job = Fate { appended: Some(0), ..Fate::default() };
        let fates = [
            Fate { ended: Some(0), is_rejected: true, ..job },
            Fate { due: Some(100), ..job },
            Fate { ended: Some(2), ..job },
        ];
        let fates = (0..).map(|offset| (0, offset)).zip(fates).collect();
        let found = RestoredJobs {
            ends: [(0, end)].into(),
            delivered: delivered.iter().map(|(offset, at)| ((0, *offset), *at)).collect(),
            letters: letters.iter().map(|offset| (0, *offset)).collect(),
            dead_letters: [(0, 0)].into(),
        };

        let violations =
            Jobs { fates, starts: vec![vec![1]], idle_starts: vec![0] }.violations(BUSY, 1, &found);
        violations.iter().map(|line| line.split(':').next().unwrap().to_owned()).collect()
    }

    #[test]
    fn each_broken_promise_is_a_violation() {
        assert_eq!(verdict(&[(1, 100), (2, 0)], &[0], 3), [""; 0]);
        assert_eq!(verdict(&[(1, 99), (2, 0)], &[0], 3), ["job 0/1 is delivered before its time"]);
        assert_eq!(verdict(&[(1, 100)], &[0], 3), ["job 0/2 was unfinished, and is not delivered"]);
        assert_eq!(verdict(&[(1, 100)], &[0], 2), ["job 0/2 is not restored"]);
        assert_eq!(verdict(&[(1, 100), (2, 0)], &[], 3), ["job 0/0 is finished, and has no dead letter"]);
        assert_eq!(
            verdict(&[(0, 0), (1, 100), (2, 0)], &[0], 3),
            ["job 0/0 is delivered again, although all jobs up to it were finished"]
        );
    }

    #[test]
    fn a_queue_must_remember_what_was_confirmed_behind_its_first_unfinished_job() {
        let violations = |fate: Fate, is_delivered: bool| {
            let delivered = is_delivered.then_some(((0, 0), 0)).into_iter().collect();
            let found = RestoredJobs {
                ends: [(0, 1)].into(),
                delivered,
                letters: [(0, 0)].into(),
                ..RestoredJobs::default()
            };
            let jobs = Jobs { fates: [((0, 0), fate)].into(), starts: vec![vec![0]], idle_starts: vec![0] };
            jobs.violations(BUSY, 1, &found).concat()
        };

        let ended = Fate { appended: Some(0), ended: Some(0), ..Fate::default() };
        assert!(violations(Fate { accepted: Some(0), ..ended }, true).contains("accepted before the backup"));
        assert_eq!(violations(Fate { accepted: Some(1), ..ended }, true), "");
        assert!(violations(Fate { is_rejected: true, ..ended }, false).contains("cannot be retried"));
        let postponed = Fate { postponed: Some(0), ended: None, ..ended };
        assert!(violations(postponed, true).contains("during its back-off"));
        assert_eq!(violations(postponed, false), "");
    }
}
