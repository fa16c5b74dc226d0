//! One task on the leader decides all locks and acknowledgements of a queue, so that these decisions need no
//! shared lock. Requests, timers and background reads send that task a message, which this module calls a
//! *job*. (A job here is not a record for a worker.) The task decides all waiting jobs together, in one
//! *round*. The answers to the jobs of a round wait here until the raft entry of the round is applied.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use tidelog_messages::protocol::{Acknowledgement, DeadLetterAction, FailureReport, SettleResult};
use tidelog_state::queues::{DeadLetter, Holder};
use tidelog_wire::ids::{LogId, Offset};
use tokio::sync::oneshot;

use super::ahead::Pass;
use super::delays::Search;
use super::leader::skipped::CheckOutcome;
use super::letters::copies::CopiedRecords;
use super::letters::writing::Step;
use super::packing::{AcquiredRecords, LockRequest};
use super::pending_state::SessionEnd;
use crate::error::BrokerError;

/// Where an answer goes. The client may be gone.
pub(super) type AnswerSender<T> = oneshot::Sender<Result<T, BrokerError>>;

#[derive(Debug)]
pub(super) enum Job {
    /// Locks records.
    Take(LockRequest, AnswerSender<AcquiredRecords>),
    /// Ends or renews locks.
    Acknowledge(AcknowledgeJob),
    /// Both in one round, and so in one entry.
    AcknowledgeAndTake(AcknowledgeJob, LockRequest, AnswerSender<AcquiredRecords>),
    /// Retries or discards dead letters.
    Settle(SettleJob, AnswerSender<SettleResult>),
    /// Points the queue to restored copies of its dead-letter logs. Each copy comes with the offsets that it
    /// has.
    Relink(BTreeMap<LogId, (LogId, Range<Offset>)>, AnswerSender<()>),
    /// Ends the locks of a session.
    EndSession(Holder, SessionEnd, AnswerSender<()>),
    /// Neither the log nor a letter has the records of these dead letters.
    Lost(Vec<(Offset, DeadLetter)>),
    /// Only begins a round. With `moves_on`, the queue goes to its next record that is neither delayed nor skipped.
    Look { moves_on: bool },
    /// A search of the pending state with this number has ended.
    Searched(u64, Result<Box<Search>, BrokerError>),
    /// The pending state with this number has read delayed records ahead.
    ReadAhead(u64, Box<Pass>),
    /// The pending state with this number has read records from their letters.
    Copied(u64, Result<CopiedRecords, BrokerError>),
    /// The pending state with this number has checked its skipped records.
    Checked(u64, Result<CheckOutcome, BrokerError>),
    /// The step for dead letters that began in the round with this number has ended.
    DeadLettersWritten(u64, Result<Step, String>),
}

/// What a worker says about its records in one queue.
#[derive(Debug)]
pub(super) struct AcknowledgeJob {
    pub(super) holder: Holder,
    /// They are sorted, and do not overlap.
    pub(super) ranges: Vec<Acknowledgement>,
    pub(super) report: Option<Box<FailureReport>>,
    pub(super) to: AnswerSender<()>,
}

/// What an operator wants for some dead letters.
#[derive(Debug)]
pub(super) struct SettleJob {
    pub(super) offsets: BTreeSet<Offset>,
    pub(super) action: DeadLetterAction,
    /// The starts of the logs with their letters, as far as the retry needs these.
    pub(super) starts: BTreeMap<LogId, Offset>,
    /// The offsets whose records compaction has removed.
    pub(super) compacted: BTreeSet<Offset>,
}

impl Job {
    /// Whether the sender waits for an answer in [`Answers::done`].
    pub(super) const fn needs_confirmation(&self) -> bool {
        matches!(self, Self::Acknowledge(_) | Self::AcknowledgeAndTake(..) | Self::Relink(..))
    }

    pub(super) fn fail(self, error: &BrokerError) {
        match self {
            Self::Take(_, to) => drop(to.send(Err(error.clone()))),
            Self::Acknowledge(AcknowledgeJob { to, .. })
            | Self::Relink(_, to)
            | Self::EndSession(_, _, to) => {
                drop(to.send(Err(error.clone())));
            }
            Self::AcknowledgeAndTake(first, _, to) => {
                drop((first.to.send(Err(error.clone())), to.send(Err(error.clone()))));
            }
            Self::Settle(_, to) => drop(to.send(Err(error.clone()))),
            Self::Lost(_)
            | Self::Look { .. }
            | Self::Searched(..)
            | Self::ReadAhead(..)
            | Self::Copied(..)
            | Self::Checked(..)
            | Self::DeadLettersWritten(..) => {}
        }
    }
}

/// The answers of one round. They wait for its entry.
#[derive(Debug, Default)]
pub(super) struct Answers {
    pub(super) taken: Vec<(Holder, Result<AcquiredRecords, BrokerError>, AnswerSender<AcquiredRecords>)>,
    pub(super) done: Vec<(Result<(), BrokerError>, AnswerSender<()>)>,
    pub(super) settled: Vec<(Result<SettleResult, BrokerError>, AnswerSender<SettleResult>)>,
    /// Unlike `done`, these answers force no raft entry. A session ends in each queue that it has
    /// asked, and may hold no lock there.
    pub(super) ended_sessions: Vec<AnswerSender<()>>,
}

impl Answers {
    /// Sends them, or the error of the entry instead. Returns the records that nobody waits for any more.
    pub(super) fn send(&mut self, stored: &Result<(), BrokerError>) -> Vec<(Holder, AcquiredRecords)> {
        for (result, to) in self.done.drain(..) {
            drop(to.send(stored.clone().and(result)));
        }

        for (result, to) in self.settled.drain(..) {
            drop(to.send(stored.clone().and(result)));
        }

        for to in self.ended_sessions.drain(..) {
            drop(to.send(stored.clone()));
        }

        let left = self.taken.drain(..).filter_map(|(holder, acquired, to)| {
            Some((holder, to.send(stored.clone().and(acquired)).err()?.ok()?))
        });
        left.collect()
    }
}
