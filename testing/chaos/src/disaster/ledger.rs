//! Transactions that run during backups, and what a restore makes of them.
//!
//! Several workers repeat these steps. Each has its own transactional id, consumer group and input partition.
//! 1. Append a record to the input, without a transaction.
//! 2. In one transaction, write its number to every output partition, and commit the offset behind the input.
//! 3. Commit, or sometimes abort.
//!
//! One more transaction stays open. The [`super::model`] has none of this, because its steps never overlap.
//!
//! | restore | must |
//! |---|---|
//! | every one | leave no transaction open, and show only records whose producer has committed them |
//! | a whole backup | show the same first commits of a worker in all outputs, with the offset of the last one |
//! | any other | say that it may have torn a transaction |

use std::cell::{Cell, RefCell};
use std::time::Duration;

use fastrand::Rng;
use serde::Deserialize;
use tidelog_wire::ids::{LogId, Partition};

use super::kafka::{Kafka, TransactionalProducer, retry};
use super::model::Content;
use super::plan::Feature;
use super::steps::Step;
use super::store::Damage;
use super::world::{LostCluster, World, ensure_none};
use crate::error::{ChaosError, Result};

/// Its first partitions are the outputs. Then each worker has one as its input.
const CHANNEL: &str = "ledger";
const OUTPUTS: u32 = 3;
const WORKERS: u32 = 4;
const BACKUPS: usize = 3;

/// A transaction whose worker has asked to commit it.
#[derive(Clone, Copy, Debug)]
struct Entry {
    number: i64,
    /// The offset that it commits.
    offset: u64,
    /// Number of backups that had begun when the commit returned.
    backups_before: usize,
}

/// What the workers have committed, and the backups that were taken meanwhile.
#[derive(Debug)]
pub(super) struct Ledger {
    /// By worker, in order.
    entries: Vec<Vec<Entry>>,
    /// The numbers of the complete backups, from 1 on.
    backups: Vec<usize>,
    /// The first output.
    log: LogId,
}

/// What the workers share with the operator.
struct WorkerContext {
    kafka: Kafka,
    entries: RefCell<Vec<Vec<Entry>>>,
    backups: Cell<usize>,
    is_over: Cell<bool>,
}

/// What a restored ledger has of one worker.
#[derive(Debug)]
struct WorkerResults {
    /// The numbers in each output.
    outputs: Vec<Vec<i64>>,
    commit: Option<(u64, String)>,
}

/// A part of the output of `tidelog restore --json`.
#[derive(Debug, Deserialize)]
struct Report {
    complete: bool,
    transactions: Option<EndedTransactions>,
    may_lack_dead_letters: Option<String>,
}

#[derive(Debug, Deserialize)]
struct EndedTransactions {
    may_be_torn: Option<String>,
}

fn name_of(worker: u32) -> String {
    format!("worker-{worker}")
}

fn record(worker: u32, number: i64) -> Content {
    Content { timestamp: number, key: Some(name_of(worker).into()), value: None }
}

impl WorkerContext {
    async fn work(&self, worker: u32, mut rng: Rng) -> Result<()> {
        let mut plain = self.kafka.new_producer().await?;
        let input = Partition(OUTPUTS + worker);
        let mut producer = TransactionalProducer::new(&self.kafka, name_of(worker)).await?;
        for number in (1..).take_while(|_| !self.is_over.get()) {
            let offset = self.kafka.produce(&mut plain, CHANNEL, input, &[record(worker, number)]).await?;
            let offset = offset.ok_or_else(|| ChaosError::broken("an input is refused".to_owned()))?;
            let offset = offset.cast_unsigned() + 1;
            for output in (0..OUTPUTS).map(Partition) {
                producer.write(CHANNEL, output, record(worker, number)).await?;
            }

            producer.stage(CHANNEL, input, offset, number.to_string()).await?;
            let commits = rng.u8(..4) > 0;
            producer.end(commits).await?;
            if let Some(entries) = self.entries.borrow_mut().get_mut(index(worker)).filter(|_| commits) {
                entries.push(Entry { number, offset, backups_before: self.backups.get() });
            }
        }
        Ok(())
    }

