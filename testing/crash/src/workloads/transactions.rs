//! Workload: the state machine of a data group applies transactions, and takes checkpoints while some are open.
//!
//! One entry writes control batches to several logs, and a crash may keep any of them. After the replay, the logs and
//! the state of the transactions must be those of a run without a crash. The raft log is a function of the index here;
//! the workload `node` has a real one.
//!
//! The workload `buffers` is the same with write buffers. So a crash also loses frames that readers have seen.
//! In the workload `split`, a new group gets one log while two transactions are open. Both groups then get the same commands.
//! The workload `bundles` has no transactions. Each of its entries appends to both logs.

use std::cmp::Ordering;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use raft::eraftpb::Entry;
use tidelog_consensus::core::{ApplyTask, CommittedEntry};
use tidelog_engine::directory::Options;
use tidelog_engine::replica::Engine;
use tidelog_engine::storage::Storage;
use tidelog_engine::transactions::LogTransactions;
use tidelog_state::checkpoint::genesis_checkpoint;
use tidelog_state::cluster::Replication;
use tidelog_state::command::{self, BundledAppend, Command, Owner};
use tidelog_state::logs::OpenLog;
use tidelog_state::machine::Machines;
use tidelog_state::splits::{SplitPlan, TERMS_SKIPPED};
use tidelog_state::transactions::{Permit, Transaction, TransactionCommand, TransactionState};
use tidelog_state::versions::APPLY_VERSION;
use tidelog_wire::batch::{Batch, Codec, ProducerStamp};
use tidelog_wire::ids::{
    GroupId, LogId, NodeId, Offset, ProducerEpoch, ProducerId, RaftIndex, Term, TimestampMs,
};
use tidelog_wire::records::{BatchBuilder, BuilderLimits, PushOutcome, TransactionEnd};

use super::embedded::{is_steady, log};
use crate::scenario::{Breach, Result, Scenario, data, formatted, holds};

const GROUP: GroupId = GroupId(1);
const CHILD: GroupId = GroupId(3);
const LOGS: [LogId; 2] = [log(7, 0), log(7, 1)];
const TIME: TimestampMs = TimestampMs(1);
/// The index of the first entry of a transaction.
const FIRST: u64 = 4;
/// The entries of one round: two producers write to both logs, then one commits and the other aborts.
const ROUND: u64 = 6;

/// Each frame is written at once.
pub(super) const TRANSACTIONS: Transactions =
    Transactions { name: "transactions", write_buffers: 0, split: None, step: transaction_step };
/// Frames wait in write buffers.
pub(super) const BUFFERS: Transactions =
    Transactions { name: "buffers", write_buffers: LOGS.len(), split: None, step: transaction_step };
/// The group splits after the appends of the second round.
pub(super) const SPLIT: Transactions =
    Transactions { name: "split", write_buffers: 0, split: Some(FIRST + ROUND + 4), step: transaction_step };
/// One entry has the batches of both logs.
pub(super) const BUNDLES: Transactions =
    Transactions { name: "bundles", write_buffers: 0, split: None, step: bundle };

/// The workload. Its guarantee is the last committed entry.
pub(super) struct Transactions {
    name: &'static str,
    write_buffers: usize,
    /// The entry that splits the group.
    split: Option<u64>,
    /// The command of each entry from [`FIRST`] on, counted from 0.
    step: fn(u64) -> Result<Command>,
}

/// What a running process has.
pub(super) struct Replicas {
    engine: Arc<Engine>,
    machines: Machines,
}

/// The batches and the transactions of each log, and the transactions of both groups.
type Contents = (Vec<(Vec<Bytes>, LogTransactions)>, [Option<TransactionState>; 2]);

/// One record. A segment has space for four of them.
fn batch(producer: Option<ProducerStamp>) -> Result<Batch> {
    let mut builder = BatchBuilder::new(Codec::None, BuilderLimits::default());
    let pushed = builder.push(TIME, None, Some(&[7; 750]), &[]).map_err(Breach::by("add a record"))?;
    holds(pushed == PushOutcome::Taken, || "the batch is full".to_owned())?;
    builder.build(producer).map_err(Breach::by("build a batch"))
}

