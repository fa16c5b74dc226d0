//! Reads and verifies the footer and the index at the end of a segment file.
//!
//! A caller learns from them whether the segment is sealed (complete) and where it ends, without reading its
//! batches.

use std::io;

use tidelog_wire::lengths::{narrow, wide};

use super::LogTag;
use super::footer::{FOOTER_BYTES, Footer, FooterFault, IndexEntry};
use crate::storage::{File, Position};

/// Reads the footer of a file. Does not verify the index.
pub(crate) fn load_footer(file: &dyn File, tag: LogTag) -> io::Result<Result<Footer, FooterFault>> {
    let len = file.len()?;
    let Some(at) = len.checked_sub(wide(FOOTER_BYTES)) else { return Ok(Err(FooterFault::Absent)) };
    let mut bytes = [0; FOOTER_BYTES];
    file.read_at(Position(at), &mut bytes)?;
    Ok(match Footer::decode(&bytes, len, tag) {
        // If the checksum does not match, the format number is damaged and the file is not from a
        // newer release.
        Err(FooterFault::UnknownFormat { .. }) if !checksum_holds(file, &bytes, len)? => {
            Err(FooterFault::Bad)
        }
        decoded => decoded,
    })
}

/// Whether the checksum of a footer of any format is valid. All formats have the checksum and the
/// index position in the same place as format 1.
fn checksum_holds(file: &dyn File, footer: &[u8; FOOTER_BYTES], len: u64) -> io::Result<bool> {
    const STEP: u64 = 64 << 10;
    let Some((covered, crc)) = footer.split_last_chunk::<4>() else { return Ok(false) };
    let index_position = covered.get(48..56).and_then(|bytes| bytes.first_chunk::<8>());
    let mut at = index_position.map_or(len, |bytes| u64::from_le_bytes(*bytes));
    let end = len.saturating_sub(4);
    let mut sum = 0;

    while at < end {
        let mut bytes = vec![0; narrow((end - at).min(STEP))];
        file.read_at(Position(at), &mut bytes)?;
        sum = crc32c::crc32c_append(sum, &bytes);
        at += wide(bytes.len());
    }
    Ok(at == end && sum == u32::from_le_bytes(*crc))
}

/// Reads and verifies the footer and the index of a sealed file.
pub(crate) fn load_sealed(
    file: &dyn File,
    tag: LogTag,
) -> io::Result<Result<(Footer, Vec<IndexEntry>), FooterFault>> {
    let footer = match load_footer(file, tag)? {
        Ok(footer) => footer,
        Err(fault) => return Ok(Err(fault)),
    };

    // The footer states this length and matches the file, so the read is bounded even if the file
    // has changed since.
    let len = footer.index_bytes().saturating_add(wide(FOOTER_BYTES));
    let mut bytes = vec![0; narrow(len)];
    file.read_at(footer.index_position, &mut bytes)?;
    Ok(footer.decode_index(&bytes).map(|index| (footer, index)))
}
