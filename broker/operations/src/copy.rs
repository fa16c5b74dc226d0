//! Copies channels into a cluster with their offsets and chains. `import` and `restore` share this code.
//!
//! A *chain* is the running hash of a log's history. Equal chains at equal offsets prove equal records.
//!
//! A copy can take hours. A lost answer, a new leader or another writer must neither repeat nor reorder its
//! records. So each request names the offset and the chain at which the log must end, and the node refuses the
//! request otherwise. After a failure, the command asks for the log end and continues there. A repeated command
//! continues in the same way.
//!
//! 1. [`create`] creates the channel. Its logs begin at the offsets and with the chains of the source.
//! 2. A thread reads the batches of a log, and [`copy_batches`] appends them. Several batches are in flight
//!    at the same time.
//! 3. [`set_positions`] sets cursors, the offsets of consumer groups, and share groups.
//!
//! If this cluster must encrypt records that were plain in the source, its chains differ from the source's
//! chains ([`keys`]).

mod access;
mod changes;
mod channel;
mod keys;
mod letters;
pub(crate) mod pipe;
mod positions;
mod queues;
mod saved_queue;
mod target;

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryFutureExt as _;
use tidelog_engine::segment::frame::chain_after;
use tidelog_messages::protocol::{CopyPurpose, RequestError, typed};
use tidelog_wire::batch::{AnyBatch, Batch, BatchLimits, CHAIN_FROM, StoredBatch};
use tidelog_wire::ids::{Chain, Offset};
use tidelog_wire::lengths::wide;
use tidelog_wire::records::ControlRecord;

use crate::error::{OperationError, Result};
pub use access::RestoredAccess;
pub(crate) use access::{check_revocations, restore_access, restore_quotas};
pub(crate) use changes::configure;
pub(crate) use channel::{TargetChannel, Template, as_text, create, is_removing};
pub(crate) use keys::{SourceKeys, by_master};
pub use positions::CopiedPositions;
pub(crate) use positions::set_positions;
pub use queues::CopiedQueues;
pub(crate) use queues::Scope;
pub(crate) use target::{CopiedLog, Copies, ReplicaSelection, Target};

/// Batches that are on their way at the same time.
pub(crate) const WINDOW: usize = 32;
/// Most offsets in one batch, and in one gap. Compaction joins the batches of a gap.
const BATCH_OFFSETS_MAX: u64 = (1 << 31) - 1;
const GAP_MAX: u64 = 1 << 48;
/// Attempts without a copied batch, after which the copying gives up.
const TRIES_MAX: u32 = 20;
/// Pause before the next attempt.
const PAUSE: Duration = Duration::from_millis(250);

/// A batch, and the log before and after it.
#[derive(Clone, Debug)]
pub(crate) struct Step {
    batch: Bytes,
    base: Offset,
    before: Chain,
    pub(crate) end: Offset,
    chain: Chain,
    /// No producer could send this batch here, because records are missing in it or before it.
    has_gaps: bool,
    has_plain_records: bool,
}

impl Step {
    /// The same step for a batch that the leader changes, so that its chain does not follow from its bytes.
    pub(crate) fn naming_its_chain(self) -> Self {
        Self { has_gaps: true, ..self }
    }
}

/// The part of a log that was read: its end, and the chain there.
#[derive(Clone, Copy, Debug)]
pub(crate) struct History {
    pub(crate) end: Offset,
    pub(crate) chain: Chain,
}

impl History {
    /// Adds the next batch. `chain` is the chain behind it in the source. `None` if records before it are lost: then
    /// the chain differs from that of the source, so that nobody takes the copy for a whole one.
    pub(crate) fn batch(&mut self, batch: &StoredBatch, chain: Option<Chain>) -> Step {
        let Self { end: base, chain: before } = *self;
        let last_delta = u64::from(batch.header().last_offset_delta.unsigned_abs());
        let end = base.plus(last_delta).plus(1);
        let covered = batch.bytes().get(CHAIN_FROM..).unwrap_or_default();
        let expected = chain_after(before, base, &[covered]);
        let chain = chain.unwrap_or(expected);
        let has_gaps = expected != chain || !is_whole(batch);
        let has_plain_records = batch.plain().is_some() && batch.count() > 0 && !batch.is_control();
        *self = Self { end, chain };
        Step { batch: batch.bytes().clone(), base, before, end, chain, has_gaps, has_plain_records }
    }

    /// Adds offsets up to `end`, which have no records. `chain` is as for a batch.
    ///
    /// # Errors
    /// No log has so many offsets without records, or they lie before the last batch.
    pub(crate) fn gap(&mut self, end: Offset, chain: Option<Chain>) -> Result<Vec<Step>, String> {
        let mut count = end.get().saturating_sub(self.end.get());
        let mut steps = Vec::new();
        if !(1..=GAP_MAX).contains(&count) {
            return Err(format!("{count} offsets without records at offset {}", self.end));
        }

        while count > 0 {
            let part = count.min(BATCH_OFFSETS_MAX);
            count -= part;
            steps.push(self.batch(&AnyBatch::removed(part).into(), chain.filter(|_| count == 0)));
        }
        Ok(steps)
    }
}

