//! Proposes commands to a raft group, and waits for their outcomes.
//!
//! One request may have many small commands, so the cost for each command must be low. The commands that a
//! caller has for one group share one check of the node's state, one waiter (the entry that receives their
//! answers) and one reservation (the caller's share of the waiting appends). Each command has its own
//! outcome, even if it shares an entry with other commands (`crate::runtime::threads::bundler`).
//!
//! 1. [`NodeHandle::submit_all`] admits the commands, registers their waiter, and queues them for the core.
//! 2. [`Proposals::outcomes`] waits until each command has an answer.
//! 3. If the caller gives up, the raft core forgets the tokens that identify its commands. But commands with
//!    a reservation stay known until their answers arrive or the reservation expires, because their entries
//!    still take memory.
//!
//! Not here: the table of waiters (`crate::runtime::threads::waiters`).

use std::sync::Arc;
use std::time::Duration;

use tidelog_consensus::core::{GroupStatus, Input, Proposal, ProposeError, Token};
use tidelog_state::command::{self, Command};
use tidelog_state::outcome::Outcome;
use tidelog_state::versions;
use tidelog_wire::ids::GroupId;
use tokio::sync::oneshot::{self, error::TryRecvError};

use super::{HandleState, NodeHandle};
use crate::runtime::executor::TimedOut;
use crate::runtime::full_disks::{has_client_state, is_queue_work, is_settling};
use crate::runtime::threads::combining_queue::OfferRefusal;
use crate::runtime::threads::waiters::{Reply, Reservation};

/// Whether the node has had space for the appends of a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Admission {
    /// It has taken none of them yet.
    #[default]
    Open,
    /// It has taken one.
    Admitted,
    /// They are dead letters for which retention waits. So even full disks take them if they fit.
    FreesSpace,
}

/// Commands that are proposed to one group.
#[derive(Debug)]
pub struct Proposals {
    waiting: PendingReplies,
    begun: Duration,
}

impl Proposals {
    /// The result of each command in order, once this node has applied or refused all, or after `within`. A command without a
    /// result may still be applied.
    pub async fn outcomes(mut self, within: Duration) -> Vec<Option<Result<Outcome, ProposeError>>> {
        let replies = self.waiting.replies(within).await;
        let PendingReplies { shared, group, .. } = &self.waiting;
        let took = shared.clock.now().saturating_sub(self.begun);
        let result = |reply: Option<Reply>| {
            let result = reply.map(|reply| match reply {
                Reply::Outcome(outcome) => Ok(outcome),
                Reply::Failed(error) => Err(error),
                Reply::ReadIndex(_) => Err(ProposeError::MayHaveCommitted { group: *group }),
            });
            match &result {
                Some(Ok(Outcome::Appended { duplicate: false, .. })) => {
                    shared.metrics.append_time.observe(took);
                }
                Some(Ok(_)) => {}
                Some(Err(_)) | None => drop(shared.metrics.proposals_failed.inc()),
            }
            result
        };
        replies.into_iter().map(result).collect()
    }
}

impl NodeHandle {
    /// Proposes `command` to `group` before it returns. The future gives the outcome once this node
    /// has applied the command. A command that some node does not support yet is refused without a proposal.
    ///
    /// # Errors
    /// [`ProposeError`] says whether the command may still be applied. After `within` it is
    /// [`ProposeError::MayHaveCommitted`].
    pub fn submit(
        &self,
        group: GroupId,
        command: Command,
        within: Duration,
    ) -> impl Future<Output = Result<Outcome, ProposeError>> + Send + use<> {
        let proposals = self.submit_all(&mut Admission::default(), None, group, vec![command]);
        async move {
            let outcome = proposals.outcomes(within).await.pop().flatten();
            outcome.unwrap_or(Err(ProposeError::MayHaveCommitted { group }))
        }
    }

