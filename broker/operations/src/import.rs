//! Imports a channel into a cluster from files: the data directory of an embedded engine, or copies of the
//! data directories of nodes.
//!
//! The records keep their offsets, so that their readers can continue.
//!
//! 1. The import locks the directories, so that they do not change, and finds the logs of the channel
//!    (`source`).
//! 2. It creates the channel, whose logs begin at the offsets and with the chains of the source. A *chain* is
//!    the running hash of a log's history.
//! 3. It copies the batches with their offsets. So the chain after each batch is the source's chain, unless
//!    records are lost or this cluster must encrypt them (`crate::copy`).
//! 4. It compares the chains of all replicas. Then it sets cursors, the offsets of consumer groups, and share
//!    groups, if the directories have them.
//!
//! Damage in the source stops the import, unless the caller allows skipping it. Then the offsets of lost
//! records stay free, so that no consumer takes another record for a lost record. The chain differs from
//! there on, so that a later import from a better source does not take this copy for complete.
//!
//! A node that was killed may have batches in its segments whose raft entries were never committed. Only its
//! raft log could tell which batches these are, so all such candidates are *unproven*. The import refuses such
//! a source until the caller has [chosen](UnprovenPolicy) whether to copy them. Omitted records count as lost.
//!
//! The raft log of such a node may also have acknowledged batches that no segment has. The import cannot copy
//! these batches, because they get their offsets only when a running node applies their raft entries. They
//! count as damage.

mod reading;
mod source;
mod transactions;

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::Serialize;
use tidelog_engine::storage::Storage;
use tidelog_messages::protocol::{ErrorCode, ErrorReply, OffsetSpec, typed};
use tidelog_wire::ids::{Chain, Generation, LogId, NodeId, Offset};

use crate::Progress;
use crate::client::AdminClient;
use crate::copy::{
    self, CopiedLog, CopiedPositions, History, ReplicaSelection, Scope, SourceKeys, Target, Template,
    chain_text,
};
use crate::error::{OperationError, Result};
pub use reading::SkippedPart;
use reading::{Contents, read_all};
use source::LogBeginning;
pub use source::Source;
pub use transactions::{Fate, UncommittedTransactions};

/// An import reads settings from checkpoints. It cannot tell whether they are current.
const WITHOUT_SETTINGS: &str = "the source has no settings of this channel, so none are copied, and no share group. If it is a \
     node that was killed, they may be only in its raft log: queues would then deliver delayed records at once";
const WITH_LETTERS: &str = "unless the source was stopped cleanly, a queue and its dead-letter channel may be of different \
     moments: recent letters may be missing, and a recent `group retry` may be lost; see docs/applications/queues.md";
const NOW_WRITABLE: &str = "the channel was read-only or mirrored, but its copy takes appends. Another cluster may have used \
     its next offsets: stop appends with `tidelog channel configure --read-only`";

/// What an import does with a source that is not whole or not certain.
#[derive(Clone, Copy, Debug, Default)]
pub struct Choices {
    /// Whether it skips damaged ranges and missing partitions.
    pub skip_damaged: bool,
    /// `None` refuses a source with such records.
    pub unproven: Option<UnprovenPolicy>,
}

/// What an import does with records whose commit the source cannot prove.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnprovenPolicy {
    /// It copies them. Some may never have been acknowledged.
    Take,
    /// It skips them. Some may have been acknowledged.
    Omit,
}

/// The result of an import.
#[derive(Debug, Serialize)]
#[expect(missing_docs, reason = "the names explain the other fields")]
pub struct ImportedChannel {
    pub channel: String,
    pub partitions: Vec<ImportedLog>,
    #[serde(flatten)]
    pub positions: CopiedPositions,
    /// Damaged ranges and missing partitions that were skipped.
    pub skipped: Vec<SkippedPart>,
    /// Records of aborted and unfinished transactions, which were omitted.
    pub aborted: u64,
    /// What else the copy may lack.
    pub warnings: Vec<String>,
}

/// An imported partition.
#[derive(Debug, Serialize)]
#[expect(missing_docs, reason = "the names explain the other fields")]
pub struct ImportedLog {
    pub partition: u32,
    /// Its log in the source, and here.
    pub from: String,
    pub log: String,
    /// First offset and end.
    pub offsets: [u64; 2],
    /// The end before this call, from an interrupted import.
    pub resumed_at: u64,
    /// First offset and end of the copied records whose commit the source cannot prove.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unproven: Option<[u64; 2]>,
    /// Chain at the end, on all compared nodes. It is that of the source, unless records are lost or newly encrypted.
    pub chain: String,
    pub compared: Vec<NodeId>,
}

