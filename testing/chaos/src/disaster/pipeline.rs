//! Readers that write results during backups, without transactions.
//!
//! A cursor, a consumer group and a work queue each pass over all tasks. For each task, the reader writes a result, waits
//! for the acknowledgement, and only then moves its position. Tasks, results and offsets are in different raft groups.
//!
//! After the restore of a backup, **each task below the position of a reader must have its result**. The queue reads the
//! tasks, so retention must not have removed one without a result either.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use tidelog_client::{Client, NewRecord, Producer, ProducerOptions, WorkerOptions};
use tidelog_wire::ids::{LogId, Offset, Partition};

use super::kafka::{Kafka, retry};
use super::model::{Content, Reader, SEGMENT_BYTES};
use super::plan::{Feature, TINY_BYTES};
use super::queues::queues_of;
use super::world::{LostCluster, World, ensure_none};
use crate::error::{ChaosError, Result};

const TASKS: &str = "tasks";
const RESULTS: &str = "results";
const PARTITIONS: u32 = 3;
/// One for each partition of the tasks, with a slow link to its leader.
const BACKUPS: [&str; 3] = ["pipeline-1", "pipeline-2", "pipeline-3"];
/// The names of the three readers.
const CURSOR: &str = "by-cursor";
const GROUP: &str = "by-commit";
const QUEUE: &str = "by-queue";
/// The time that one task takes. It is far below the delay of a slow link.
const WORK: Duration = Duration::from_millis(25);
/// Tasks in one batch. Two batches fill a segment.
const BATCH: u64 = 5;

/// What the readers share with the operator.
struct Pipeline {
    client: Client,
    kafka: Kafka,
    results: Producer,
    /// The logs of the tasks.
    logs: Vec<LogId>,
    /// The end of each of these logs.
    end: Cell<u64>,
    /// The number of results of each reader.
    done: RefCell<BTreeMap<&'static str, u64>>,
    is_over: Cell<bool>,
}

fn result(reader: &str, partition: Partition, offset: u64) -> Bytes {
    format!("{reader} {partition} {offset}").into()
}

impl Pipeline {
    /// Keeps the tasks ahead of the fastest reader.
    async fn supply(&self) -> Result<()> {
        let mut producer = self.kafka.new_producer().await?;
        let task = Content { timestamp: 1, key: None, value: Some(Bytes::from_static(&[b'x'; 300])) };
        let tasks: Vec<Content> = (0..BATCH).map(|_| task.clone()).collect();
        while !self.is_over.get() {
            let fastest = self.done.borrow().values().max().map_or(0, |done| done / u64::from(PARTITIONS));
            if self.end.get() < fastest + BATCH {
                for log in &self.logs {
                    let offset = self.kafka.produce(&mut producer, TASKS, log.partition, &tasks).await?;
                    offset.ok_or_else(|| ChaosError::broken("a batch of tasks is refused".to_owned()))?;
                }
                self.end.set(self.end.get() + BATCH);
            }
            tokio::time::sleep(WORK).await;
        }
        Ok(())
    }

    /// Writes the result of a task to one of the other partitions.
    async fn work(&self, reader: &'static str, log: LogId, offset: u64) -> Result<()> {
        tokio::time::sleep(WORK).await;
        let partition = Some((log.partition.get() + 1 + u32::from(offset.is_multiple_of(2))) % PARTITIONS);
        let record = NewRecord {
            partition,
            key: Some(self.kafka.marker.into()),
            ..NewRecord::value(result(reader, log.partition, offset))
        };
        self.results.send(record).await?.await?;
        *self.done.borrow_mut().entry(reader).or_default() += 1;
        Ok(())
    }

    /// The cursor or the consumer group. It knows the tasks without reading them.
    async fn follow(&self, reader: &'static str) -> Result<()> {
        let mut next = 0;
        while !self.is_over.get() {
            if next == self.end.get() {
                tokio::time::sleep(WORK).await;
                continue;
            }
            next += 1;
            for log in self.logs.iter().copied() {
                self.work(reader, log, next - 1).await?;
                if reader == CURSOR {
                    let set = async || self.client.set_cursor(TASKS, log, CURSOR, Offset(next)).await;
                    retry("sets a cursor", set).await?;
                } else {
                    self.kafka.commit(GROUP, TASKS, log.partition, next, String::new()).await?;
                }
            }
        }
        Ok(())
    }

    async fn take_jobs(&self) -> Result<()> {
        let worker = self.client.worker(TASKS, WorkerOptions::new(QUEUE)).await?;
        while !self.is_over.get() {
            let jobs = worker.take_within(1, WORK).await?;
            for job in &jobs {
                self.work(QUEUE, job.log, job.record.offset.get()).await?;
            }
            worker.accept(&jobs).await?;
        }
        Ok(())
    }