    /// As [`NodeHandle::submit`], for several commands in this order. The node keeps `reservation` until all have an outcome,
    /// but no longer than the time that comes with it.
    ///
    /// All calls for one request share `admission`. If one append is admitted, the number of waiting ones refuses none of
    /// the rest. The caller must wait for space between the calls.
    pub fn submit_all(
        &self,
        admission: &mut Admission,
        reservation: Option<(Reservation, Duration)>,
        group: GroupId,
        commands: Vec<Command>,
    ) -> Proposals {
        let begun = self.shared.clock.now();
        let status = self.status(group);
        let is_doubtful = group != GroupId::META && self.may_be_retired();
        let view = GroupView { group, status: status.as_deref(), is_doubtful, now: begun };
        let mut used = None;
        let admit = |command: Command| {
            if let Some(generation) = command.batch().map(|(log, _)| log.generation)
                && used.replace(generation) != Some(generation)
            {
                self.note_use(generation);
            }
            self.admit(&view, admission, command)
        };

        let admitted: Vec<_> = commands.into_iter().map(admit).collect();
        let reservation = reservation.map(|(reserved, time)| (reserved, begun.saturating_add(time)));
        let waiting = self.wait_for(group, admitted.len(), reservation);
        let takes_inputs = self.takes_inputs(group);
        for (token, admitted) in (waiting.first.0..).map(Token).zip(admitted) {
            let offered = admitted.and_then(|entry| {
                let bytes = entry.data.len();
                let offer = |()| self.offer(group, Input::Propose { group, token, entry }, bytes);
                takes_inputs.and_then(offer).map_err(Reply::Failed)
            });
            if let Err(refusal) = offered {
                self.shared.waiters.complete(token, refusal);
            }
        }
        Proposals { waiting, begun }
    }

    /// The entry of a command, or the reason why this node does not propose it.
    fn admit(
        &self,
        view: &GroupView<'_>,
        admission: &mut Admission,
        command: Command,
    ) -> Result<Proposal, Reply> {
        let GroupView { group, status, is_doubtful, now } = *view;
        if let Some(refusal) = versions::refuse_new(&command, || self.catalogue()) {
            return Err(Reply::Outcome(Outcome::Refused(refusal)));
        }
        if is_doubtful {
            return Err(Reply::Failed(match status.and_then(|status| status.leader) {
                Some(leader) if leader == self.shared.identity.node => ProposeError::NotReady { group },
                other => ProposeError::not_leader(group, other),
            }));
        }

        let appends = command.batch().is_some();
        let is_of_client = has_client_state(&command);
        let are_letters = *admission == Admission::FreesSpace;
        let settles = is_settling(&command);
        let needs_space = are_letters || is_queue_work(&command);
        let (context, data) = command::encode(command);
        let disks = &self.shared.full_disks;
        let size = data.len().saturating_add(context.len());
        let is_full = needs_space && disks.is_exhausted(status) && !(settles && disks.admits_settling(size))
            || match appends {
                // Full disks take only letters for which retention waits.
                true => disks.refuses(status) && !(are_letters && disks.admits_letters(status, size)),
                false => is_of_client && !disks.admits_state(status, size),
            };

        if is_full {
            return Err(Reply::Failed(ProposeError::DiskFull { group }));
        }
        if appends && *admission == Admission::Open {
            self.shared.waiters.admit(group, now).map_err(Reply::Failed)?;
            *admission = Admission::Admitted;
        }
        Ok(Proposal { context: context.into(), data })
    }

    /// Registers a waiter and queues its input for the core.
    pub(super) fn enter(
        &self,
        group: GroupId,
        input: impl FnOnce(Token) -> Input,
    ) -> Result<PendingReplies, ProposeError> {
        self.takes_inputs(group)?;
        let waiting = self.wait_for(group, 1, None);
        let token = waiting.first;
        let offered = self.offer(group, input(token), 0);
        offered.inspect_err(|error| self.shared.waiters.complete(token, Reply::Failed(*error)))?;
        Ok(waiting)
    }

    /// Registers a waiter for `count` answers. A reservation comes with the time at which it ends at the latest.
    fn wait_for(
        &self,
        group: GroupId,
        count: usize,
        reservation: Option<(Reservation, Duration)>,
    ) -> PendingReplies {
        let (reservation, end) = reservation.unzip();
        let (first, replies) = self.shared.waiters.enter(count, reservation);
        let if_dropped = end.map_or(DropAction::Forget, DropAction::WaitUntil);
        PendingReplies { shared: Arc::clone(&self.shared), group, first, count, replies, if_dropped }
    }

