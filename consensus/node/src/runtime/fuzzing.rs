//! Bytes from other nodes may be hostile. These entry points let the fuzz targets reach the private decoders
//! of the requests that are not raft messages, and of the founding.

use tidelog_wire::fields::Field;

/// Whether a request decodes, or an answer or a record of the founding.
#[must_use]
pub fn question(request: &[u8]) -> bool {
    super::cluster::question::Question::from_bytes(request).is_ok() | super::founding::decodes(request)
}