    /// Waits until each reader has moved its position.
    async fn progress(&self) -> Result<()> {
        let counts =
            || [CURSOR, GROUP, QUEUE].map(|reader| self.done.borrow().get(reader).copied().unwrap_or(0));
        let before = counts();
        retry("lets all readers advance", async || {
            let has_moved = counts().into_iter().zip(before).all(|(now, before)| now > before + 1);
            has_moved.then_some(()).ok_or_else(|| format!("{:?}", self.done))
        })
        .await
    }
}

impl World<'_> {
    /// Takes backups while the readers run. Then only these backups have their channels.
    pub(super) async fn run_pipeline(&mut self) -> Result<()> {
        let removes = self.uses(Feature::RetentionOfFinished).to_string();
        self.create(TASKS, PARTITIONS, &[("retention.finished", &removes), (SEGMENT_BYTES, TINY_BYTES)])
            .await?;
        self.create(RESULTS, PARTITIONS, &[]).await?;

        let client = self.site.client.clone();
        let kafka = self.site.kafka.clone();
        retry("subscribes", async || client.admin().subscribe(QUEUE, TASKS, &[]).await).await?;

        let logs = self.logs_of(TASKS).await?;
        let end = Default::default();
        let done = Default::default();
        let is_over = Default::default();
        let results = client.producer(RESULTS, ProducerOptions::default()).await?;
        let pipeline = Pipeline { client, kafka, results, logs, end, done, is_over };
        let operator = Box::pin(async {
            for (partition, name) in BACKUPS.into_iter().enumerate() {
                pipeline.progress().await?;
                let leader = self.leader_of(TASKS, partition).await?;
                self.slow_link(leader);
                self.must_back_up(&["--name", name]).await?;
            }
            pipeline.is_over.set(true);
            Ok::<_, ChaosError>(())
        });

        let [cursor, group] = [CURSOR, GROUP].map(|reader| Box::pin(pipeline.follow(reader)));
        tokio::try_join!(
            operator,
            Box::pin(pipeline.supply()),
            cursor,
            group,
            Box::pin(pipeline.take_jobs())
        )?;

        // A deleted channel keeps its master key, and these backups must do without the present one.
        self.rotate_keys().await?;
        self.delete(TASKS).await?;
        self.delete(RESULTS).await
    }

    pub(super) async fn restore_pipeline(&mut self, lost: &LostCluster) -> Result<()> {
        for backup in BACKUPS {
            let tasks = format!("tasks-of-{backup}");
            let results = format!("results-of-{backup}");
            for (channel, copy) in [(TASKS, &tasks), (RESULTS, &results)] {
                self.must_restore(lost, &["--backup", backup, "--channel", channel, "--as", copy]).await?;
            }

            let mut found = BTreeSet::new();
            let mut violations = Vec::new();
            for log in self.logs_of(&results).await? {
                let (_, records) = self.site.read_log(&results, log).await?;
                found.extend(records.into_values().filter_map(|record| record.value));
            }

            for (reader, partition, position) in self.positions_in(&tasks).await? {
                let skipped =
                    (0..position).find(|offset| !found.contains(&result(reader, partition, *offset)));
                violations.extend(skipped.map(|offset| {
                    format!("{reader} is ahead of its results: at {position} in {tasks}/{partition}, without the result of {offset}")
                }));
            }

            ensure_none(violations)?;
            self.history.count("backups with no reader ahead of its results");
        }
        Ok(())
    }

    /// Where each reader continues in each partition.
    async fn positions_in(&self, tasks: &str) -> Result<Vec<(&'static str, Partition, u64)>> {
        let mut commits = self.site.kafka.commits(GROUP).await?;
        let mut positions = Vec::new();
        for queue in queues_of(&self.site.client, QUEUE, tasks).await? {
            let (log, _) = self.site.read_log(tasks, queue.log).await?;
            let partition = queue.log.partition;
            // Retention waits for no cursor, and one below the log start reads as the log start.
            let cursor =
                log.positions.get(&Reader::Cursor(CURSOR.to_owned())).filter(|(at, _)| *at > log.start);
            positions.extend(cursor.map(|(at, _)| (CURSOR, partition, *at)));
            positions
                .extend(commits.remove(&(tasks.to_owned(), partition)).map(|(at, _)| (GROUP, partition, at)));
            positions.push((QUEUE, partition, queue.start.get().max(log.start)));
        }
        Ok(positions)
    }

    async fn logs_of(&self, channel: &str) -> Result<Vec<LogId>> {
        let info = retry("knows a channel", async || self.site.client.channel(channel).await).await?;
        Ok(info.partitions.iter().map(|partition| partition.log).collect())
    }
}