/// Its batches have no producer, so nothing would hide a repetition.
fn bundle(_step: u64) -> Result<Command> {
    let batch = batch(None)?.into_bytes();
    let batch_bytes = u32::try_from(batch.len()).map_err(Breach::by("measure a batch"))?;
    let appends = LOGS.map(|log| BundledAppend { log, append_time: TIME, owner: None, batch_bytes });
    Ok(Command::Bundle { appends: appends.into(), batches: batch.repeat(LOGS.len()).into() })
}

fn transaction_step(step: u64) -> Result<Command> {
    let round = step / ROUND;
    let step = step % ROUND;
    let (id, end) =
        if step.is_multiple_of(2) { (1, TransactionEnd::Committed) } else { (2, TransactionEnd::Aborted) };
    let producer = ProducerEpoch { id: ProducerId(id), epoch: 0 };
    let coordinator = GroupId(2);
    let transaction = Transaction {
        id: id.to_string(),
        producer,
        coordinator,
        number: round + 1,
        timeout_ms: 1,
        opened: TIME,
    };

    let Some(&log) = usize::try_from(step / 2).ok().and_then(|place| LOGS.get(place)) else {
        return Ok(Command::Transactions(TransactionCommand::Finish(transaction.decision(end, TIME))));
    };
    let first_sequence = i32::try_from(round).map_err(Breach::by("number a batch"))?;
    let batch = batch(Some(ProducerStamp { id: producer.id, epoch: 0, first_sequence }))?;
    let batch = batch.in_transaction().into_bytes();
    let permit = Box::new(Permit { transaction, follows_abort: false, confirmed_at: RaftIndex::ZERO });
    Ok(Command::AppendInTransaction {
        log,
        append_time: TIME,
        owner: Owner::NODES,
        permit,
        resumes: None,
        batch,
    })
}

impl Transactions {
    fn command(&self, index: u64) -> Result<Command> {
        match index.checked_sub(FIRST) {
            Some(step) => (self.step)(step),
            None if index == 2 => Ok(Command::RaiseApplyVersion { version: APPLY_VERSION }),
            None => Ok(Command::OpenLogs { logs: LOGS.map(|log| OpenLog::first(log, 4096)).into() }),
        }
    }

    /// Opens the machines, and applies the entries from their checkpoints up to `last`.
    fn start(&self, storage: &Arc<dyn Storage>, last: u64) -> Result<Replicas> {
        // One thread recovers both logs, so that each run has the same order of operations.
        let options = Options { reserve_bytes: 0, open_threads: 1, ..Options::new(TIME) };
        let engine =
            Engine::open(Arc::clone(storage), data(), options).map_err(Breach::by("open the engine"))?;
        if engine.load_checkpoint(GROUP).map_err(Breach::by("load the checkpoint"))?.is_none() {
            let genesis = genesis_checkpoint(GROUP, &[NodeId(0)], &[GROUP]);
            engine.write_checkpoint(&genesis).map_err(Breach::by("write the first checkpoint"))?;
        }

        let machines =
            Machines::open(Arc::clone(&engine), &[GROUP]).map_err(Breach::by("open the machine"))?;
        let mut replicas = Replicas { engine, machines };
        self.apply_all(&mut replicas, last)?;
        replicas.machines.allow_write_buffers(self.write_buffers);
        Ok(replicas)
    }

    /// Applies the entries up to `last`. After a split, starts the child as a node does, and applies them there too.
    fn apply_all(&self, Replicas { engine, machines }: &mut Replicas, last: u64) -> Result<()> {
        self.apply(machines, GROUP, last)?;
        let Some(split) = self.split.filter(|split| *split <= last) else { return Ok(()) };
        if machines.applied(CHILD).is_none() {
            let is_free = || {
                engine
                    .oldest_checkpoint(GROUP)
                    .is_ok_and(|oldest| oldest.unwrap_or_default().index.get() >= split)
            };
            if !is_free() {
                machines.distrust_checkpoints(GROUP);
                checkpoint(machines, GROUP)?;
            }

            holds(is_free(), || "the parent keeps a checkpoint from before its split".to_owned())?;
            machines.reopen(CHILD).map_err(Breach::by("open the child"))?;
        }
        self.apply(machines, CHILD, last)
    }

