//! Checkers of the cluster's properties: one file per property, named as in the literature.
//!
//! 1. The simulator passes everything that happens to the checkers: segment files and raft logs on
//!    the simulated disks, messages between nodes, and responses to clients.
//! 2. Each checker compares this with what it got before. If the property is violated, it returns a
//!    [`Violation`] at once.
//! 3. The first violation ends the run. Later ones could be mere consequences of it.
//!
//! The checkers never rely on the code under test to report its own errors.
//!
//! | file | property |
//! |---|---|
//! | [`raft::election_safety`] | a term has at most one leader |
//! | [`raft::leader_append_only`] | a leader never overwrites or deletes entries of its log |
//! | [`raft::log_matching`] | two logs that share an entry (same index and term) are equal up to it |
//! | [`raft::leader_completeness`] | the logs of all later leaders contain every committed entry |
//! | [`raft::state_machine_safety`] | all replicas apply the same entry at an index, with the same outcome |
//! | [`acknowledged_durability`] | acknowledged batches are durable on a quorum, and can be read back |
//! | [`offset_density`] | offsets have no gaps and no overlaps |
//! | [`chain_agreement`] | all sources report the same chain for an offset |
//! | [`sealed_segments`] | a sealed segment never changes, and all replicas have the same bytes |
//! | [`generation_isolation`] | no generation of a channel contains data that was sent to another one |
//! | [`exactly_once`] | a log contains each batch of a producer once, and in order |
//! | [`high_watermark`] | a linearizable read returns everything that clients knew before it |
//! | [`monotonic_reads`] | a repeated read returns the same data |
//! | [`raft::amnesia`] | a replica that lost state neither votes nor acknowledges |
//! | [`raft::safe_removal`] | a node deletes a replica only once its raft group can do without it |
//! | [`full_redundancy`] | soon after all faults end, every group has all its replicas |
//! | [`splits`] | a log has one owner, and a split keeps its records |
//! | [`zone_spread`] | no zone has a majority of the voters of a group |
//! | [`continuation`] | a channel that is created again continues its offsets |
//! | [`cursors`] | a cursor keeps its position, and belongs to one generation of its channel |
//! | [`log_start`] | a record is gone only if a client or a setting allowed that, by the true time |
//! | [`compaction`] | a compacted log has the last record of each key |
//! | [`transactions`] | a transaction is visible completely and once, or not at all |
//! | [`queues`] | a record is delivered until it is accepted or given up, and never after a confirmed accept |
//! | [`backups`] | a restored backup has everything that was acknowledged before it, and no part of a transaction |
//! | [`encryption`] | no file has a plain record, no salt is used twice, and no key is used before it is durable |
//! | [`broker::delivery`] | a batch that its producer reports as delivered is stored |
//! | [`broker::idempotency`] | an append with an idempotency key is stored once |
//! | [`broker::conditions`] | a conditional batch is stored only at its offset, and each conflict is true |
//! | [`broker::committed_offsets`] | an acknowledged commit is never lost or undone |
//! | [`broker::membership`] | a member keeps its place and its partitions during its session |
//! | [`broker::audit`] | each confirmed change has its record in the audit log |
//! | [`broker::permissions`] | a removed right ends within 10 s |
//!
//! [`raft::raft_logs`], [`segments`], [`broker::register`] and [`history`] are not checkers. They provide data to the checkers.

pub(crate) mod acknowledged_durability;
pub(crate) mod backups;
pub(crate) mod broker;
pub(crate) mod chain_agreement;
pub(crate) mod compaction;
pub(crate) mod continuation;
pub(crate) mod cursors;
pub(crate) mod encryption;
pub(crate) mod exactly_once;
pub(crate) mod full_redundancy;
pub(crate) mod generation_isolation;
pub(crate) mod high_watermark;
pub(crate) mod history;
pub(crate) mod log_start;
pub(crate) mod monotonic_reads;
pub(crate) mod offset_density;
pub(crate) mod queues;
pub(crate) mod raft;
pub(crate) mod sealed_segments;
pub(crate) mod segments;
pub(crate) mod splits;
pub(crate) mod transactions;
pub(crate) mod zone_spread;

use std::fmt;

use bytes::Bytes;
use tidelog_engine::transactions::TransactionStep;
use tidelog_state::audit::is_audit_log;
use tidelog_wire::ids::{LogId, NodeId, Offset};

/// The result of a check.
pub(crate) type Result<T, E = Violation> = std::result::Result<T, E>;

/// A violated property.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// Name of the property.
    pub property: &'static str,
    /// Description of the violation.
    pub seen: String,
}

impl Violation {
    /// A violation of `property`.
    pub(crate) fn of(property: &'static str, seen: String) -> Self {
        Self { property, seen }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}: {}", self.property, self.seen)
    }
}

