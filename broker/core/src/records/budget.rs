//! A node refuses all appends once its queue of appends is full, so one flooding producer could block all
//! others. Therefore each principal (the identity of a client) gets a share of the waiting appends and of
//! their bytes. A principal at its share is refused while the others still find space.
//!
//! An append counts against the share until the node knows its outcome. So a client that does not read its
//! answers keeps no share, and a client that gives up early frees no share.
//!
//! A *wide* request has more than [`APPENDS_ASSURED`] batches, perhaps more than the share allows. The node
//! does not refuse it for that reason. It proposes the batches in *runs* of up to that number, and each run
//! waits for space until the deadline of the request. So a request is never too wide, and the queue stays
//! short for other principals.
//!
//! Kafka clients cannot be told to pause, and some give up after a few errors. So their other (*narrow*)
//! requests also wait if the node would refuse them. The wait stops the connection, and TCP slows the
//! producer down. A request waits for at most half of its remaining time, because its commit may need the
//! rest. Then the node admits or refuses it at once. The waiting narrow requests of one principal are served
//! in order.
//!
//! A client that takes no answers (`acks=0`) cannot retry. Its batches wait in the same queue, however long
//! that takes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidelog_consensus::core::ProposeError;
use tidelog_messages::access::Principal;
use tidelog_node::runtime::{APPENDS_ASSURED, Admission, NodeHandle, Reservation};
use tidelog_state::machine::{OWNED_PRODUCERS_MAX, TableSizes};
use tidelog_wire::ids::GroupId;
use tidelog_wire::lengths::wide;
use tidelog_wire::limits::KIB;

use super::Records;
use crate::effects::Deadline;
use crate::fairness::{Budget, Budgets, FairSemaphore};

/// How often a waiting request looks for space. The share also grows without any outcome, with the speed of the node.
const SPACE_INTERVAL: Duration = Duration::from_millis(1);
/// So many of these intervals count like one refusal for `tidelog health`. A short wait on an idle node is
/// normal.
const INTERVALS_NOTED: u32 = 250;
/// Smaller batches of administrators take no share of the bytes. On a slow disk, their number limits them first.
const COUNTED_BYTES_MIN: usize = 64 * KIB;

#[derive(Debug)]
pub(crate) struct AppendBudgets {
    appends: Arc<Budget>,
    bytes: Arc<Budget>,
    /// Only counts refusals for `tidelog health`. Each log checks this share itself.
    pub(super) producers: Arc<Budget>,
    /// The same for idempotency keys.
    pub(super) keys: Arc<Budget>,
    /// One request of each principal looks for space. Its other requests wait in line.
    line: FairSemaphore,
    /// The same for requests that may use the whole share, and so must not wait behind the others.
    full_line: FairSemaphore,
    /// The intervals for which each principal has waited since that was last noted.
    waited: Mutex<BTreeMap<Principal, u32>>,
}

impl AppendBudgets {
    pub(crate) fn new(budgets: &Budgets, bytes_max: u64) -> Self {
        let task = "This principal sends more appends than the node finishes. If the disks and the other nodes are healthy, give \
                    it a quota with `tidelog quota set`, or add nodes.";
        Self {
            appends: budgets.budget("waiting appends", u32::MAX.into(), task),
            bytes: budgets.budget(
                "bytes of waiting appends",
                bytes_max,
                task,
            ),
            producers: budgets.budget(
                "active producers in one partition or raft group",
                wide(OWNED_PRODUCERS_MAX),
                "Find the application of this principal that creates ever new producers, and let it keep them.",
            ),
            keys: budgets.budget(
                "idempotency keys in one raft group",
                wide(TableSizes::REAL.keys_max),
                "Let the HTTP clients of this principal send fewer requests, with more records in each.",
            ),
            line: FairSemaphore::with_share(tokio::sync::Semaphore::MAX_PERMITS, 1),
            full_line: FairSemaphore::with_share(tokio::sync::Semaphore::MAX_PERMITS, 1),
            waited: Mutex::default(),
        }
    }

    /// Counts an interval in which `client` waits for a queue with `space`.
    fn count_wait(&self, client: &Principal, space: u64) {
        let mut waited = self.waited.lock();
        match waited.remove(client).unwrap_or(0) + 1 {
            INTERVALS_NOTED => {
                let (own, share) = self.appends.queued(client, space);
                self.appends.note_full(share.saturating_sub(own) + 1, space);
            }
            intervals => drop(waited.insert(client.clone(), intervals)),
        }
    }
}