/// Whether a producer or the end of a transaction could have appended this batch.
fn is_whole(batch: &StoredBatch) -> bool {
    Batch::parse_stored(batch.bytes().clone(), BatchLimits::CAP, batch.is_transactional()).is_ok()
        || ControlRecord::of(batch.bytes()).is_some()
}

/// A chain as text: 16 hexadecimal digits.
#[must_use]
pub fn chain_text(chain: Chain) -> String {
    format!("{:016x}", chain.get())
}

/// Runs `read` in a thread, and copies the batches that it sends, after those that the partition has already. `copied`
/// gets their bytes. Returns the end and the chain after the last one, and the result of `read`.
pub(crate) async fn copy_batches<T: Send + 'static>(
    target: &Target,
    resumed_at: Offset,
    copied: impl Fn(u64),
    read: impl FnOnce(pipe::Sender) -> Result<T> + Send + 'static,
) -> Result<(Option<History>, T)> {
    let (steps, mut received) = pipe::with_capacity(target.client.read_ahead);
    let reading = target.client.executor.start_blocking(async move { read(steps) });
    let copy = async move {
        let mut last = None;
        while let Some(window) = received.next_window().await {
            target.copy_window(&window, resumed_at).await?;
            last = window.last().map(|step| History { end: step.end, chain: step.chain });
            copied(wide(window.iter().map(|step| step.batch.len()).sum()));
        }
        Ok::<_, OperationError>(last)
    };

    // A failed copy drops the receiver, so the thread ends too.
    let last = copy.await;
    let read = reading.await.map_err(|_| OperationError::NoResult)?;
    Ok((last?, read?))
}

impl Target {
    /// Copies those of at most [`WINDOW`] consecutive `steps` that end behind `resumed_at`.
    pub(crate) async fn copy_window(&self, steps: &[Step], resumed_at: Offset) -> Result<()> {
        if let Some(step) = steps.iter().find(|step| step.base < resumed_at && step.end >= resumed_at) {
            self.check_resumed(step, resumed_at).await?;
        }

        let known = steps.partition_point(|step| step.end <= resumed_at);
        copy_all(self, steps.get(known..).unwrap_or_default()).await
    }

    /// Checks that the partition has the records of the source up to `resumed_at`, which is in `step`.
    async fn check_resumed(&self, step: &Step, resumed_at: Offset) -> Result<()> {
        if step.end == resumed_at {
            return self.prove(step.end, step.chain, ReplicaSelection::Leader).await.map(|_| ());
        }

        let why = format!("it ends within the batch {}..{} of the source", step.base, step.end);
        Err(OperationError::SourceMismatch {
            channel: self.channel.clone(),
            log: self.log,
            offset: resumed_at,
            why,
        })
    }
}

/// Copies consecutive batches. After a failure, continues at the end of the log.
async fn copy_all(target: &Target, steps: &[Step]) -> Result<()> {
    let mut left = steps;
    let mut tries = 0;
    while !left.is_empty() {
        let failure = match Box::pin(target.prepared(left)).await {
            Err(OperationError::Request(error)) => Some(error),
            prepared => send_all(target, &prepared?).await,
        };
        let Some(error) = failure else { return Ok(()) };
        let end = target.end().await?;
        let done = left.iter().take_while(|step| step.end <= end).count();
        tries = if done > 0 { 0 } else { tries + 1 };

        let is_final = error.refusal().is_some() && done == 0 && tries > 2;
        if is_final || tries > TRIES_MAX {
            return Err(error.into());
        }
        left = left.get(done..).unwrap_or_default();
        target.client.sleep(PAUSE).await;
    }
    Ok(())
}

/// Sends all copies in order, and waits for the answers. Returns the first error.
async fn send_all(target: &Target, steps: &[Step]) -> Option<RequestError> {
    type Copy<'a> = Pin<Box<dyn Future<Output = Result<(), RequestError>> + Send + 'a>>;
    let copy = |step: &Step| -> Copy<'_> {
        let after = step.has_gaps.then_some(step.chain);
        let purpose = if target.is_restore { CopyPurpose::Restore } else { CopyPurpose::Import };
        let request = typed::copy(target.log, (step.base, step.before, after), purpose, step.batch.clone());
        let copied = target.client.call_leader(&target.channel, target.log, request);
        Box::pin(copied.map_ok(drop))
    };

    let mut copies: Vec<Copy<'_>> = steps.iter().map(copy).collect();
    let mut first = None;
    // The first poll of a copy sends it, so they are sent in this order.
    poll_fn(|context| {
        copies.retain_mut(|copy| {
            let Poll::Ready(result) = copy.as_mut().poll(context) else { return true };
            first = first.take().or(result.err());
            false
        });
        if copies.is_empty() { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
    first
}
