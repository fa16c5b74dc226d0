//! Sometimes only some nodes have a schema registry, such as during the restarts that add it. A search must
//! not silently miss records on the other nodes.
//!
//! So a leader without a registry reports each record that names a schema as unexamined, if the result
//! depends on its decoded key or text. But if no node has a registry, binary data that only begins like a
//! schema id would cause false alarms. So the node that runs the search first asks the other nodes. If none
//! of those that answer has a registry, it makes their scans `raw`: they compare only the stored bytes.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use tidelog_messages::protocol::{DecodedPart, RecordFilter, Search, SearchPosition, typed};
use tidelog_wire::codes::ErrorText;
use tidelog_wire::ids::NodeId;

use super::error::SearchError;
use crate::records::Records;
use crate::records::schemas::{Decoder, RecordPart};

const ANSWER_WAIT_MAX: Duration = Duration::from_millis(500);

impl Records<'_> {
    /// The nodes whose scans are `raw`. A node that does not answer may have a registry, so it is not among them.
    pub(super) async fn raw_nodes(self, search: &Search) -> BTreeSet<NodeId> {
        if !depends_on_schemas(&search.filter) || self.shared.schemas.lock().is_some() {
            return BTreeSet::new();
        }

        // This step scans nothing, and waits for neither a quorum nor an election.
        let request = &typed::search_step(Search {
            partition: Some(search.partition.unwrap_or_default()),
            follows: true,
            count: 0,
            position: Some(SearchPosition { lacks_leader: true, ..SearchPosition::default() }),
            ..Search::of(search.generation)
        });

        let ask = |node| async move {
            let asked = Box::pin(self.forwarder().ask_at_once(node, request.clone()));
            (node, self.context.effects().timeout(ANSWER_WAIT_MAX, asked).await)
        };
        let mut others = self.context.connected();
        let mut nodes = BTreeSet::from([self.context.node()]);
        others.remove(&self.context.node());

        for (node, answer) in join_all(others.into_iter().map(ask)).await {
            let Ok(Ok(page)) = answer else { continue };
            if page.has_schemas {
                return BTreeSet::new();
            }
            nodes.insert(node);
        }
        nodes
    }

    /// The decoder of a scan.
    pub(super) fn decoder_for(self, filter: &RecordFilter) -> Option<Box<dyn Decoder>> {
        match self.decoder() {
            None if depends_on_schemas(filter) => Some(Box::new(NoRegistry(self.context.node()))),
            decoder => decoder,
        }
    }
}

const fn depends_on_schemas(filter: &RecordFilter) -> bool {
    !filter.raw && (filter.key.is_some() || filter.text.is_some())
}

/// Fails for all bytes that name a schema.
struct NoRegistry(NodeId);

impl Decoder for NoRegistry {
    fn decode<'a>(
        &'a mut self,
        _: RecordPart,
        bytes: &'a [u8],
        header: Option<&'a [u8]>,
    ) -> BoxFuture<'a, Option<DecodedPart>> {
        let id = bytes.strip_prefix(&[0]).and_then(<[u8]>::first_chunk).map(|id| i32::from_be_bytes(*id));
        let failed = (header.is_some() || id > Some(0))
            .then(|| DecodedPart::Failed(ErrorText::of(&SearchError::NoRegistry { node: self.0 })));
        Box::pin(std::future::ready(failed))
    }
}
