//! What the task of a queue gets, and what it answers after the entry of a round.

use std::collections::BTreeSet;

use tidelog_consensus::entry::queues::Holder;
use tidelog_wire::ids::Offset;
use tidelog_wire::protocol::Acknowledgement;
use tokio::sync::oneshot;

use super::ahead::Pass;
use super::delays::Search;
use super::letters::Step;
use super::parcel::{Ask, Parcel};
use crate::BrokerError;

/// Where an answer goes. The client may be gone.
pub(super) type Answering<T> = oneshot::Sender<Result<T, BrokerError>>;

#[derive(Debug)]
pub(super) enum Job {
    /// Locks records.
    Take(Ask, Answering<Parcel>),
    /// Ends or renews locks. The ranges do not overlap.
    Acknowledge(Holder, Vec<Acknowledgement>, Answering<()>),
    /// Makes finished records waiting ones.
    Retry(BTreeSet<Offset>, Answering<()>),
    /// Ends the locks of a session.
    EndSession { holder: Holder, is_failure: bool },
    /// Only begins a round. With `passes_delayed`, the queue moves on to its next record that is not delayed.
    Look { passes_delayed: bool },
    /// A search of the draft with this number has ended.
    Searched(u64, Result<Box<Search>, BrokerError>),
    /// The draft with this number has read delayed records ahead.
    ReadAhead(u64, Box<Pass>),
    /// A step for the dead letters of the draft with this number has ended.
    Lettered(u64, Result<Step, String>),
}

impl Job {
    pub(super) fn fail(self, error: &BrokerError) {
        match self {
            Self::Take(_, to) => drop(to.send(Err(error.clone()))),
            Self::Acknowledge(_, _, to) | Self::Retry(_, to) => drop(to.send(Err(error.clone()))),
            Self::EndSession { .. }
            | Self::Look { .. }
            | Self::Searched(..)
            | Self::ReadAhead(..)
            | Self::Lettered(..) => {}
        }
    }
}

/// The answers of one round. They wait for its entry.
#[derive(Debug, Default)]
pub(super) struct Answers {
    pub(super) taken: Vec<(Holder, Result<Parcel, BrokerError>, Answering<Parcel>)>,
    pub(super) done: Vec<(Result<(), BrokerError>, Answering<()>)>,
}

impl Answers {
    /// Sends them, or the error of the entry instead. Returns the parcels that nobody waits for any more.
    pub(super) fn send(&mut self, stored: &Result<(), BrokerError>) -> Vec<(Holder, Parcel)> {
        for (result, to) in self.done.drain(..) {
            drop(to.send(stored.clone().and(result)));
        }
        let left = self.taken.drain(..).filter_map(|(holder, parcel, to)| {
            Some((holder, to.send(stored.clone().and(parcel)).err()?.ok()?))
        });
        left.collect()
    }
}
