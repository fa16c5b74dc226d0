//! Entry points for the fuzz targets: requests between nodes that are not raft messages.

use tidelog_wire::fields::Field;

/// Whether a request decodes, or an answer or a record of the founding.
#[must_use]
pub fn question(request: &[u8]) -> bool {
    super::cluster::question::Question::from_bytes(request).is_ok() | super::founding::decodes(request)
}
