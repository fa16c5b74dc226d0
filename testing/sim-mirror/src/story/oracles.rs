//! Judges the copies of a source that takes no records, and compares `verify` with that judgement.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_messages::protocol::{
    AccessRequest, Answer, CopyState, JobOutcome, MirrorRequest, MirrorStatus, Request,
};
use tidelog_operations::mirror::JobReport;

use super::{BILLING, EXTRA, JOBS, KEYS, PLAIN, Story, rules_of_reader};
use crate::Place;
use crate::cluster::Cluster;
use crate::commands::{MIRROR, state_in};
use crate::contents::Contents;
use crate::journal::CoverageEvent;

/// A copy that will not change without an operator.
#[derive(Debug)]
struct SettledCopy {
    state: CopyState,
    difference: Option<String>,
}

fn outcome_in(report: &JobReport, (topic, partition): Place) -> Option<JobOutcome> {
    let found = report.partitions.iter().find(|one| one.channel == topic && one.partition == partition);
    found.map(|one| one.result.outcome)
}

/// Clients start again at offset 0 if leader epochs fall.
pub(super) fn check_epochs(place: Place, log: &Contents) {
    let epochs: Vec<i32> = log.data().map(|batch| batch.header().leader_epoch).chain([log.epoch]).collect();
    assert!(epochs.is_sorted(), "leader epochs never fall: {place:?} has {epochs:?}");
}

/// A copy may keep records that its source has lost, but none of the source's later ones may follow them.
fn check_one_history(place: Place, copy: &Contents, source: &Contents) {
    let is_shared = |offset: &&u64| copy.records.get(offset) == source.records.get(offset);
    let mixed = copy.records.keys().skip_while(is_shared).find(is_shared);
    assert!(mixed.is_none(), "a copy has one history: {place:?} continues with another one at {mixed:?}");
}

