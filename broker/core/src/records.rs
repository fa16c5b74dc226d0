//! Clients of all protocols need to append records, read them, and find them by offset, time or leader epoch.
//! This feature does that for all front-ends.
//!
//! | file | content |
//! |---|---|
//! | `checks` | the permissions and limits that records pass, whatever their protocol |
//! | `produce`, `batches` | validates batches, and proposes several of them together |
//! | `pipeline`, `retries` | requests with many batches, and their order on a connection |
//! | `duplicates` | compares a retry with the stored records |
//! | `channel_appends`, `relay` | records for a whole channel, through any node, with idempotency keys |
//! | `conditions` | appends that are stored only if the log ends at an expected offset |
//! | `copies` | stores the batches that a mirror has fetched from another cluster |
//! | `encryption`, `decryption` | encrypts the batches of producers, and decrypts stored batches for readers |
//! | `copy_keys` | restores and imports in a cluster that encrypts |
//! | `budget` | limits how many appends of one principal (a client's identity) may wait |
//! | `unanswered` | repeats the refused batches of a client that takes no answers |
//! | `fetch` | reads from one or several logs, waiting for new records |
//! | `fetch::parts` | the batches that a fetch has read from each log, within the limits of its response |
//! | `archive`, `archive_questions` | reads old records that only the archive in the object store has |
//! | `committed` | hides the records of aborted transactions |
//! | `search` | filtered and decoded records of a channel |
//! | `schemas` | keys and values with a schema, as JSON |
//! | `watch` | which of many logs have new records |
//! | `zone_reads` | which replica serves a consumer in a zone |
//! | `offsets` | finds the ends of a log, and waits until this node's replica is current |
//! | `history` | records by time, ends of leader epochs |
//! | `traffic` | counts the records and bytes of each channel |
//! | `traces` | passes a sample of the appends to a tracer |
//! | `verify` | reads that look for damage |
//! | `sizes` | sizes of logs on disk |

mod archive;
mod archive_questions;
pub(crate) mod batches;
pub(crate) mod budget;
pub(crate) mod channel_appends;
mod checks;
pub(crate) mod committed;
mod conditions;
mod copies;
mod copy_keys;
mod decryption;
mod duplicates;
mod encryption;
pub(crate) mod fetch;
mod history;
pub(crate) mod offsets;
pub(crate) mod pipeline;
pub(crate) mod produce;
mod relay;
mod retries;
pub(crate) mod schemas;
mod search;
pub(crate) mod sizes;
#[cfg(feature = "traces")]
pub(crate) mod traces;
pub(crate) mod traffic;
mod unanswered;
mod verify;
pub(crate) mod watch;
pub(crate) mod zone_reads;

use std::sync::Arc;

use crate::channels::{self, Channels};
use crate::context::Context;
use crate::fairness::FairSemaphore;
use crate::forwarding::{self, Forwarder};
use crate::transactions::{self, Transactions};

/// The records of all logs, for one client.
#[derive(Clone, Copy, Debug)]
pub struct Records<'a> {
    context: &'a Arc<Context>,
    shared: &'a Arc<RecordsState>,
}

/// The state of appends and reads on this node, which all callers share.
#[derive(Debug)]
pub(crate) struct RecordsState {
    forwarding: Arc<forwarding::ForwardingState>,
    channels: Arc<channels::ChannelsState>,
    transactions: Arc<transactions::TransactionsState>,
    budgets: budget::AppendBudgets,
    traffic: traffic::Meters,
    relaying: relay::Turns,
    searches: committed::Searches,
    wrong_tags: decryption::WrongTags,
    unreserved_reads: FairSemaphore,
    time_lookups: FairSemaphore,
    search_steps: FairSemaphore,
    scans: FairSemaphore,
    batch_checks: FairSemaphore,
    comparisons: FairSemaphore,
    verifying: FairSemaphore,
    archive_reads: FairSemaphore,
    schemas: parking_lot::Mutex<Option<Arc<dyn schemas::Schemas>>>,
    #[cfg(feature = "traces")]
    tracer: std::sync::OnceLock<traces::Tracer>,
}

impl RecordsState {
    pub(crate) fn new(
        context: &Context,
        budgets: budget::AppendBudgets,
        forwarding: &Arc<forwarding::ForwardingState>,
        channels: &Arc<channels::ChannelsState>,
        transactions: &Arc<transactions::TransactionsState>,
    ) -> Self {
        let memory = context.limits().memory;
        let threads = batches::threads(context.effects().processors).min(memory.verifying_threads());
        Self {
            forwarding: Arc::clone(forwarding),
            channels: Arc::clone(channels),
            transactions: Arc::clone(transactions),
            budgets,
            relaying: relay::Turns::default(),
            traffic: traffic::Meters::new(context.effects().now()),
            searches: committed::Searches::default(),
            wrong_tags: decryption::WrongTags::default(),
            unreserved_reads: FairSemaphore::new(fetch::UNRESERVED_READS_MAX),
            time_lookups: FairSemaphore::new(memory.time_lookups()),
            search_steps: FairSemaphore::new(memory.search_steps()),
            scans: FairSemaphore::new(search::scan::SCANS_MAX),
            batch_checks: FairSemaphore::new(threads),
            // A comparison keeps its turn while it waits for the archive.
            comparisons: FairSemaphore::with_share(
                duplicates::COMPARISONS_MAX,
                duplicates::COMPARISONS_MAX / 2,
            ),
            verifying: FairSemaphore::new(1),
            // A read of the archive keeps its turn while the store is silent. So one principal gets only a
            // quarter of the turns.
            archive_reads: FairSemaphore::with_share(memory.archive_reads(), memory.archive_reads() / 4),
            schemas: parking_lot::Mutex::new(None),
            #[cfg(feature = "traces")]
            tracer: std::sync::OnceLock::new(),
        }
    }

    pub(crate) const fn serve<'a>(self: &'a Arc<Self>, context: &'a Arc<Context>) -> Records<'a> {
        Records { context, shared: self }
    }
}

impl<'a> Records<'a> {
    pub(crate) fn forwarder(self) -> Forwarder<'a> {
        self.shared.forwarding.serve(self.context)
    }

    fn channels(self) -> Channels<'a> {
        self.shared.channels.serve(self.context)
    }

    fn transactions(self) -> Transactions<'a> {
        self.shared.transactions.serve(self.context)
    }

    fn to_handle(self) -> RecordsHandle {
        RecordsHandle { context: Arc::clone(self.context), shared: Arc::clone(self.shared) }
    }

    /// What this node has acknowledged and served.
    pub(crate) fn traffic(self) -> &'a traffic::Meters {
        &self.shared.traffic
    }

    /// The threads that look up times in logs.
    pub(crate) fn time_lookups(self) -> &'a FairSemaphore {
        &self.shared.time_lookups
    }

    /// The threads that decompress batches.
    pub(crate) fn batch_checks(self) -> &'a FairSemaphore {
        &self.shared.batch_checks
    }
}

/// [`Records`] for work that outlives a call.
#[derive(Debug)]
struct RecordsHandle {
    context: Arc<Context>,
    shared: Arc<RecordsState>,
}

impl RecordsHandle {
    const fn records(&self) -> Records<'_> {
        self.shared.serve(&self.context)
    }
}
