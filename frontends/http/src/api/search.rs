//! `GET /v1/channels/{channel}/records`: its parameters, its answer and its handler. The comments of the fields are the
//! descriptions in the OpenAPI document.

use std::time::Duration;

use axum::Json;
use axum::response::{IntoResponse as _, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidelog_messages::protocol::{
    DecodedPart, FOUND_RECORDS_MAX, FoundRecord, RecordFilter, Search, SearchGap, SearchPage, SearchStart,
    UnavailablePartitions,
};
use tidelog_wire::codes::ErrorText;
use tidelog_wire::ids::{Generation, Offset, Partition, TimestampMs};

use super::offsets::NextOffset;
use super::requests::IsolationName;
use super::{Call, answers};
use crate::caller::HttpCaller;
use crate::operations;
use crate::problem::Problem;

#[derive(Deserialize, JsonSchema)]
pub(super) struct SearchQuery {
    /// Name of the channel.
    pub(super) channel: String,
    /// Default: all partitions.
    pub(super) partition: Option<Partition>,
    /// Where a partition without a position begins. Default: earliest.
    #[serde(default)]
    pub(super) from: StartName,
    /// Instead of `from`: at this offset. A partition is unavailable until it reaches it.
    pub(super) offset: Option<Offset>,
    /// Reads backward: up to so many records, the newest first.
    #[schemars(range(min = 1, max = FOUND_RECORDS_MAX))]
    pub(super) last: Option<u32>,
    /// Most records of a page that reads forward. Default: 100.
    #[schemars(range(min = 1, max = FOUND_RECORDS_MAX))]
    pub(super) count: Option<u32>,
    /// Only records with this timestamp or a later one, in ms since 1970.
    pub(super) since: Option<TimestampMs>,
    /// Only records with an earlier timestamp.
    pub(super) until: Option<TimestampMs>,
    /// Only records with exactly this key.
    pub(super) key: Option<String>,
    /// The same for a key that is no text.
    pub(super) key_base64: Option<String>,
    /// Only records with this header: `NAME=VALUE`, or `NAME` for any value. It may be repeated.
    #[serde(default)]
    pub(super) header: Vec<String>,
    /// Only records whose key or value contains this text.
    pub(super) text: Option<String>,
    /// With committed: no open or aborted transactions. Default: committed.
    #[serde(default)]
    pub(super) isolation: IsolationName,
    /// Whether the nodes ignore schemas.
    #[serde(default)]
    pub(super) raw: bool,
    /// That of the page before. Repeat the other parameters with it.
    pub(super) position: Option<String>,
    /// Without `position`: begins at the offsets that this consumer group has committed. The read commits nothing.
    pub(super) group: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct PageQuery {
    #[serde(flatten)]
    search: SearchQuery,
    /// How long the node waits if there is no record.
    #[serde(default)]
    #[schemars(range(max = 30_000))]
    wait_ms: u32,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(super) enum StartName {
    #[default]
    Earliest,
    Latest,
}

impl SearchQuery {
    pub(super) async fn to_search(&self, caller: &HttpCaller) -> Result<Search, Problem> {
        let is_latest = self.from == StartName::Latest;
        let conflicts = [
            (self.key.is_some() && self.key_base64.is_some(), "`key` and `key_base64`"),
            (self.last.is_some() && self.count.is_some(), "`last` and `count`"),
            (is_latest && self.last.is_some(), "`from=latest` and `last`"),
            (is_latest && self.offset.is_some(), "`from=latest` and `offset`"),
        ];

        if let Some((_, names)) = conflicts.into_iter().find(|(has_both, _)| *has_both) {
            return Err(Problem::malformed(format!("it has both {names}")));
        }

        // The decoder of queries replaces such bytes.
        let mut texts = self.key.iter().chain(&self.text).chain(&self.header);
        if texts.any(|text| text.contains(char::REPLACEMENT_CHARACTER)) {
            return Err(Problem::malformed(
                "`key`, `text` and `header` must be UTF-8: for other keys, use `key_base64`",
            ));
        }

        let key = self.key_base64.as_ref().map(|key| STANDARD.decode(key)).transpose();
        let key = key.map_err(|_| Problem::malformed("`key_base64` is not base64"))?;
        let filter = RecordFilter {
            since: self.since,
            until: self.until,
            key: key.or_else(|| self.key.as_deref().map(Vec::from)),
            headers: self.header.iter().map(|header| RecordFilter::header(header)).collect(),
            text: self.text.as_deref().map(Vec::from),
            uncommitted: matches!(self.isolation, IsolationName::Uncommitted),
            raw: self.raw,
        };

        let all = Search::of(Generation::ZERO);
        let end = if is_latest { SearchStart::Latest } else { SearchStart::Earliest };
        let search = Search {
            partition: self.partition,
            start: self.offset.map_or(end, SearchStart::Offset),
            backward: self.last.is_some(),
            // An application that reads on must not pass records that a repair brings back.
            follows: self.last.is_none() && (!filter.tests_contents() || is_latest || self.group.is_some()),
            count: self.last.or(self.count).unwrap_or(all.count),
            filter,
            ..all
        };

        let mut search =
            operations::begin_search(caller, &self.channel, search, self.position.as_deref()).await?;
        if let Some(group) = &self.group {
            operations::start_at_group(caller, group, &self.channel, &mut search).await?;
        }
        Ok(search)
    }
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Found")]
pub(super) struct FoundRecords {
    pub(super) generation: Generation,
    /// A page may have none although the search is not done.
    pub(super) records: Vec<ChannelRecord>,
    /// Continues the search on any node. Forward, it also finds the records that arrive later.
    pub(super) position: String,
    /// With `group`: the same position as offsets, which a read with conditions can commit.
    offsets: Option<Vec<NextOffset>>,
    /// Whether nothing is left that can be read now.
    pub(super) done: bool,
    /// Whether this page and those before it have examined every record. Only then does no result mean that there is no such record.
    pub(super) complete: bool,
    /// Offsets that this page and those before it have passed.
    pub(super) examined: u64,
    /// Those of them that were in gaps.
    pub(super) unread: u64,
    /// Offsets that are left in the available partitions.
    pub(super) left: u64,
    /// Offsets that open transactions hide.
    pub(super) held: u64,
    /// What this page has passed, but could not examine.
    pub(super) gaps: Vec<SearchGap>,
    /// What cannot be read now. The position stays in front of it.
    pub(super) unavailable: Option<UnavailablePartitions>,
}

impl FoundRecords {
    pub(super) fn new(caller: &HttpCaller, search: &Search, page: SearchPage, has_group: bool) -> Self {
        Self {
            generation: search.generation,
            position: search.token(caller.origin(), &page.position),
            offsets: has_group.then(|| NextOffset::all(&page.position, search.partition)),
            done: page.left == 0,
            complete: page.is_complete(),
            examined: page.position.examined,
            unread: page.position.unread,
            left: page.left,
            held: page.held,
            records: page.records.into_iter().map(ChannelRecord::from).collect(),
            gaps: page.gaps,
            unavailable: page.unavailable,
        }
    }
}

#[derive(Serialize, JsonSchema)]
pub(super) struct ChannelRecord {
    partition: Partition,
    #[serde(flatten)]
    record: answers::Record,
    /// `None` unless the key names a schema.
    key_decoded: Option<Decoding>,
    /// `None` unless the value names a schema.
    value_decoded: Option<Decoding>,
}

#[derive(Serialize, JsonSchema)]
struct Decoding {
    /// The format, the type and the id of the schema.
    schema: Option<String>,
    /// The contents as JSON text, so that no parser rounds its numbers on the way.
    json: Option<String>,
    /// Why there is no JSON.
    error: Option<String>,
}

impl From<FoundRecord> for ChannelRecord {
    fn from(FoundRecord { partition, record, key, value }: FoundRecord) -> Self {
        let shown = |decoded| match decoded {
            DecodedPart::Json { schema, json } => {
                Decoding { schema: Some(schema), json: Some(json), error: None }
            }
            DecodedPart::Failed(ErrorText { message, .. }) => {
                Decoding { schema: None, json: None, error: Some(message) }
            }
        };
        Self {
            partition,
            record: record.into(),
            key_decoded: key.map(shown),
            value_decoded: value.map(shown),
        }
    }
}

pub(super) async fn search_records(call: Call) -> Result<Response, Problem> {
    let PageQuery { search: query, wait_ms } = call.parameters()?;
    let mut search = query.to_search(&call.caller).await?;
    let page = if search.follows || wait_ms > 0 {
        operations::follow(&call.caller, &mut search, Duration::from_millis(wait_ms.into())).await?
    } else {
        operations::search(&call.caller, &search).await?
    };
    Ok(Json(FoundRecords::new(&call.caller, &search, page, query.group.is_some())).into_response())
}