    fn takes_inputs(&self, group: GroupId) -> Result<(), ProposeError> {
        if self.shared.published.is_stopping() {
            return Err(ProposeError::Stopping);
        }
        if self.is_retired() { Err(ProposeError::NoLeader { group }) } else { Ok(()) }
    }

    fn offer(&self, group: GroupId, input: Input, bytes: usize) -> Result<(), ProposeError> {
        self.shared.inbox.offer_input(input, bytes).map_err(|not_taken| match not_taken {
            OfferRefusal::Full => {
                self.shared.metrics.inputs_dropped.inc();
                ProposeError::busy(group)
            }
            OfferRefusal::Closed => ProposeError::Stopping,
        })
    }
}

/// What the admission of all commands for a group depends on.
#[derive(Clone, Copy)]
struct GroupView<'a> {
    group: GroupId,
    status: Option<&'a GroupStatus>,
    /// Whether the other nodes may have retired this replica.
    is_doubtful: bool,
    now: Duration,
}

/// A caller that waits for the answers to `count` tokens, from `first` on.
#[derive(Debug)]
pub(super) struct PendingReplies {
    shared: Arc<HandleState>,
    group: GroupId,
    first: Token,
    count: usize,
    replies: oneshot::Receiver<Vec<Option<Reply>>>,
    if_dropped: DropAction,
}

/// What happens if a caller stops waiting.
#[derive(Clone, Copy, Debug)]
enum DropAction {
    /// The answers have arrived, so the waiter is already removed.
    Nothing,
    /// The core forgets the tokens.
    Forget,
    /// A task waits instead. The entries still take space, so a caller must not free its reservation by giving up.
    WaitUntil(Duration),
}

impl PendingReplies {
    /// Waits for a single answer. Returns [`ProposeError::MayHaveCommitted`] after `within`.
    pub(super) async fn reply(mut self, within: Duration) -> Reply {
        let reply = self.replies(within).await.pop().flatten();
        reply.unwrap_or(Reply::Failed(ProposeError::MayHaveCommitted { group: self.group }))
    }

    /// All answers, or those that have arrived `within` this time. Sets no timer if the time is over: each takes a millisecond,
    /// and a request may have thousands of parts.
    async fn replies(&mut self, within: Duration) -> Vec<Option<Reply>> {
        let replies = match self.replies.try_recv() {
            Err(TryRecvError::Empty) if within.is_zero() => Err(TimedOut),
            Err(TryRecvError::Empty) => {
                self.shared.executor.timeout(within, &mut self.replies).await.map(Result::ok)
            }
            replies => Ok(replies.ok()),
        };

        let replies = match replies {
            Ok(replies) => replies,
            Err(TimedOut) => match self.shared.waiters.replies_so_far(self.first) {
                Some(replies) => return replies,
                // The last answer is on its way.
                None => (&mut self.replies).await.ok(),
            },
        };

        self.if_dropped = DropAction::Nothing;
        // The node has ended, and has dropped its waiters.
        let unknown = Reply::Failed(ProposeError::MayHaveCommitted { group: self.group });
        replies.unwrap_or_else(|| vec![Some(unknown); self.count])
    }
}

impl Drop for PendingReplies {
    fn drop(&mut self) {
        let shared = &self.shared;
        let group = self.group;
        match self.if_dropped {
            DropAction::Nothing => {}
            DropAction::Forget => {
                let tokens = shared.waiters.leave(self.first);
                if !tokens.is_empty() {
                    shared.inbox.push_input(Input::Forget { group, tokens });
                }
            }
            DropAction::WaitUntil(end) => {
                let replies = std::mem::replace(&mut self.replies, oneshot::channel().1);
                let mut waiting =
                    Self { shared: Arc::clone(shared), replies, if_dropped: DropAction::Forget, ..*self };
                let left = end.saturating_sub(shared.clock.now());
                shared.executor.spawn(Box::pin(async move { drop(waiting.replies(left).await) }));
            }
        }
    }
}