    /// Waits until every worker has committed since the last backup began.
    async fn progress(&self) -> Result<()> {
        let is_new =
            |entries: &Vec<Entry>| entries.last().is_some_and(|it| it.backups_before == self.backups.get());
        let has_progress = async || self.entries.borrow().iter().all(is_new).then_some(()).ok_or("no commit");
        retry("commits transactions", has_progress).await
    }
}

fn index(worker: u32) -> usize {
    usize::try_from(worker).unwrap_or_default()
}

impl World<'_> {
    /// Takes backups while the workers run.
    pub(super) async fn keep_ledger(&mut self) -> Result<Ledger> {
        self.create(CHANNEL, OUTPUTS + WORKERS, &[]).await?;
        let first = self.model.current_logs().into_iter().find(|(channel, _)| channel == CHANNEL);
        let (_, log) = first.ok_or_else(|| ChaosError::broken("the ledger has no log".to_owned()))?;
        let entries = RefCell::new(vec![Vec::new(); index(WORKERS)]);
        let shared = WorkerContext {
            kafka: self.site.kafka.clone(),
            entries,
            backups: Cell::new(0),
            is_over: Cell::new(false),
        };

        let [a, b, c, d] = [0, 1, 2, 3].map(|worker| Box::pin(shared.work(worker, self.rng.fork())));
        let (backups, ..) = tokio::try_join!(Box::pin(self.back_up_ledger(&shared)), a, b, c, d)?;
        Ok(Ledger { entries: shared.entries.take(), backups, log })
    }

    async fn back_up_ledger(&mut self, shared: &WorkerContext) -> Result<Vec<usize>> {
        let mut backups = Vec::new();
        for number in 1..=BACKUPS {
            shared.progress().await?;
            if number == 2 {
                let stalled = TransactionalProducer::new(&shared.kafka, name_of(WORKERS)).await?;
                stalled.write(CHANNEL, Partition(0), record(WORKERS, 1)).await?;
            }

            shared.backups.set(number);
            let name = format!("ledger-{number}");
            let command = self.begin_backup(&["--name", &name, "--wait-seconds", "60"])?;
            let restarts = number == 2 && self.plan.has(Feature::Restart) && self.rng.bool();
            if restarts {
                tokio::time::sleep(Duration::from_millis(self.rng.u64(..300))).await;
                self.take(Step::Restart).await?;
            }

            let ran = self.end_backup(command).await?;
            self.history.note(&format!("{name}, during transactions: {}", ran.text()));
            match ran.code {
                Some(0) => backups.push(number),
                Some(1) if restarts => self.history.count("backups that a restart has ended"),
                _ => return Err(ran.failed_backup()),
            }
        }

        shared.is_over.set(true);
        Ok(backups)
    }

    /// Restores the ledger from each backup, from the newest state, and after the loss of an object.
    pub(super) async fn restore_ledger(&mut self, ledger: &Ledger, lost: &LostCluster) -> Result<()> {
        // Only a restore of everything may claim that it tears nothing.
        for backup in ledger.backups.iter().copied() {
            let is_all = Some(&backup) == ledger.backups.last();
            let (report, found) = self.restore_once(lost, Some(backup), is_all).await?;
            let is_whole = report.transactions.as_ref().is_some_and(|ended| ended.may_be_torn.is_none());
            if !report.complete || is_whole != is_all || report.may_lack_dead_letters.is_some() {
                return Err(ChaosError::broken(format!("the restore of ledger-{backup} says {report:?}")));
            }
            self.history.count("backups with whole transactions");
            ensure_none(ledger.check(&found, Some(backup)))?;
        }

        let mut objects = lost.store.objects(&lost.name);
        objects.retain(|object| object.records.as_ref().is_some_and(|(log, _)| *log == ledger.log));
        if let Some(object) = self.rng.choice(objects).filter(|_| self.rng.bool()) {
            self.history.note(&format!("HARM {}: Lost", object.name));
            self.history.count("ledgers with a lost object");
            lost.store.harm(&lost.name, &object, Damage::Lost)?;
        }

        let (report, found) = self.restore_once(lost, None, false).await?;
        if report.transactions.as_ref().is_none_or(|ended| ended.may_be_torn.is_none()) {
            return Err(ChaosError::broken(format!("the restore of the newest ledger says {report:?}")));
        }
        ensure_none(ledger.check(&found, None))
    }

    /// Restores everything, or else the ledger under a new name. Sometimes a first attempt is interrupted.
    async fn restore_once(
        &mut self,
        lost: &LostCluster,
        backup: Option<usize>,
        is_all: bool,
    ) -> Result<(Report, Vec<WorkerResults>)> {
        let channel = if is_all { CHANNEL.to_owned() } else { format!("copy-{}", self.unique()) };
        let url = lost.store.url();
        let backup = backup.map(|number| format!("ledger-{number}"));
        let lost_at = lost.time_flag();
        let mut arguments = vec!["restore", "--from", &url, "--cluster", &lost.name, &lost_at];
        arguments.extend(backup.iter().flat_map(|name| ["--backup", name]));
        arguments.extend(["--channel", CHANNEL, "--as", &channel].into_iter().filter(|_| !is_all));

        // In other channels, retention could remove records between two attempts.
        if !is_all && self.rng.u8(..3) == 0 {
            self.interrupt_restore(&arguments).await?;
        }

        let ran = self.site.run(&arguments).await?;
        self.history.note(&format!("{}: {}", arguments.join(" "), ran.text()));
        let report = ran.json().ok_or_else(|| ChaosError::broken(format!("a restore has {}", ran.text())))?;
        Ok((report, self.read_ledger(&channel).await?))
    }

    /// Also returns the records of the transaction that stayed open. Fails if one is still open.
    async fn read_ledger(&self, channel: &str) -> Result<Vec<WorkerResults>> {
        let info = retry("knows the ledger", async || self.site.client.channel(channel).await).await?;
        let mut outputs = Vec::new();
        let mut found = Vec::new();
        for partition in info.partitions.iter().take(index(OUTPUTS)) {
            outputs.push(self.site.read_log(channel, partition.log).await?.1);
        }

        for worker in 0..=WORKERS {
            let key = record(worker, 0).key;
            let outputs = outputs.iter().map(|records| {
                records.values().filter(|record| record.key == key).map(|record| record.timestamp).collect()
            });
            let mut commits = self.site.kafka.commits(&name_of(worker)).await?;
            let commit = commits.remove(&(channel.to_owned(), Partition(OUTPUTS + worker)));
            found.push(WorkerResults { outputs: outputs.collect(), commit });
        }
        Ok(found)
    }
}

