//! The routes for the committed offsets of a consumer group in one channel.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidelog_messages::protocol::{Search, SearchPosition};
use tidelog_wire::ids::{Generation, Offset, Partition};

use super::Call;
use super::handlers::{HandlerResult, done, shown};
use crate::operations;
use crate::problem::Problem;

#[derive(Deserialize, JsonSchema)]
pub(super) struct OffsetsPath {
    /// Name of the consumer group.
    group: String,
    /// Name of the channel.
    channel: String,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub(super) struct NextOffset {
    partition: Partition,
    /// The offset of the next record to read: that of the last finished record plus 1.
    offset: Offset,
}

impl NextOffset {
    /// A reader of `only` one partition must not commit old offsets of the others, which have their own readers.
    pub(super) fn all(position: &SearchPosition, only: Option<Partition>) -> Vec<Self> {
        let own = position.offsets().filter(|(partition, _)| only.is_none_or(|only| only == *partition));
        own.map(|(partition, offset)| Self { partition, offset }).collect()
    }
}

#[derive(Serialize, JsonSchema)]
pub(super) struct CommittedOffsets {
    generation: Generation,
    /// Only the partitions that have one.
    offsets: Vec<NextOffset>,
}

/// Either `position`, or `generation` and `offsets`.
#[derive(Deserialize, JsonSchema)]
pub(super) struct Commit {
    /// The position of a page, or the id of an event, of a read without conditions.
    position: Option<String>,
    /// The generation that you have read. The request fails if the channel was created again.
    generation: Option<Generation>,
    /// Other partitions keep their offsets.
    offsets: Option<Vec<NextOffset>>,
}

pub(super) async fn fetch_offsets(call: Call) -> HandlerResult {
    let OffsetsPath { group, channel } = call.parameters()?;
    let (generation, offsets) = operations::committed(&call.caller, &group, &channel, None).await?;
    let offsets = NextOffset::all(&SearchPosition::at(offsets), None);
    Ok(shown(CommittedOffsets { generation, offsets }))
}

pub(super) async fn commit_offsets(call: Call) -> HandlerResult {
    let OffsetsPath { group, channel } = call.parameters()?;
    let (generation, offsets) = offsets_of(&call, call.body()?)?;
    operations::commit(&call.caller, &group, &channel, generation, offsets).await.map(done)
}

fn offsets_of(call: &Call, commit: Commit) -> Result<(Generation, BTreeMap<Partition, Offset>), Problem> {
    match commit {
        Commit { position: Some(token), generation: None, offsets: None } => {
            let reason = "`body.position` is incomplete, of another cluster, or of a read with conditions, which must commit `offsets`";
            let mut search = Search::of(Generation::ZERO);
            search
                .resume(Some(call.caller.known_origin()?), &token)
                .map_err(|_| Problem::malformed(reason))?;
            Ok((search.generation, search.position.iter().flat_map(SearchPosition::offsets).collect()))
        }
        Commit { position: None, generation: Some(generation), offsets: Some(offsets) } => {
            Ok((generation, offsets.into_iter().map(|next| (next.partition, next.offset)).collect()))
        }
        Commit { .. } => {
            Err(Problem::malformed("its body needs either `position`, or `generation` and `offsets`"))
        }
    }
}