/// Returns a violation of `property`, described by `seen`, unless `it` holds.
pub(crate) fn holds(property: &'static str, it: bool, seen: impl FnOnce() -> String) -> Result<()> {
    if it { Ok(()) } else { Err(Violation::of(property, seen())) }
}

/// All checkers with state, and the data that they share.
#[derive(Debug, Default)]
pub(crate) struct Oracles {
    pub(crate) raft_logs: raft::raft_logs::RaftLogs,
    pub(crate) history: history::History,
    pub(crate) election_safety: raft::election_safety::ElectionSafety,
    pub(crate) leader_append_only: raft::leader_append_only::LeaderAppendOnly,
    pub(crate) log_matching: raft::log_matching::LogMatching,
    pub(crate) leader_completeness: raft::leader_completeness::LeaderCompleteness,
    pub(crate) state_machine_safety: raft::state_machine_safety::StateMachineSafety,
    pub(crate) acknowledged_durability: acknowledged_durability::AcknowledgedDurability,
    pub(crate) chain_agreement: chain_agreement::ChainAgreement,
    pub(crate) sealed_segments: sealed_segments::SealedSegments,
    pub(crate) generation_isolation: generation_isolation::GenerationIsolation,
    pub(crate) exactly_once: exactly_once::ExactlyOnce,
    pub(crate) high_watermark: high_watermark::HighWatermark,
    pub(crate) monotonic_reads: monotonic_reads::MonotonicReads,
    pub(crate) amnesia: raft::amnesia::Amnesia,
    pub(crate) safe_removal: raft::safe_removal::SafeRemoval,
    pub(crate) continuation: continuation::Continuation,
    pub(crate) cursors: cursors::Cursors,
    pub(crate) splits: splits::Splits,
    pub(crate) log_start: log_start::LogStart,
    pub(crate) compaction: compaction::Compaction,
    pub(crate) audit: broker::audit::Audit,
    pub(crate) delivery: broker::delivery::Delivery,
    pub(crate) idempotency: broker::idempotency::Idempotency,
    pub(crate) conditions: broker::conditions::Conditions,
    pub(crate) committed_offsets: broker::committed_offsets::CommittedOffsets,
    pub(crate) membership: broker::membership::Membership,
    pub(crate) permissions: broker::permissions::Permissions,
    pub(crate) transactions: transactions::Transactions,
    pub(crate) queues: queues::Queues,
    pub(crate) backups: backups::Backups,
    pub(crate) encryption: encryption::Encryption,
}

impl Oracles {
    /// Checks the result of a read of `log` on `node`. The first batch must contain offset `from`,
    /// and the others must follow without gaps. Returns the offset after the last batch, or `from`
    /// if there are no batches.
    ///
    /// # Errors
    /// The batches violate a property, or contradict an earlier read or acknowledgement.
    pub(crate) fn read(&mut self, node: NodeId, log: LogId, from: Offset, bytes: &[Bytes]) -> Result<Offset> {
        let mut next = None;
        for batch in bytes {
            for read in history::parse(node, log, batch)? {
                let may_lack = self.compaction.may_lack(log);
                offset_density::follows(node, log, from, next, may_lack, &read)?;
                next = Some(read.last.plus(1));
                // Compaction turns a committed batch into a plain one.
                if read.step.is_none() && self.transactions.logs.batch_at(log, read.first).is_some() {
                    self.compaction.changed(node, log, read.first, batch)?;
                    continue;
                }
                if !read.is_whole {
                    self.compaction.changed(node, log, read.first, batch)?;
                    self.exactly_once.stands(log, &read)?;
                    continue;
                }

                self.monotonic_reads.read(node, log, &read, &self.history)?;
                self.exactly_once.stands(log, &read)?;
                self.origin(node, log, &read)?;
                self.acknowledged_durability.read(log, &read)?;
                self.history.note(log, read);
            }
        }
        Ok(next.unwrap_or(from))
    }

    /// Checks that a client has sent a batch to `log`, or that the end of a transaction has put it there. Dead letters
    /// and the audit log have their own checkers.
    ///
    /// # Errors
    /// Neither is true.
    pub(crate) fn origin(&self, node: NodeId, log: LogId, read: &history::ReadBatch) -> Result<()> {
        match read.step {
            None if is_audit_log(log.generation) => Ok(()),
            None if self.queues.has_letters(log) || self.idempotency.was_sent(log, read.content) => Ok(()),
            // A disk may have interrupted a `Finish` that no replica has applied yet.
            Some(TransactionStep::End(_)) if read.first >= self.continuation.end(log) => Ok(()),
            Some(TransactionStep::End(record)) => {
                self.transactions.logs.control(node, log, read.first, record)
            }
            Some(TransactionStep::Records(_)) | None => self.generation_isolation.read(node, log, read),
        }
    }
}
