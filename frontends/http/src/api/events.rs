//! The records of a channel as server-sent events.
//!
//! 1. The id of an event is the position behind it, in all partitions. So any node can continue from there.
//! 2. The gaps of a page come before its records, and have no id. So a client may learn of a gap twice, but misses none.
//! 3. A stream has one page in memory, and reads the next one only when its client has taken that.
//!
//! Not here: waiting (`operations::follow`), and the end of a stream with its login or its node (`guard`).

use std::convert::Infallible;
use std::time::Duration;

use axum::body::Body;
use axum::response::IntoResponse as _;
use serde::Serialize;
use serde_json::json;
use tidelog_messages::protocol::{FoundRecord, Search, SearchPosition};
use tidelog_wire::ids::Partition;

use super::Call;
use super::handlers::HandlerResult;
use super::routes::EVENTS;
use super::search::{ChannelRecord, SearchQuery};
use crate::caller::HttpCaller;
use crate::operations;
use crate::problem::Problem;

pub(super) const LAST_EVENT_ID: (&str, &str) = (
    "Last-Event-ID",
    "Continues behind the event with this id. It replaces the start that the parameters name.",
);
/// An idle stream gets a comment this often, so that proxies keep it and clients notice its loss.
const HEARTBEAT: Duration = Duration::from_secs(10);
/// An id grows with the partitions. With more of them, only the end of each page has one.
const PARTITIONS_WITH_IDS_MAX: usize = 256;

pub(super) async fn follow_records(call: Call) -> HandlerResult {
    let mut query: SearchQuery = call.parameters()?;
    if let Some(id) = call.headers.get(LAST_EVENT_ID.0).filter(|id| !id.is_empty()) {
        query.position = Some(String::from_utf8_lossy(id.as_bytes()).into_owned());
    }

    let mut search = query.to_search(&call.caller).await?;
    // A step without records finds the start. Its errors still get a status.
    let count = std::mem::take(&mut search.count).max(1);
    operations::follow(&call.caller, &mut search, Duration::ZERO).await?;

    let stream = Stream {
        caller: call.caller,
        search: Search { count, ..search },
        sent: SearchPosition::default(),
        unavailable: Vec::new(),
    };

    let chunks = futures_util::stream::unfold(Some(stream), |stream| async {
        let mut stream = stream?;
        let (text, stream) = match Box::pin(stream.next_chunk()).await {
            Ok(text) => (text, Some(stream)),
            Err(problem) => {
                let data = json!({ "status": problem.status.as_u16(), "code": problem.code.map(String::from).unwrap_or_default(), "error": problem.message });
                (event("failure", None, &data), None)
            }
        };
        Some((Ok::<_, Infallible>(text), stream))
    });
    Ok(([("content-type", EVENTS), ("x-accel-buffering", "no")], Body::from_stream(chunks)).into_response())
}

struct Stream {
    caller: HttpCaller,
    search: Search,
    /// The last id.
    sent: SearchPosition,
    /// What the last event `unavailable` has said.
    unavailable: Vec<Partition>,
}

impl Stream {
    async fn next_chunk(&mut self) -> Result<String, Problem> {
        let page = operations::follow(&self.caller, &mut self.search, HEARTBEAT).await?;
        let mut text: String = page.gaps.iter().map(|gap| event("gap", None, gap)).collect();
        let (partitions, reason) =
            page.unavailable.map(|some| (some.partitions, some.reason.message)).unwrap_or_default();
        if partitions != self.unavailable {
            text += &event("unavailable", None, &json!({ "partitions": partitions, "reason": reason }));
        }

        self.unavailable = partitions;
        self.add_records(page.records, &mut text);
        Ok(if text.is_empty() { ":\n\n".to_owned() } else { text })
    }

    /// Adds the events of a page. It ends with its position, unless its last record has that id.
    fn add_records(&mut self, records: Vec<FoundRecord>, text: &mut String) {
        for found in records {
            let id = (self.sent.partitions.len() <= PARTITIONS_WITH_IDS_MAX).then(|| {
                self.sent.advance(found.partition, found.record.offset.plus(1));
                self.search.token(self.caller.origin(), &self.sent)
            });
            *text += &event("record", id.as_deref(), &ChannelRecord::from(found));
        }

        let partitions = self.search.position.iter().flat_map(|position| &position.partitions);
        let reached = SearchPosition::at(partitions.map(|rest| rest.map(|rest| rest.start)));
        if reached != self.sent {
            let id = self.search.token(self.caller.origin(), &reached);
            *text += &event("position", Some(&id), &json!({ "generation": self.search.generation }));
            self.sent = reached;
        }
    }
}

/// JSON has no line breaks, so no record can begin another event. The id comes last, for clients that read line by line.
fn event(name: &str, id: Option<&str>, data: &impl Serialize) -> String {
    let id = id.map(|id| format!("id: {id}\n")).unwrap_or_default();
    // Only a map whose keys are not strings could fail.
    format!("event: {name}\ndata: {}\n{id}\n", serde_json::to_string(data).unwrap_or_default())
}