impl Story<'_> {
    /// Whether the copy of a topic has a reason to halt, or to be unproven.
    pub(super) fn may_halt(&self, topic: &str) -> bool {
        topic == EXTRA && self.is_rewritten.get() || topic == KEYS && self.settings.has_short_deadline
    }

    /// The offsets of a rewritten topic do not follow from the ledger.
    pub(super) fn is_in_ledger(&self, (topic, _): Place) -> bool {
        topic != EXTRA || !self.is_rewritten.get()
    }

    /// Waits until each copy is equal to its source and verified. As an operator would, it copies wrong ones anew.
    pub(super) async fn converge(&self) {
        self.time.until("each copy converges, or says why not", async || self.audit().await).await;
        self.journal.note(CoverageEvent::Verified, &self.standby());
    }

    async fn audit(&self) -> Result<(), String> {
        let copy = self.standby();
        let mut all = BTreeMap::new();
        let status = copy.status().await;
        for place in self.places() {
            all.insert(place, self.judge(place, &status).await?);
        }

        let needs_recopy = |one: &SettledCopy| one.difference.is_some() || one.state == CopyState::Halted;
        let wrong: BTreeSet<_> = all
            .iter()
            .filter(|(_, one)| needs_recopy(one))
            .map(|((topic, _), _)| (*topic).to_owned())
            .collect();

        if wrong.is_empty() {
            self.compare_groups()
                .await
                .map_err(|difference| format!("{difference}; {:?}", status.problems))?;
        }

        let report = copy.verify().await?;
        for (place, one) in &all {
            let outcome = outcome_in(&report, *place);
            if let Some(difference) = &one.difference {
                assert!(
                    outcome != Some(JobOutcome::Ok),
                    "verify finds a wrong copy: {place:?}: {difference}"
                );
                self.journal.note(CoverageEvent::WrongCopyFound, &(place, difference));
            } else if self.is_in_ledger(*place) && one.state != CopyState::Halted {
                assert!(
                    outcome != Some(JobOutcome::Different),
                    "verify raises no false alarm: {place:?}: {report:?}"
                );
                self.journal.note(CoverageEvent::EqualCopy, place);
            }
        }

        if wrong.is_empty() {
            return (report.outcome() == JobOutcome::Ok).then_some(()).ok_or_else(|| format!("{report:?}"));
        }

        copy.mirror(MirrorRequest::Recopy {
            name: MIRROR.to_owned(),
            topics: wrong.iter().cloned().collect(),
            accept_loss: false,
        })
        .await?;
        self.journal.note(CoverageEvent::Recopied, &wrong);
        Err(format!("{all:?}; {:?}", status.problems))
    }

    /// Checks one copy. Fails while the mirror still has work with it.
    async fn judge(&self, place: Place, status: &MirrorStatus) -> Result<SettledCopy, String> {
        let state = state_in(status, place);
        let problems = &status.problems;
        // Nobody knows when an adopted log was complete, so each gap is a cause for doubt.
        let has_gaps =
            self.standby().name == self.world.old.name && (self.settings.fails_over || place.0 == KEYS);
        let may_be_unproven = has_gaps || place.0 == KEYS && self.was_reassigned.get();
        let has_doubt = state == CopyState::Halted || state == CopyState::Unproven && !may_be_unproven;
        assert!(
            !has_doubt || self.may_halt(place.0),
            "no copy halts without a cause: {place:?} is {state:?}: {problems:?}"
        );

        let copy = self.standby().try_read(place).await.map_err(|error| format!("{error}; {problems:?}"))?;
        let source = self.home().try_read(place).await?;
        match self.is_in_ledger(place) {
            true => self.ledger.borrow().check_records(place, &copy),
            false => check_one_history(place, &copy, &source),
        }

        check_epochs(place, &copy);
        let difference = copy.difference(&source, place.0 == KEYS);
        let has_arrived = (copy.stable, copy.end) == (source.end, source.end);
        if state == CopyState::Halted {
            self.journal.note(CoverageEvent::Halted, &(place, problems));
        } else if state == CopyState::Unproven && has_arrived {
            self.journal.note(CoverageEvent::Unproven, &place);
        } else if state != CopyState::Following || !has_arrived || difference.is_some() {
            return Err(format!("{place:?} is {state:?}: {difference:?}; {problems:?}"));
        } else if copy.records.len() != source.records.len() {
            self.journal.note(CoverageEvent::CompactedCopy, &place);
        }
        Ok(SettledCopy { state, difference })
    }

    /// Compares the offsets of the consumer group, the starts of the queues, and the rule of the reader.
    pub(super) async fn compare_groups(&self) -> Result<(), String> {
        let source = self.home();
        let copy = self.standby();
        let commits = async |of: &Cluster| {
            self.time.until("offsets can be read", async || of.commits(BILLING).await.ok_or(of.name)).await
        };
        let theirs = commits(source).await;
        let own = commits(copy).await;

        // An adopted channel keeps a commit that a failover has lost.
        if theirs.iter().any(|(place, commit)| own.get(place) != Some(commit)) {
            return Err(format!("the commits are {own:?}, at the source {theirs:?}"));
        }
        if self.settings.has_queue {
            let starts = async |of: &Cluster| {
                self.time.until("queues can be read", async || queue_starts(of).await.ok_or(of.name)).await
            };
            let theirs = starts(source).await;
            let own = starts(copy).await;

            // The same holds for a queue that was never copied.
            let is_lost = theirs.is_empty() && self.settings.fails_over && copy.name == self.world.old.name;
            if own != theirs && !is_lost {
                return Err(format!("the queues start at {own:?}, at the source at {theirs:?}"));
            }
            self.journal.note(CoverageEvent::QueueCopied, &own);
        }

        let rules = copy.done(Request::Access(AccessRequest::Acls)).await;
        if !matches!(&rules, Answer::Acls(rules) if rules_of_reader().iter().all(|rule| rules.contains(rule)))
        {
            return Err(format!("the rules are {rules:?}"));
        }
        self.journal.note(CoverageEvent::RuleCopied, &copy);
        Ok(())
    }

    /// A copy that is only behind, or cannot be read, does not differ.
    pub(super) async fn verify_under_load(&self) -> Option<()> {
        let report = self.time.within(4_000, self.standby().verify()).await?.ok()?;
        for one in report.partitions.iter().filter(|one| !self.may_halt(&one.channel)) {
            assert!(one.result.outcome != JobOutcome::Different, "verify raises no false alarm: {one:?}");
        }
        self.journal.note(CoverageEvent::VerifiedUnderLoad, &report.outcome());
        Some(())
    }

    /// Lets the source answer with another batch in the middle of a log, which only `verify` reads again.
    pub(super) async fn verify_forgery(&self) -> Option<()> {
        let place = self.any_place(&[PLAIN]).filter(|_| !self.settings.has_retention)?;
        let source = self.home().read(place).await;
        let mut bases: Vec<i64> = source.data().map(|batch| batch.header().base_offset).collect();
        bases.pop();

        let base = self.pick(&bases)?;
        self.home().behaviour().forged = Some((source.log, base));
        let report = self.standby().verify().await;
        self.home().behaviour().forged = None;

        let is_equal = async || {
            let again = self.standby().verify().await?;
            let outcome = outcome_in(&again, place).filter(|outcome| *outcome <= JobOutcome::Behind);
            outcome.ok_or_else(|| format!("{again:?}"))
        };
        self.time.until("verify ends its own halt", is_equal).await;

        let outcome = outcome_in(&report.ok()?, place);
        assert!(outcome != Some(JobOutcome::Ok), "verify finds a wrong copy: {place:?} differs at {base}");
        (outcome == Some(JobOutcome::Different))
            .then(|| self.journal.note(CoverageEvent::WrongCopyFound, &(place, base)))
    }
}

/// The first job of each partition that its queue has not finished.
async fn queue_starts(cluster: &Cluster) -> Option<BTreeMap<u32, u64>> {
    let described = cluster
        .coordinator(JOBS)?
        .run(|broker| async move { Box::pin(broker.queues().describe(JOBS)).await });
    let Some(info) = described.await.ok()?.ok()? else { return Some(BTreeMap::new()) };
    let mut starts = BTreeMap::new();

    for queue in &info.queues {
        let partition = queue.log.partition.get();
        let log = cluster.try_read((PLAIN, partition)).await.ok()?;
        starts.extend(log.committed.range(queue.start.get()..).next().map(|first| (partition, *first)));
    }
    info.unknown.is_empty().then_some(starts)
}
