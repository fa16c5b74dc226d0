//! A queue must know who holds each lock, so that only the holder can acknowledge the record. A holder is a
//! session of a Kafka client, or one request of a native worker. Each holder has a random token, which the
//! queue stores with the lock.
//!
//! The locks of a session end with the session. There is one exception: if the node ends the session because
//! it has lost contact with the cluster, and the queue orders records by key, the locks run until they
//! expire. A native worker (a client of tidelog's own protocol) has no state on a node, so it keeps its locks
//! across a failover. Each of its requests gets a new token, so a late acknowledgement never ends a later
//! lock.

pub(super) mod reservations;

use std::sync::Arc;

use tidelog_state::queues::{Holder, QueueKey};
use tidelog_wire::ids::GroupId;

use self::reservations::Member;
use super::jobs::Job;
use super::pending_state::SessionEnd;
use super::{QueueLocation, WorkQueues, WorkQueuesState};
use crate::effects::BoxedFuture;
use crate::error::{BrokerError, not_ready};

/// A holder of locks. If it is a session, dropping it ends them.
#[derive(Debug)]
pub struct Worker {
    pub(super) holder: Holder,
    session: Option<Session>,
}

#[derive(Debug)]
struct Session {
    shared: Arc<WorkQueuesState>,
    member: Arc<Member>,
}

impl Worker {
    /// The native worker that has got this token.
    #[must_use]
    pub const fn with_token(token: u64) -> Self {
        Self { holder: Holder::Worker(token), session: None }
    }

    pub(super) fn session(queues: WorkQueues<'_>, group: &str, member: &str) -> Result<Self, BrokerError> {
        let holder = Holder::Session(queues.random_token()?);
        queues.shared.table.sessions.lock().insert(holder);
        // Another principal must not stand in the way of a member by using its id.
        let member = queues.shared.table.member(group, &format!("{:x} {member}", queues.context.owner.0));
        Ok(Self { holder, session: Some(Session { shared: Arc::clone(queues.shared), member }) })
    }

    /// The member, if it is a session.
    pub(super) fn member(&self) -> Option<&Member> {
        self.session.as_ref().map(|session| &*session.member)
    }

    pub(super) fn note(&self, key: QueueKey, group: GroupId) {
        if let Some(member) = self.member() {
            member.note(self.holder, key, group);
        }
    }

    /// Ends the locks of a session that its client has closed. That is no failure of their records.
    ///
    /// The release is queued **before this function returns**. The future completes once each
    /// queue has stored it, or has failed to. Answer the client only then, because a share group
    /// with locks cannot be reset or deleted. After a failure, the locks end with the next leader
    /// of their queue, or expire.
    pub fn close(&self) -> BoxedFuture<()> {
        let releases = self.end_as(SessionEnd::Closed);
        Box::pin(async move {
            for release in releases {
                drop(release.await);
            }
        })
    }

    /// Ends the locks of a session. That is a failure of their records, unless the node has ended the connection.
    pub fn end(&self) {
        let is_cut_off = self.session.as_ref().is_some_and(|session| session.shared.own.is_cut_off());
        self.end_as(if is_cut_off { SessionEnd::CutOff } else { SessionEnd::Lost });
    }

    /// Tells each queue in which the session may hold locks. Returns their answers.
    fn end_as(&self, end: SessionEnd) -> Vec<BoxedFuture<Result<(), BrokerError>>> {
        let Some(Session { shared, member }) = &self.session else { return Vec::new() };
        let queues = shared.own();
        let mut answers = Vec::new();
        for (key, group) in member.forget(self.holder).into_iter().filter(|_| !queues.context.is_stopping()) {
            // A queue with locks has a task, unless this node has just become its leader again.
            if queues.shared.table.running.lock().contains_key(&key) {
                let job = |to| Job::EndSession(self.holder, end, to);
                answers.push(queues.ask(QueueLocation { key, group }, job));
            }
        }
        answers
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.end();
        if let Some(session) = &self.session {
            session.shared.table.sessions.lock().remove(&self.holder);
        }
    }
}

impl WorkQueues<'_> {
    pub(super) fn random_token(self) -> Result<u64, BrokerError> {
        let number = self.context.effects().random.number();
        let number = number.map_err(|error| not_ready!("a random number ({error})"))?;
        Ok(u64::try_from(number >> 64).unwrap_or_default())
    }
}
