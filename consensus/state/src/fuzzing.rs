//! Entry point for the fuzz targets. It makes the private decoder of a data group's state reachable for them.

/// Decodes the state of a data machine and encodes it again.
#[must_use]
pub fn data_state(bytes: &[u8]) -> Option<Vec<u8>> {
    crate::checkpoint::data::DataState::decode(bytes).ok().map(|state| state.encode())
}
