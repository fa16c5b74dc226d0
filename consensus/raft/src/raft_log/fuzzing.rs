//! Entry points for the fuzz targets: small values of the raft log, and records of the simulated
//! log.

use tidelog_engine::storage::Position;

use super::sim_record;
use super::values;

/// Decodes a hard state and encodes it again.
#[must_use]
pub fn hard_state(bytes: &[u8]) -> Option<Vec<u8>> {
    values::decode_hard_state(bytes).map(|state| values::encode_hard_state(&state))
}

/// Decodes an install mark and encodes it again.
#[must_use]
pub fn install_mark(bytes: &[u8]) -> Option<Vec<u8>> {
    values::decode_install_mark(bytes).map(|mark| values::encode_install_mark(&mark))
}

/// Decodes a first kept index and encodes it again.
#[must_use]
pub fn first_index(bytes: &[u8]) -> Option<Vec<u8>> {
    values::decode_index(bytes).map(values::encode_index)
}

/// Number of changes in the record at `position`, and its length.
#[must_use]
pub fn record(position: Position, bytes: &[u8]) -> Option<(usize, u64)> {
    sim_record::decode_record(position, bytes).map(|(changes, length)| (changes.len(), length))
}
