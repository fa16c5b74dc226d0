//! The clients of a run. Producers and consumers use the writable cluster, and move with it. Watchers use the copy.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use tidelog_broker::{AcknowledgedBatch, Isolation, OffsetQuery, Protocol, TransactionSession, Worker};
use tidelog_messages::protocol::{self, AcknowledgeType, Answer, Request, TakeRequest};
use tidelog_sim::UnlimitedBudget;
use tidelog_wire::batch::ProducerStamp;
use tidelog_wire::ids::{LogId, ProducerEpoch};
use tidelog_wire::records::TransactionEnd;

use super::{BILLING, EXTRA, JOBS, KEYS, PLAIN, Story};
use crate::Place;
use crate::cluster::Cluster;
use crate::commands::Connections;
use crate::contents::{fetch_from, records_of};
use crate::journal::CoverageEvent;
use crate::ledger::{Acknowledgement, Fate, foreign_batch};

const TRANSACTION_TIMEOUT_MS: i32 = 4_000;

/// The next sequence number of a producer in each partition.
type Sequences = BTreeMap<Place, i32>;

impl Story<'_> {
    /// An idempotent producer. It repeats each batch until a cluster acknowledges it, and keeps its id when it moves.
    pub(super) async fn produce(&self, topic: &'static str) {
        let Answer::Producer { id, epoch } = self.home().done(Request::InitProducer).await else { return };
        let mut connections = Connections::default();
        let mut sequences = Sequences::new();
        let step = async || {
            let place = self.any_place(&[topic])?;
            let (batch, times) =
                self.batch(place, ProducerEpoch { id, epoch }, &mut sequences, Fate::Committed)?;
            let first = self.home().name;
            loop {
                let cluster = self.home();
                let attempt = async || match self.home().name == cluster.name {
                    true => connections.send(cluster, place, None, batch.clone()).await.map(Some),
                    false => Ok(None),
                };
                let stored = self.time.until("a producer continues", attempt).await;

                if let Some(stored) = stored.filter(|_| !self.loses_answers.get()) {
                    if stored.duplicate && cluster.name != first {
                        self.journal.note(CoverageEvent::RetryRecognized, &place);
                    }
                    self.acknowledge(cluster, place, times, &stored);
                    return Some(());
                }

                while self.loses_answers.get() {
                    self.time.pass(100).await;
                }
            }
        };
        self.repeat(&self.producers, 1_200, step).await;
    }

    fn batch(
        &self,
        place: Place,
        producer: ProducerEpoch,
        sequences: &mut Sequences,
        fate: Fate,
    ) -> Option<(Bytes, Range<i64>)> {
        // Otherwise the bounds of the batches alone would reveal most rewritten histories.
        let records_max = if place.0 == EXTRA { 1 } else { 4 };
        let sequence = sequences.entry(place).or_default();
        let stamp = ProducerStamp { id: producer.id, epoch: producer.epoch, first_sequence: *sequence };
        let (batch, times) =
            self.ledger.borrow_mut().batch(place, stamp, fate, records_max, &mut self.chance.borrow_mut())?;
        *sequence += batch.count().cast_signed();
        Some((if fate == Fate::Committed { batch } else { batch.in_transaction() }.into_bytes(), times))
    }

    fn acknowledge(&self, cluster: &Cluster, place: Place, times: Range<i64>, stored: &AcknowledgedBatch) {
        let offset = stored.base_offset.get();
        let time = cluster.processes.wall();
        self.journal.note(CoverageEvent::Acknowledged, &(cluster, place, offset..=stored.last_offset.get()));
        self.ledger.borrow_mut().acknowledge(times, Acknowledgement { offset, time });
    }

    /// A transactional producer. It starts again after each error, and on each cluster.
    pub(super) async fn transact(&self, id: &'static str) {
        let mut run: Option<(&str, ProducerEpoch)> = None;
        let step = async || {
            let cluster = self.home();
            let known = run.take();
            let coordinator =
                || cluster.server(cluster.any_server()?.broker.transactions().coordinator_of(id).ok()?.get());
            let producer = match known.filter(|(of, _)| *of == cluster.name) {
                Some((_, producer)) => producer,
                None => {
                    let init = coordinator()?.run(move |broker| async move {
                        broker.transactions().init(id, TRANSACTION_TIMEOUT_MS, None).await
                    });
                    init.await.ok()?.ok()?
                }
            };

            let written = self.write_transaction(cluster, id, producer).await.filter(|_| !self.one_in(3));
            let (end, seen) = match written {
                Some(_) => (TransactionEnd::Committed, CoverageEvent::Committed),
                None => (TransactionEnd::Aborted, CoverageEvent::Aborted),
            };
            let written = written.unwrap_or_default();
            self.ledger.borrow_mut().decide(&written, Fate::Unknown);

            let ended = coordinator()?.run(move |broker| async move {
                broker
                    .transactions()
                    .end(&TransactionSession::default(), id, producer, end, Protocol::New)
                    .await
            });

            run = Some((cluster.name, ended.await.ok()?.ok()?));
            self.ledger.borrow_mut().decide(&written, Fate::Committed);
            self.journal.note(seen, &(cluster, id));
            Some(())
        };
        self.repeat(&self.transactors, 2_000, step).await;
    }

    async fn write_transaction(
        &self,
        cluster: &Cluster,
        id: &'static str,
        producer: ProducerEpoch,
    ) -> Option<Vec<Range<i64>>> {
        let mut connections = Connections::default();
        let mut sequences = Sequences::new();
        let mut written = Vec::new();
        for _ in 0..self.between(1, 3) {
            let place = self.any_place(&[self.pick(&[PLAIN, KEYS])?])?;
            let (batch, times) = self.batch(place, producer, &mut sequences, Fate::NotCommitted)?;
            let stored = connections.send(cluster, place, Some(id), batch).await.ok()?;
            self.acknowledge(cluster, place, times.clone(), &stored);
            written.push(times);
            self.time.pass(self.between(0, 1_000)).await;
        }
        Some(written)
    }

    /// Commits an offset, sometimes a lower one than before. All records so far may be the output of this consumer.
    pub(super) async fn commit(&self) -> Option<()> {
        let place = self.any_place(&[PLAIN])?;
        let mut ends = Vec::new();
        for place in self.places().into_iter().filter(|(topic, _)| *topic != EXTRA && !self.may_halt(topic)) {
            let Some((log, leader)) = self.standby().leader(place).filter(|_| self.watchers.is_on.get())
            else {
                continue;
            };
            if leader.handle.readers().mirror_marks(log).is_some_and(|marks| marks.complete_at.is_some()) {
                ends.push((place, log, self.ledger.borrow().end(place)));
            }
        }

        let end = self.ledger.borrow().end(place);
        let number = self.commits.borrow().len();
        self.commits.borrow_mut().push(ends);
        let offset = if self.one_in(5) { end.saturating_sub(self.between(0, 20)) } else { end };
        self.home().commit(BILLING, place, offset, number.to_string()).await?;
        self.journal.note(CoverageEvent::OffsetsCommitted, &(place, offset, number));
        Some(())
    }

    /// Checks that the copy has the records from before each commit that it has.
    pub(super) async fn watch_commits(&self) -> Option<()> {
        let copy = self.standby();
        let copied = copy.commits(BILLING).await?;
        let number: usize = copied.values().filter_map(|(_, metadata)| metadata.parse().ok()).max()?;
        let ends = self.commits.borrow().get(number)?.clone();
        for (place, log, end) in ends {
            let found = copy.any_server()?.run(move |broker| async move {
                broker
                    .records()
                    .list_offsets(&[(log, OffsetQuery::Latest)], Isolation::Uncommitted)
                    .await
                    .pop()
            });

            let (found, _) = found.await.ok()??.ok()??;
            assert!(
                found.get() >= end,
                "offsets follow the records: commit {number} needs {end} in {place:?}, which ends at {found}"
            );
            self.journal.note(CoverageEvent::OffsetsCopied, &(number, place));
        }
        Some(())
    }

    /// Reads committed records from any replica of the copy.
    pub(super) async fn read_copies(&self) {
        let mut positions: BTreeMap<(&str, LogId), u64> = BTreeMap::new();
        let step = async || {
            let copy = self.standby();
            let place = self.any_place(&[PLAIN, KEYS])?;
            let (log, _) = copy.leader(place)?;
            let from = positions.get(&(copy.name, log)).copied().unwrap_or(0);
            let fetched = copy
                .any_server()?
                .run(move |broker| async move { fetch_from(&broker, log, from, Isolation::Committed).await });
            let (last, batches) = fetched.await.ok()?.ok()?;

            positions.insert((copy.name, log), last.next_offset.get());
            let records = records_of(&batches).split_off(&last.log_start.get());
            let first = *records.keys().next()?;
            let start = self.first_starts.borrow().get(&place).copied().unwrap_or(0);
            assert!(
                first >= start,
                "a copy serves no deleted record: {place:?} has {first}, its source began at {start}"
            );

            records.values().for_each(|record| self.ledger.borrow().check_read(place, record));
            self.journal.note(CoverageEvent::ReadFromCopy, &(place, first..last.next_offset.get()));
            Some(())
        };
        self.repeat(&self.watchers, 1_000, step).await;
    }

    /// Checks that the copy takes no records and delivers no jobs.
    pub(super) async fn watch_refusals(&self) -> Option<()> {
        let copy = self.standby();
        let place = self.any_place(&[PLAIN, KEYS, EXTRA])?;
        let stored = Connections::default().send(copy, place, None, foreign_batch(1)?.bytes().clone()).await;
        assert!(stored.is_err(), "a copy is read-only: {place:?} has stored {stored:?}");
        let taken = self.take_jobs(copy).await;
        assert!(taken.is_none(), "a copy is read-only: it has delivered {taken:?}");
        Some(())
    }

    pub(super) async fn work(&self) -> Option<()> {
        self.journal.note(CoverageEvent::JobsTaken, &self.take_jobs(self.home()).await?);
        Some(())
    }

    /// Takes some jobs, and accepts them. `None` if there are none.
    async fn take_jobs(&self, cluster: &Arc<Cluster>) -> Option<Vec<protocol::TakenLog>> {
        let (log, leader) = cluster.leader(self.any_place(&[PLAIN])?).filter(|_| self.settings.has_queue)?;
        let request = TakeRequest {
            group: JOBS.to_owned(),
            generation: log.generation,
            records_max: 8,
            bytes_max: 1 << 20,
            wait_ms: 0,
            acknowledgements: Vec::new(),
        };

        let taken = leader.run(|broker| async move {
            let (taken, _) =
                Box::pin(broker.queues().take_native(&request, &mut UnlimitedBudget)).await.ok()?;
            for one in &taken.logs {
                let worker = Worker::with_token(taken.holder);
                let mut ranges = Vec::new();
                for range in &one.acquired {
                    ranges.push(protocol::Acknowledgement {
                        first: range.first,
                        last: range.last,
                        kind: AcknowledgeType::Accept,
                    });
                }
                drop(broker.queues().acknowledge(JOBS, &worker, one.log, ranges, None).await);
            }
            Some(taken.logs)
        });
        taken.await.ok()?.filter(|logs| !logs.is_empty())
    }
}
