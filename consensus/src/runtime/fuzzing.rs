//! Entry points for the fuzz targets: requests between nodes that are not raft messages.

use bytes::Bytes;

/// Whether a request decodes.
#[must_use]
pub fn question(request: Bytes) -> bool {
    super::cluster::question::Question::decode(request).is_ok()
}
