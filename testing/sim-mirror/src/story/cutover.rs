//! Promotion, failover, and the ways back, each with its checks.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join;
use tidelog_engine::storage::sim_disk::Crash;
use tidelog_messages::protocol::{
    FAILOVER_GAP, JobOutcome, MirrorConcernKind, MirrorRequest, MirrorStatus, PromotedLog, TailDestination,
};
use tidelog_operations::mirror;
use tidelog_state::command::Command;
use tidelog_state::mirrors::SourceFetch;
use tidelog_state::outcome::Outcome;
use tidelog_wire::ids::{Offset, TimestampMs};

use super::oracles::check_epochs;
use super::{KEYS, PATTERN, PLAIN, Story, start};
use crate::Place;
use crate::cluster::Cluster;
use crate::commands::MIRROR;
use crate::contents::Contents;
use crate::journal::CoverageEvent;
use crate::ledger::{Fate, foreign_batch};
use crate::source::{Product, placed};

/// What a promotion or a failover has stated about each partition.
pub(super) type Promotions = BTreeMap<Place, PromotedLog>;

/// A deposed leader of a source may report its old end for this long.
const STALE_MS: i64 = 4_000;

/// The timestamps of the committed records from an offset on.
fn committed_from(log: &Contents, from: u64) -> Vec<TimestampMs> {
    log.committed
        .range(from..)
        .filter_map(|offset| log.records.get(offset))
        .map(|record| record.timestamp)
        .collect()
}