    fn apply(&self, machines: &mut Machines, group: GroupId, last: u64) -> Result<()> {
        let term = if group == CHILD { TERMS_SKIPPED + 2 } else { 1 };
        let committed = |index: u64| {
            let plan = SplitPlan { child: CHILD, replication: Replication::Auto, logs: [LOGS[1]].into() };
            let (context, data) = command::encode(match self.split.map(|split| index.cmp(&split)) {
                None | Some(Ordering::Less) => self.command(index)?,
                Some(Ordering::Equal) => Command::Split(plan),
                Some(Ordering::Greater) => self.command(index - 1)?,
            });
            let entry = Entry { index, term, context: context.into(), data, ..Entry::default() };
            Ok(CommittedEntry {
                index: RaftIndex(index),
                term: Term(term),
                token: None,
                members: None,
                entry,
            })
        };

        let next = machines.applied(group).unwrap_or_default().index.get() + 1;
        let entries = (next..=last).map(committed).collect::<Result<_>>()?;
        let stopped = machines.apply(ApplyTask { group, entries }).stopped;
        stopped.map_or(Ok(()), Err).map_err(Breach::by("apply"))
    }

    /// Commits and applies the entries up to `last`. Asks for checkpoints after each fourth one. Only every second
    /// request follows a flush, so the machine must refuse the others if it has buffers.
    fn advance(&self, replicas: &mut Replicas, last: u64, tell: &dyn Fn(u64)) -> Result<()> {
        for index in replicas.machines.applied(GROUP).unwrap_or_default().index.get() + 1..=last {
            tell(index);
            self.apply_all(replicas, index)?;
            for group in [GROUP, CHILD].into_iter().filter(|_| index.is_multiple_of(4)) {
                if index.is_multiple_of(8) {
                    replicas.machines.flush_buffers(group).map_err(Breach::by("flush the buffers"))?;
                }
                checkpoint(&mut replicas.machines, group)?;
            }
        }
        Ok(())
    }
}

fn checkpoint(machines: &mut Machines, group: GroupId) -> Result<()> {
    let Some(job) = machines.applied(group).and_then(|applied| machines.checkpoint_job(group, applied))
    else {
        return Ok(());
    };
    job.run().and_then(|done| machines.checkpoint_done(&done)).map_err(Breach::by("take a checkpoint"))
}

fn contents(Replicas { machines, .. }: &Replicas) -> Result<Contents> {
    let mut logs = Vec::new();
    for reader in LOGS.into_iter().filter_map(|log| machines.readers().reader(log)) {
        let mut at = Offset::ZERO;
        let mut batches = Vec::new();
        while at < reader.end() {
            let read = reader.read(at, 1 << 20).map_err(Breach::by("read a log"))?;
            holds(read.next > at, || format!("a read at {at} returns nothing"))?;
            batches.extend(read.batches);
            at = read.next;
        }
        logs.push((batches, reader.transactions(LogTransactions::clone)));
    }

    let of_group =
        |group| machines.readers().transactions(group).map(|shared| shared.read(TransactionState::clone));
    Ok((logs, [GROUP, CHILD].map(of_group)))
}

impl Scenario for Transactions {
    type Guarantee = u64;
    type Process = Replicas;

    fn name(&self) -> &'static str {
        self.name
    }

    fn work(&self, storage: &Arc<dyn Storage>, tell: &dyn Fn(u64)) -> Result<()> {
        self.advance(&mut self.start(storage, 0)?, FIRST + 3 * ROUND, tell)
    }

    fn open(&self, storage: &Arc<dyn Storage>, last: &u64) -> Result<(Replicas, u64)> {
        let replicas = self.start(storage, *last)?;
        let undisturbed = self.start(&formatted()?.storage(), *last)?;
        holds(contents(&replicas)? == contents(&undisturbed)?, || {
            format!("after entry {last}, logs or transactions differ from those of a run without a crash")
        })?;
        Ok((replicas, *last))
    }

    fn continue_work(&self, held: &mut Replicas, last: &u64, tell: &dyn Fn(u64)) -> Result<u64> {
        self.advance(held, last + 4, tell).map(|()| last + 4)
    }

    fn is_steady(&self, path: &Path) -> bool {
        is_steady(path)
    }
}
