//! One unreadable part of a channel should not end a whole search. These errors say why a part has no result.
//! The search goes on, and its page names the part.

use tidelog_wire::codes::Coded;
use tidelog_wire::ids::NodeId;

#[derive(Debug, thiserror::Error, Coded)]
pub(super) enum SearchError {
    #[error(
        "E2177 no leader has served these partitions, so the search has not passed their records: see `tidelog health`, and \
         then continue the search"
    )]
    NoAnswer,
    #[error(
        "E2178 the JSON ({schema}) has {bytes} bytes, and this answer has room for {left}: read the record over HTTP"
    )]
    JsonTooLarge { schema: String, bytes: usize, left: usize },
    #[error(
        "E2179 retention or a trim has removed these records before the search reached them: only a backup can still have them"
    )]
    Removed,
    #[error(
        "E2198 the record names a schema, but node {node} has no registry: set `schemas.registry` on every node"
    )]
    NoRegistry { node: NodeId },
}
