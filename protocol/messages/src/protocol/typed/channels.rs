//! Requests about channels, their logs and their records.

use std::ops::RangeInclusive;

use bytes::Bytes;
use tidelog_wire::ids::{Chain, Generation, LogId, Offset, Partition, ProducerId};

use super::TypedRequest;
use crate::protocol::{
    Answer, AppendRequest, AppendedPart, ChannelOptions, CopyPurpose, CreatedChannel, CursorInfo, ErrorReply,
    LogBounds, MetadataInfo, NewChannel, OffsetSpec, Request, Scan, ScanResult, Search, SearchAnswer,
    SearchPage, SearchRequest, SettingInfo, VerifiedPart,
};

/// The nodes, and these `channels` or all.
pub fn metadata(channels: Option<Vec<String>>) -> TypedRequest<MetadataInfo> {
    TypedRequest::new(Request::Metadata { channels }, content!(Answer::Metadata(info) => info))
}

/// Creates channels. Each has its own result.
pub fn create_channels(
    channels: Vec<NewChannel>,
    options: ChannelOptions,
) -> TypedRequest<Vec<Result<CreatedChannel, ErrorReply>>> {
    let request = Request::CreateChannels { channels, options };
    TypedRequest::new(request, content!(Answer::ChannelsCreated(all) => all))
}

/// Creates one channel.
pub fn create_channel(
    new: NewChannel,
    options: ChannelOptions,
) -> TypedRequest<Result<CreatedChannel, ErrorReply>> {
    let request = Request::CreateChannels { channels: vec![new], options };
    TypedRequest::new(request, content!(Answer::ChannelsCreated(mut all) => all.pop()?))
}

/// Deletes a channel. The answer is the generation that it had.
pub fn delete_channel(name: &str, generation: Option<Generation>) -> TypedRequest<Generation> {
    let request = Request::DeleteChannel { name: name.to_owned(), generation };
    TypedRequest::new(request, content!(Answer::ChannelDeleted { generation } => generation))
}

/// All settings of a channel.
pub fn settings(channel: &str) -> TypedRequest<Vec<SettingInfo>> {
    let request = Request::Settings { channel: channel.to_owned() };
    TypedRequest::new(request, content!(Answer::Settings(all) => all))
}

/// Deletes the records before `to`. The answer is the log start.
pub fn trim(log: LogId, to: Offset) -> TypedRequest<Offset> {
    TypedRequest::new(Request::Trim { log, to }, content!(Answer::Trimmed { log_start } => log_start))
}

/// The offset of a position in a log, from its leader.
pub fn offset_at(log: LogId, at: OffsetSpec) -> TypedRequest<Offset> {
    let request = Request::OffsetAt { log, at, any_replica: false };
    TypedRequest::new(request, content!(Answer::Offset { offset } => offset))
}

/// The offset of a position in the replica of the node that answers.
pub fn offset_in_replica(log: LogId, at: OffsetSpec) -> TypedRequest<Offset> {
    let request = Request::OffsetAt { log, at, any_replica: true };
    TypedRequest::new(request, content!(Answer::Offset { offset } => offset))
}

/// The chain of all records before `offset`.
pub fn chain_at(log: LogId, offset: Offset) -> TypedRequest<Chain> {
    TypedRequest::new(Request::ChainAt { log, offset }, content!(Answer::Chain { chain } => chain))
}

/// Verifies a part of the replica of the node that answers.
pub fn verify(log: LogId, from: Offset) -> TypedRequest<VerifiedPart> {
    TypedRequest::new(Request::Verify { log, from }, content!(Answer::Verified(part) => part))
}

/// One cursor of a log, or all.
pub fn cursors(log: LogId, name: Option<&str>) -> TypedRequest<Vec<CursorInfo>> {
    let request = Request::Cursors { log, name: name.map(str::to_owned) };
    TypedRequest::new(request, content!(Answer::Cursors(all) => all))
}

/// Moves a cursor, or deletes it if `offset` is `None`.
pub fn set_cursor(log: LogId, name: &str, offset: Option<Offset>) -> TypedRequest<()> {
    let request = Request::SetCursor { log, name: name.to_owned(), offset };
    TypedRequest::new(request, content!(Answer::Done => ()))
}

/// A new producer id, and its epoch.
pub fn init_producer() -> TypedRequest<(ProducerId, i16)> {
    TypedRequest::new(Request::InitProducer, content!(Answer::Producer { id, epoch } => (id, epoch)))
}

/// The offsets of a batch in its log, and the chain behind it.
pub type BatchPlace = (RangeInclusive<Offset>, Chain);

/// Appends a batch.
pub fn produce(log: LogId, batch: Bytes) -> TypedRequest<BatchPlace> {
    with_batch(Request::Produce { log }, batch)
}

/// Appends a batch unchanged, if the log ends at `base` with `chain`. `after` is the chain behind the batch in the source,
/// if compaction has removed records of it there.
pub fn copy(
    log: LogId,
    (base, chain, after): (Offset, Chain, Option<Chain>),
    purpose: CopyPurpose,
    batch: Bytes,
) -> TypedRequest<BatchPlace> {
    with_batch(Request::Copy { log, base, chain, after, purpose }, batch)
}

fn with_batch(request: Request, batch: Bytes) -> TypedRequest<BatchPlace> {
    TypedRequest::new(request, content!(Answer::Produced { base_offset, last_offset, chain, .. } => (base_offset..=last_offset, chain))).with_payload(batch)
}

/// Appends batches to logs of one channel that the answering node leads. Each batch has its own result.
pub fn append(request: AppendRequest) -> TypedRequest<Vec<Result<AppendedPart, ErrorReply>>> {
    TypedRequest::new(Request::Append(request), content!(Answer::Appended(results) => results))
}

/// One step of a search.
pub fn search_step(search: Search) -> TypedRequest<Box<SearchPage>> {
    let request = Request::Search(SearchRequest::Step(Box::new(search)));
    TypedRequest::new(request, content!(Answer::Search(SearchAnswer::Page(page)) => page))
}

/// The bounds of the logs of a channel that the answering node leads.
pub fn log_bounds(
    generation: Generation,
    partition: Option<Partition>,
    confirms: bool,
) -> TypedRequest<Vec<LogBounds>> {
    let request = Request::Search(SearchRequest::Bounds { generation, partition, confirms });
    TypedRequest::new(request, content!(Answer::Search(SearchAnswer::Bounds(all)) => all))
}

/// A leader's part of a search.
pub fn scan(scan: Scan) -> TypedRequest<ScanResult> {
    let request = Request::Search(SearchRequest::Scan(Box::new(scan)));
    TypedRequest::new(request, content!(Answer::Search(SearchAnswer::Scanned(scanned)) => scanned))
}