impl Story<'_> {
    /// Stops the writes in the middle of the load, promotes with faults, and moves the clients.
    pub(super) async fn promote(&self) -> Promotions {
        let source = self.home();
        let copy = self.standby();
        self.start_clients();
        self.faults.is_on.set(self.one_in(2));
        source.behaviour().holds_fetches = self.one_in(3);

        let stalls = source.shape.product != Product::Tidelog && self.one_in(2);
        let stalled = stalls.then(|| self.stall_followers()).flatten();
        self.time.pass(self.between(0, 2_000)).await;
        self.loses_answers.set(source.shape.product != Product::Tidelog || self.one_in(2));
        self.time.pass(1_200).await;
        if source.shape.product == Product::Tidelog {
            self.fence(source).await;
        }

        self.stop(&[&self.consumers, &self.watchers]).await;
        self.transactors.is_on.set(false);
        let release = async {
            self.time.pass(self.between(0, 4_000)).await;
            source.behaviour().holds_fetches = false;
            if let Some((_, log)) = stalled {
                self.time.pass(self.between(0, 20_000)).await;
                source.behaviour().log(log).resume_followers();
            }
        };

        // The command dies at any point, most often near its decision.
        let life_ms = if self.one_in(4) { 10_400 - self.between(0, 100).pow(2) } else { 60_000 };
        let (first, ()) = join(self.time.within(life_ms, copy.try_promote()), release).await;
        self.stop(&[&self.faults, &self.transactors]).await;
        match &first {
            None => self.journal.note(CoverageEvent::PromotionInterrupted, &life_ms),
            Some(Err(problems)) => self.journal.note(CoverageEvent::PromotionRefused, problems),
            Some(Ok(_)) => {}
        }

        let status = match first {
            Some(Ok(status)) => status,
            Some(Err(_)) | None => {
                self.time.until("a complete copy is promoted", async || self.promote_again().await).await
            }
        };

        let promotions = self.promotions(&status);
        self.journal.note(CoverageEvent::Promoted, &promotions);
        for place in self.places() {
            let mut theirs = source.read(place).await;
            let mut own = copy.read(place).await;
            // Retention runs on both sides now.
            let start = if self.settings.has_retention { own.start.max(theirs.start) } else { 0 };
            own.trim(start);
            theirs.trim(start);

            let difference = own.difference(&theirs, place.0 == KEYS);
            let stated = promotions.get(&place).and_then(|log| log.end);
            assert!(difference.is_none(), "promote loses nothing: {place:?}: {difference:?}");
            assert!(
                stated == Some(Offset(own.end)),
                "promote states the ends: {place:?} ends at {}, not {stated:?}",
                own.end
            );
        }

        if !self.settings.has_retention || !self.settings.has_queue {
            let groups = self.compare_groups().await;
            assert!(groups.is_ok(), "promote loses nothing: {groups:?}");
        }
        self.move_clients(&promotions).await;
        promotions
    }

    async fn promote_again(&self) -> Result<MirrorStatus, String> {
        if !self.standby().status().await.concerns.is_empty() {
            self.converge().await;
        }
        self.standby().try_promote().await
    }

    /// Fails over while the source takes records, and moves the clients.
    pub(super) async fn fail_over(&self) -> Promotions {
        let source = self.home();
        let copy = self.standby();
        for place in self.places() {
            copy.read(place).await;
        }

        self.start_clients();
        self.faults.is_on.set(self.one_in(2));
        self.time.pass(self.between(0, 2_000)).await;
        self.loses_answers.set(self.one_in(3));
        self.stop(&[&self.watchers]).await;
        self.time.pass(self.between(0, 1_000)).await;
        source.behaviour().is_cut = self.one_in(2);
        source.behaviour().holds_fetches = self.one_in(2);
        self.time.pass(self.between(0, 2_500)).await;

        // After a small gap, a retry can get the same offset on both sides. `copy-tail` then refuses the topic.
        let needs_gap = self.settings.returns && source.shape.product != Product::Tidelog;
        let gap =
            self.pick(&[FAILOVER_GAP, FAILOVER_GAP, 3, 0]).filter(|_| !needs_gap).unwrap_or(FAILOVER_GAP);
        let promotions = self.promotions(&copy.fail_over(gap).await);
        self.journal.note(CoverageEvent::FailedOver, &(gap, &promotions));
        source.behaviour().holds_fetches = false;
        self.loses_answers.set(true);
        self.stop(&[&self.faults, &self.transactors, &self.consumers]).await;

        for place in self.places() {
            let stated = promotions.get(&place).copied().unwrap_or_default();
            let own = copy.read(place).await;
            let lowest = stated.source_end.max(stated.end).map(|end| end.plus(gap));
            let is_above = stated.first_new == Some(Offset(own.end))
                && stated.first_new >= lowest
                && own.stable == own.end;
            assert!(
                is_above,
                "new records begin above the gap: {place:?} is stable to {} of {}: {stated:?}",
                own.stable, own.end
            );
            if self.is_in_ledger(place) {
                self.accept_loss(place, &stated, &own);
            }
        }

        self.move_clients(&promotions).await;
        promotions
    }

    /// Takes from the ledger what a failover has stated as lost. All else must be in the copy.
    fn accept_loss(&self, place: Place, stated: &PromotedLog, copy: &Contents) {
        // The stated time has a margin for deposed leaders. It must not hide other mistakes.
        let stale_ms = if self.home().shape.nodes > 1 { STALE_MS } else { 0 };
        let slack_ms = stale_ms + self.believed_ahead_ms.get() - tidelog_mirror::DEPOSED_MS_MAX;
        let complete_at = stated.complete_at;
        for sent in self.ledger.borrow_mut().sent.values_mut().filter(|sent| sent.place == place) {
            let Some(at) = sent.acknowledged else { continue };
            if Some(Offset(at.offset)) >= stated.end {
                let is_stated = Some(Offset(at.offset)) < stated.source_end
                    || complete_at.is_none_or(|complete_at| at.time.get() + slack_ms >= complete_at.get());
                assert!(is_stated, "the stated loss covers the real one: {sent:?} is lost: {stated:?}");
                self.journal.note(CoverageEvent::RecordsLost, &(place, at.offset));
                sent.acknowledged = None;
            } else if sent.fate == Fate::Committed
                && stated.aborted > 0
                && !copy.committed.contains(&at.offset)
            {
                sent.fate = Fate::Unknown;
            }
        }
    }

    fn promotions(&self, status: &MirrorStatus) -> Promotions {
        let stated = |place: Place| {
            let promotion =
                status.channels.iter().find(|channel| channel.name == place.0)?.promotion.as_ref()?;
            Some((place, *promotion.logs.get(usize::try_from(place.1).ok()?)?))
        };
        self.places().into_iter().filter_map(stated).collect()
    }

    async fn fence(&self, cluster: &Cluster) {
        let topics = self.topics.borrow().clone();
        for topic in topics.keys() {
            cluster.configure(topic, &[("read.only", "true")]).await;
        }
    }

    /// The clients continue on the promoted cluster. Afterwards it must have each acknowledged record once.
    async fn move_clients(&self, promotions: &Promotions) {
        self.sides.set((self.standby(), self.home()));
        self.commits.borrow_mut().iter_mut().for_each(Vec::clear);
        if self.settings.returns && self.settings.has_retention {
            for cluster in [self.home(), self.standby()] {
                cluster.configure(PLAIN, &[("retention.records", "-1")]).await;
            }
        }

        self.propose_late_copy().await;
        self.loses_answers.set(false);
        self.start_clients();
        self.faults.is_on.set(self.one_in(3));
        self.time.pass(2_500).await;
        self.calm_down().await;

        for (place, stated) in promotions {
            let log = self.home().read(*place).await;
            check_epochs(*place, &log);
            let epochs = |is_copied: bool| {
                let batches = log.data().filter(move |batch| (batch.base_offset() < stated.end) == is_copied);
                batches.map(|batch| batch.header().leader_epoch)
            };
            let copied = epochs(true).max();
            let own = epochs(false).min().unwrap_or(log.epoch);

            assert!(
                copied < Some(own),
                "a log's own epoch is above its copies: {place:?} has {own} after {copied:?}"
            );
            if self.is_in_ledger(*place) {
                self.ledger.borrow().check_records(*place, &log);
                if place.0 != KEYS {
                    self.ledger.borrow().check_complete(*place, &log);
                }
            }
        }
    }

    /// The mirror must report records behind the promotion point at its source, and only those.
    pub(super) async fn check_watch(&self, promotions: &Promotions) {
        let mut written = Vec::new();
        for (place, stated) in promotions {
            let source = self.standby().read(*place).await;
            written.extend((Some(Offset(source.end)) > stated.end).then_some(*place));
        }

        let is_reported = async || {
            let status = self.home().status().await;
            status
                .concerns
                .iter()
                .any(|one| one.kind == MirrorConcernKind::SourceWritten)
                .then_some(())
                .ok_or(status.problems)
        };

        if !self.settings.fails_over {
            assert!(is_reported().await.is_err(), "the watch raises no false alarm: {written:?}");
        } else if written.iter().any(|place| self.is_in_ledger(*place)) && self.one_in(3) {
            self.time.until("the watch reports a written source", is_reported).await;
            self.journal.note(CoverageEvent::SourceWritten, &written);
        }
    }

    /// The proposal of a copier that was slow just after it had read the log end.
    async fn propose_late_copy(&self) -> Option<()> {
        let (log, leader) = self.home().leader(self.any_place(&[PLAIN])?)?;
        let (end, chain) = leader.handle.reader(log)?.end_and_chain();
        let group = leader.handle.catalogue().channel_of(log.generation)?.group(log.partition)?;
        let command = Command::Mirror {
            log,
            append_time: leader.broker.time(),
            copy: Box::new(SourceFetch { end, chain, source_end: end.plus(1), ..SourceFetch::default() }),
            batches: placed(&foreign_batch(1)?, end.get().cast_signed(), 0)?.bytes().clone(),
        };

        let outcome = leader.handle.submit(group, command, Duration::from_secs(2)).await.ok()?;
        assert!(matches!(outcome, Outcome::Refused(_)), "a writable log takes no copy: {outcome:?}");
        self.journal.note(CoverageEvent::LateCopy, &log);
        Some(())
    }

    /// The old cluster becomes the copy. After a promotion it adopts its channels. After a failover it first saves what
    /// the new cluster lacks.
    pub(super) async fn return_to_tidelog(&self, promotions: &Promotions) {
        let old = self.standby();
        self.fence(old).await;
        let mut before = BTreeMap::new();
        for place in promotions.keys() {
            before.insert(*place, self.read_stable(old, *place).await);
        }

        let refused = old.create_mirror(PATTERN, true).await.not_adopted;
        let status = old.status().await;
        let mut left = self.topics.borrow().clone();
        left.retain(|topic, _| status.channels.iter().all(|channel| channel.name != *topic));
        if self.settings.fails_over && left.contains_key(PLAIN) {
            self.save_lost(&before).await;
        }

        // Compaction and trims can remove the last common batch, which is the proof.
        let has_proof = !self.settings.has_retention
            && before.iter().all(|(place, log)| place.0 != PLAIN || !log.records.is_empty());
        assert!(
            self.settings.fails_over || !has_proof || !left.contains_key(PLAIN),
            "a promoted source is adopted: {refused:?}"
        );
        if !left.contains_key(PLAIN) {
            self.journal.note(CoverageEvent::Adopted, &left);
        }

        if !left.is_empty() {
            let request = MirrorRequest::Recopy {
                name: MIRROR.to_owned(),
                accept_loss: !(self.settings.fails_over && left.contains_key(PLAIN)),
                topics: left.into_keys().map(str::to_owned).collect(),
            };
            let recopied = self
                .time
                .until("saved channels are copied anew", async || old.mirror(request.clone()).await)
                .await;
            self.journal.note(CoverageEvent::Recopied, &recopied);
        }

        self.first_starts.borrow_mut().clear();
        self.start_clients();
        start(&[&self.faults]);
        self.time.pass(2_000).await;
        self.calm_down().await;
        self.converge().await;
        if self.one_in(4) {
            Box::pin(self.promote()).await;
        }
    }

    /// Each committed record of the old cluster must be in the new one, under its name or with the prefix.
    async fn save_lost(&self, before: &BTreeMap<Place, Contents>) {
        self.copy_tail(self.standby(), "lost.").await;
        for (place, old) in before.iter().filter(|((topic, _), _)| *topic == PLAIN) {
            let kept = self.home().read(*place).await;
            let mut lost = BTreeSet::from_iter(committed_from(old, kept.start));
            for time in committed_from(&kept, 0) {
                lost.remove(&time);
            }

            if !lost.is_empty() {
                let saved = committed_from(&self.home().read(("lost.m-plain", place.1)).await, 0);
                let is_saved = |time: &TimestampMs| saved.iter().filter(|saved| *saved == time).count() == 1;
                assert!(
                    lost.iter().all(is_saved),
                    "copy-tail stores each record once: {place:?} has lost {lost:?}, and saved {saved:?}"
                );
                self.journal.note(CoverageEvent::TailCopied, &(place, lost.len()));
            }
        }
    }

    /// Kafka must get exactly the committed records behind the promotion point, in their order.
    pub(super) async fn return_to_kafka(&self, promotions: &Promotions) {
        let new = self.home();
        let kafka = self.standby();
        let mut tails = Vec::new();
        self.fence(new).await;
        for (place, stated) in promotions {
            let tail =
                committed_from(&self.read_stable(new, *place).await, stated.end.unwrap_or_default().get());
            tails.push((*place, self.read_stable(kafka, *place).await.end, tail));
        }

        self.copy_tail(new, "").await;
        for (place, end, tail) in tails.into_iter().filter(|((topic, _), ..)| *topic != KEYS) {
            let found = committed_from(&kafka.read(place).await, end);
            assert!(
                found == tail,
                "copy-tail stores each record once: {place:?} has got {found:?}, not {tail:?}"
            );
            self.journal.note(CoverageEvent::TailCopied, &(place, tail.len()));
        }
    }

    /// Repeats `copy-tail` or `failback` until it succeeds, while answers get lost and a node may crash.
    async fn copy_tail(&self, from: &Cluster, prefix: &str) {
        let client = from.tool.client();
        let to = TailDestination { to: MIRROR.to_owned(), prefix: prefix.to_owned() };
        for cluster in [self.home(), self.standby()] {
            cluster.behaviour().is_unreliable = true;
        }

        let is_done = |report: &mirror::JobReport| {
            let mut report = report.clone();
            // It rightly fails if tombstones of the tail have expired.
            report
                .partitions
                .retain(|one| one.channel != KEYS || !prefix.is_empty() || !self.settings.has_short_deadline);
            report.outcome() == JobOutcome::Ok
        };

        let attempt = async || {
            let result = match prefix.is_empty() && self.one_in(2) {
                true => from.failback().await,
                false => Box::pin(mirror::copy_tail(&client, MIRROR, &to, self.time.now_ms(), &()))
                    .await
                    .map_err(|error| error.to_string()),
            };
            match result {
                Ok(report) if is_done(&report) => Ok(()),
                other => Err(format!("{other:?}")),
            }
        };

        let crash = async {
            self.time.pass(self.between(0, 400)).await;
            let cluster = self.pick(&[self.home(), self.standby()]).filter(|_| self.one_in(2))?;
            let node = self.between(0, cluster.shape.nodes - 1);
            self.journal.note(CoverageEvent::Crash, &(cluster, node));
            cluster.kill(node, Crash::LoseUnsynced);
            cluster.start(node);
            Some(())
        };
        join(self.time.until("copy-tail succeeds", attempt), crash).await;
    }

    /// Reads a log once it has no open transaction.
    async fn read_stable(&self, cluster: &Cluster, place: Place) -> Contents {
        let read = async || Some(cluster.read(place).await).filter(|log| log.stable == log.end).ok_or(place);
        self.time.until("transactions end", read).await
    }
}