impl Records<'_> {
    /// Takes the shares for the next run of a request. One that has passed [`Records::wait_for_space`] is not refused.
    pub(super) fn reserve(
        self,
        node: &NodeHandle,
        progress: &mut Progress,
        group: GroupId,
        batches: usize,
        bytes: usize,
    ) -> Result<Option<Reservation>, ProposeError> {
        let shares = &self.shared.budgets;
        let client = self.context.limited_client();
        let of_appends = |count| client.map(|client| shares.appends.overdraw(client, wide(count)));
        if progress.pace == Pace::AtOnce {
            let first = self.admit_append(node, &mut progress.admission, group, bytes)?;
            let with_rest = |first| -> Reservation { Box::new((first, of_appends(batches - 1))) };
            return Ok(if batches > 1 { first.map(with_rest) } else { first });
        }
        if client.is_none() && bytes < COUNTED_BYTES_MIN {
            return Ok(None);
        }
        Ok(Some(Box::new((shares.bytes.overdraw(client, wide(bytes)), of_appends(batches)))))
    }

    /// Checks that the client may add a batch of `bytes` for `group`. The batches of a request share `admission`.
    pub(crate) fn admit_append(
        self,
        node: &NodeHandle,
        admission: &mut Admission,
        group: GroupId,
        bytes: usize,
    ) -> Result<Option<Reservation>, ProposeError> {
        let Some(client) = self.context.limited_client() else { return Ok(None) };
        let shares = &self.shared.budgets;
        let busy = |_| node.refuse_append(group);
        let of_bytes = match shares.bytes.used_by(client) {
            // Small batches of others must not starve one that is larger than the share.
            0 => shares.bytes.overdraw(client, wide(bytes)),
            _ => shares.bytes.enqueue(client, wide(bytes), u64::MAX).map_err(busy)?,
        };

        if shares.appends.used_by(client) < wide(APPENDS_ASSURED) {
            *admission = Admission::Admitted;
        }

        let of_appends = match admission {
            Admission::Open => shares.appends.enqueue(client, 1, node.appends_max()).map_err(busy)?,
            Admission::Admitted | Admission::FreesSpace => shares.appends.overdraw(client, 1),
        };
        Ok(Some(Box::new((of_bytes, of_appends))))
    }
}

/// How far the batches of one request have come.
#[derive(Clone, Debug)]
pub(super) struct Progress {
    pub(super) admission: Admission,
    pace: Pace,
    /// When a narrow request stops waiting. Its first wait sets this for all its batches.
    latest: Option<Deadline>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pace {
    /// They are admitted or refused at once.
    AtOnce,
    /// They are few. The first waits for a place, and each run for its bytes, if the node would refuse them.
    Together,
    /// Each run waits for space and for bytes.
    Waiting,
    /// Each waits for a place and for its bytes, without a deadline.
    NoTimeout,
    /// One has waited in vain. None of the rest is proposed.
    Late,
}

impl Progress {
    /// For a request with so many `batches`. If its client `cannot_retry`, even a narrow one waits.
    pub(super) const fn new(batches: usize, cannot_retry: bool) -> Self {
        match batches > APPENDS_ASSURED {
            _ if cannot_retry => Self { admission: Admission::Admitted, pace: Pace::NoTimeout, latest: None },
            true => Self { admission: Admission::Admitted, pace: Pace::Waiting, latest: None },
            false => Self { admission: Admission::Open, pace: Pace::Together, latest: None },
        }
    }

    /// For a request with one batch, whose client pauses after a refusal.
    pub(super) const fn single() -> Self {
        Self { admission: Admission::Open, pace: Pace::AtOnce, latest: None }
    }

    /// Whether a run with so many `batches` and `bytes` may be proposed as a whole. A client that cannot retry repeats each
    /// batch by itself.
    pub(super) fn is_one_run(&self, batches: usize, bytes: usize) -> bool {
        batches <= APPENDS_ASSURED && bytes < COUNTED_BYTES_MIN && !self.has_no_timeout()
    }

    pub(super) fn has_no_timeout(&self) -> bool {
        self.pace == Pace::NoTimeout
    }