impl Ledger {
    /// The violations of a restore. `backup` is the number of a backup that must be whole.
    fn check(&self, found: &[WorkerResults], backup: Option<usize>) -> Vec<String> {
        let mut violations = Vec::new();
        for (worker, WorkerResults { outputs, commit }) in found.iter().enumerate() {
            let entries = self.entries.get(worker).map_or(&[][..], Vec::as_slice);
            let is_committed = |number: &&i64| entries.iter().any(|entry| entry.number == **number);
            if let Some(number) = outputs.iter().flatten().find(|number| !is_committed(number)) {
                violations.push(format!("worker {worker} never committed {number}, but it is visible"));
            }

            let Some(backup) = backup else { continue };
            let restored = entries.get(..outputs.first().map_or(0, Vec::len)).unwrap_or(entries);
            let numbers: Vec<i64> = restored.iter().map(|entry| entry.number).collect();
            let offset = restored.last().map(|last| (last.offset, last.number.to_string()));
            if outputs.iter().any(|output| *output != numbers) || *commit != offset {
                violations
                    .push(format!("ledger-{backup} tears worker {worker}: {outputs:?} with {commit:?}"));
            }
            if let Some(next) = entries.get(restored.len()).filter(|next| next.backups_before < backup) {
                violations.push(format!("ledger-{backup} lacks {next:?} of worker {worker}"));
            }
        }
        violations
    }
}