/// Imports a channel: that with this `generation`, or else with this name, or else the only one. `progress` counts bytes.
/// The result names the consumer groups and share groups that were not copied.
///
/// # Errors
/// The source is damaged or needs a choice, the channel has other records, or the cluster does not answer. A repeated call continues.
pub async fn run(
    client: &AdminClient,
    channel: String,
    source: Source,
    generation: Option<Generation>,
    choices: Choices,
    progress: &dyn Progress,
) -> Result<ImportedChannel> {
    let generation = source.generation(&channel, generation)?;
    let mut all = Contents::default();
    let begins = source.begins(generation, choices, &mut all.skipped)?;
    if choices.unproven.is_none() {
        source.refuse_unproven(&begins)?;
    }

    let keys = SourceKeys::new(&source.keys(generation)?, client.call(typed::master_keys()).await?.as_ref())?;
    let catalogue = source.catalogue.as_ref();
    let template =
        Template::new(channel.clone(), catalogue, generation).writable().for_cluster(client).await?;
    let at = begins.iter().map(|begin| (begin.offset, begin.chain)).collect();
    copy::create(client, &template, at).await?;

    let bytes =
        begins.iter().filter_map(|begin| begin.stretches.first()).flat_map(|first| &first.files.segments);
    progress.start(bytes.map(|segment| segment.len).sum());

    let mut partitions = Vec::new();
    let mut logs = BTreeMap::new();
    for begin in begins {
        let log = client.log(&channel, begin.log.partition).await?;
        let target = Target {
            client: client.clone(),
            channel: channel.clone(),
            log,
            is_restore: false,
            keys: keys.clone(),
        };

        let from = begin.log;
        let start = source.start(begin.log).unwrap_or_default().max(begin.offset);
        let compacted =
            begin.stretches.iter().map(|stretch| stretch.files.compacted_to_max(source.storage.as_ref()));
        let compacted_to = compacted.max().unwrap_or_default();
        let (resumed_at, copied, contents) =
            copy_log(&target, &source.storage, begin, choices, progress).await?;
        let (compared, chain) = target.prove(copied.end, copied.chain, ReplicaSelection::All).await?;
        let start = start.min(copied.end);

        client.call_leader(&channel, log, typed::trim(log, start)).await?;
        all.skipped.extend(contents.skipped);
        all.aborted += contents.aborted;

        let offsets = start..copied.end;
        let lost = all.lost_in(from);
        logs.insert(from, CopiedLog { channel: channel.clone(), log, offsets, lost, compacted_to });
        partitions.push(ImportedLog {
            partition: log.partition.get(),
            from: from.to_string(),
            log: log.to_string(),
            offsets: [start.get(), copied.end.get()],
            resumed_at: resumed_at.get(),
            unproven: contents.unproven,
            chain: chain_text(chain),
            compared,
        });
    }

    progress.finish();
    let positions =
        copy::set_positions(client, catalogue, &source.positions, &logs, &[], Scope::default()).await?;
    let Contents { skipped, aborted, .. } = all;
    let is_unknown = catalogue.is_none_or(|known| known.channel_of(generation).is_none());
    let warnings = [
        is_unknown.then_some(WITHOUT_SETTINGS),
        positions.queues.has_letters.then_some(WITH_LETTERS),
        catalogue.is_some_and(|known| !known.is_writable(generation)).then_some(NOW_WRITABLE),
    ];
    let warnings = warnings.into_iter().flatten().map(str::to_owned).chain(source.warnings()).collect();
    Ok(ImportedChannel { channel, partitions, positions, skipped, aborted, warnings })
}

/// Copies the log after the records that the partition has already. Returns where it began to copy, the end and
/// what else the source has.
async fn copy_log(
    target: &Target,
    storage: &Arc<dyn Storage>,
    LogBeginning { log, offset, chain, is_broken, known_end, stretches }: LogBeginning,
    choices: Choices,
    progress: &dyn Progress,
) -> Result<(Offset, History, Contents)> {
    let begin = History { end: offset, chain };
    let resumed_at = target.end().await?;
    let other = |why: String| OperationError::SourceMismatch {
        channel: target.channel.clone(),
        log: target.log,
        offset: resumed_at,
        why,
    };
    if resumed_at < offset {
        let why = format!(
            "the source begins at {offset}: delete the channel if it is empty, the import creates it"
        );
        return Err(other(why));
    }

    let mut last = begin;
    let mut contents = Contents::default();
    if !stretches.is_empty() {
        let storage = Arc::clone(storage);
        let read =
            move |steps| read_all(storage.as_ref(), &stretches, begin, is_broken, known_end, choices, steps);
        let (copied, found) =
            copy::copy_batches(target, resumed_at, |bytes| progress.advance(bytes), read).await?;
        last = copied.unwrap_or(begin);
        contents = found;
    }

    if last.end < resumed_at {
        return Err(other(format!("the source, {log:#}, ends at {}", last.end)));
    }
    Ok((resumed_at, last, contents))
}

/// The first offset that a log ever had, for an import that counts its records. It is above 0 if the log continues an
/// earlier generation of its channel. If the log was trimmed, that offset is unknown and taken to be 0.
///
/// # Errors
/// The leader does not answer.
pub async fn first_offset(client: &AdminClient, channel: &str, log: LogId) -> Result<Offset> {
    let start = client.call_leader(channel, log, typed::offset_at(log, OffsetSpec::Earliest)).await?;
    // No record precedes the first offset, so the chain there is 0. A start inside a batch has no chain.
    let is_inside_batch = |reply: &ErrorReply| reply.code == ErrorCode::InvalidRequest;
    match client.call_leader(channel, log, typed::chain_at(log, start)).await {
        Ok(chain) => Ok(if chain == Chain::ZERO { start } else { Offset::ZERO }),
        Err(error) if error.refusal().is_some_and(is_inside_batch) => Ok(Offset::ZERO),
        Err(error) => Err(error.into()),
    }
}