    /// Whether the next batch must wait for a place of its own.
    fn needs_place(&self) -> bool {
        self.admission == Admission::Open || self.has_no_timeout()
    }
}

impl Records<'_> {
    /// Waits until the client may propose the next run of its request, which has `bytes`. False if the `deadline` comes first.
    pub(super) async fn wait_for_space(
        self,
        progress: &mut Progress,
        bytes: usize,
        deadline: Deadline,
    ) -> bool {
        if let (Ok(node), Pace::Waiting) = (self.context.attached(), progress.pace)
            && !self.has_space(node)
            && self.context.effects().by(deadline, Box::pin(self.space(node))).await.is_none()
        {
            progress.pace = Pace::Late;
        }
        if let (Ok(node), Pace::Together | Pace::Waiting | Pace::NoTimeout) =
            (self.context.attached(), progress.pace)
        {
            let is_first = !self.shared.budgets.full_line.is_used_by(self.context.limited_client());
            if is_first && (!progress.needs_place() || self.has_place(node)) && self.has_share_of_bytes(bytes)
            {
                progress.admission = Admission::Admitted;
            } else {
                Box::pin(self.wait_for_share(node, progress, bytes, deadline)).await;
            }
        }
        progress.pace != Pace::Late
    }

    /// Waits until the node would admit the batch. If that takes too long, changes the pace.
    async fn wait_for_share(
        self,
        node: &NodeHandle,
        progress: &mut Progress,
        bytes: usize,
        deadline: Deadline,
    ) {
        let shares = &self.shared.budgets;
        let effects = self.context.effects();
        let needs_place = progress.needs_place();
        let client = self.context.limited_client().cloned();
        let admitted = async {
            let _turn = shares.full_line.take(&client).await;
            loop {
                if needs_place && !self.has_place(node) {
                    shares.appends.note_full(1, node.appends_max());
                } else if !self.has_share_of_bytes(bytes) {
                    shares.bytes.note_full(wide(bytes), u64::MAX);
                } else {
                    return;
                }
                effects.sleep(SPACE_INTERVAL).await;
            }
        };

        let (latest, afterwards) = match progress.pace {
            Pace::NoTimeout => return admitted.await,
            Pace::Together | Pace::AtOnce => {
                let half = effects.after(deadline.0.saturating_sub(effects.now()) / 2);
                (*progress.latest.get_or_insert(half), Pace::AtOnce)
            }
            Pace::Waiting | Pace::Late => (deadline, Pace::Late),
        };

        match effects.by(latest, admitted).await {
            Some(()) => progress.admission = Admission::Admitted,
            None => progress.pace = afterwards,
        }
    }

    /// Whether neither the share of the client nor the node refuses one more append for their number.
    fn has_place(self, node: &NodeHandle) -> bool {
        let appends = &self.shared.budgets.appends;
        let waiting = wide(node.waiting());
        let few = wide(APPENDS_ASSURED);
        let space = node.appends_max();
        let node_admits = waiting < space || waiting.saturating_sub(appends.used()) < few;
        self.context.limited_client().map_or(node_admits, |client| {
            let (own, share) = appends.queued(client, space);
            own < few || (own < share && node_admits)
        })
    }

    /// Administrators use half of what the others leave, so that the raft core rarely refuses one of their batches.
    fn has_share_of_bytes(self, bytes: usize) -> bool {
        let budget = &self.shared.budgets.bytes;
        let client = self.context.limited_client();
        if client.is_none() && bytes < COUNTED_BYTES_MIN {
            return true;
        }

        let (own, share) = client.map_or_else(
            || {
                let own = budget.used_by(client);
                let of_users = budget.used().saturating_sub(own);
                (own, self.context.limits().memory.append_bytes().saturating_sub(of_users) / 2)
            },
            |client| budget.queued(client, u64::MAX),
        );
        own == 0 || own.saturating_add(wide(bytes)) <= share
    }

    async fn space(self, node: &NodeHandle) {
        let shares = &self.shared.budgets;
        let effects = self.context.effects();
        let _turn = shares.line.take(&self.context.limited_client().cloned()).await;
        while !self.has_space(node) {
            if let Some(client) = self.context.limited_client() {
                shares.count_wait(client, node.appends_max());
            }
            effects.sleep(SPACE_INTERVAL).await;
        }
    }

    /// Wide requests leave a quarter of the share to the narrow ones of their principal.
    fn has_space(self, node: &NodeHandle) -> bool {
        let appends = &self.shared.budgets.appends;
        let space = node.appends_max();
        let (own, share) = self.context.limited_client().map_or_else(
            || {
                let of_users = appends.used();
                (wide(node.waiting()).saturating_sub(of_users), space.saturating_sub(of_users))
            },
            |client| appends.queued(client, space),
        );
        own < (share - share / 4).max(wide(APPENDS_ASSURED))
    }
}
