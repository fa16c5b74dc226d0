//! Converts between lengths in memory (`usize`) and lengths on disk (`u64`).
//!
//! The project bans `as`, because it truncates silently. These functions saturate instead.

/// Converts a length in memory to a length on disk. On all supported platforms `usize` is at most
/// 64 bits.
#[must_use]
pub fn wide(len: usize) -> u64 {
    u64::try_from(len).unwrap_or(u64::MAX)
}

/// Converts a length on disk to a length in memory, saturating. The caller checks it before
/// allocating.
#[must_use]
pub fn narrow(len: u64) -> usize {
    usize::try_from(len).unwrap_or(usize::MAX)
}
