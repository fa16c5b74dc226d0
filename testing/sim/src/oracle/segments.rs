//! Parses the segment files on the simulated disks, as docs/formats describes them. Several
//! checkers use the result. The bytes are the only input: the running engine is not asked what a
//! file contains.

use bytes::Bytes;
use tidelog_engine::segment::LogTag;
use tidelog_engine::segment::footer::{FOOTER_BYTES, Footer};
use tidelog_engine::segment::frame::{FRAME_HEADER_BYTES, FrameHeader, PREFIX_BYTES, chain_after};
use tidelog_engine::segment::header::{SEGMENT_HEADER_BYTES, SegmentHeader};
use tidelog_engine::storage::Position;
use tidelog_wire::batch::{Batch, BatchLimits, CHAIN_FROM, StoredBatch};
use tidelog_wire::ids::{Chain, ClusterId};
use tidelog_wire::lengths::{narrow, wide};

use super::encryption::Encryption;
use super::history::{ReadBatch, read_of};

/// A parsed segment file.
#[derive(Clone, Debug)]
pub(crate) struct Segment {
    pub(crate) header: SegmentHeader,
    pub(crate) frames: Vec<Frame>,
    /// Whether it ends with a footer.
    pub(crate) sealed: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Frame {
    pub(crate) read: ReadBatch,
    /// The chain in its header.
    pub(crate) said: Chain,
    /// The chain computed from the batches.
    pub(crate) computed: Chain,
}

/// Whether the file ends with a valid footer.
pub(crate) fn is_sealed(cluster: ClusterId, bytes: &[u8]) -> bool {
    let Ok(header) = SegmentHeader::decode(bytes) else { return false };
    frames_end(&header, cluster, bytes).1
}

/// Parses and verifies a segment file. Chains cover the stored bytes, and all else the decrypted ones.
///
/// # Errors
/// Describes the first invalid part of the file and its position.
pub(crate) fn walk(
    cluster: ClusterId,
    bytes: &Bytes,
    encryption: &mut Encryption,
) -> Result<Segment, String> {
    let header = SegmentHeader::decode(bytes).map_err(|fault| fault.to_string())?;
    let tag = LogTag::of(cluster, header.log);
    let (end, sealed) = frames_end(&header, cluster, bytes);
    let mut frames = Vec::new();
    let mut at = SEGMENT_HEADER_BYTES;
    let mut chain = header.chain_start;

    while at < end {
        let wrong = |why: &dyn std::fmt::Display| format!("frame at byte {at}: {why}");
        let rest = bytes.slice(at..end);
        let frame = FrameHeader::decode(&rest).map_err(|fault| wrong(&fault))?;
        let batch_bytes = usize::try_from(frame.frame_len)
            .ok()
            .filter(|len| *len > FRAME_HEADER_BYTES && *len <= rest.len())
            .map(|len| rest.slice(FRAME_HEADER_BYTES..len))
            .ok_or_else(|| {
                wrong(&format!("length {}, but only {} bytes are left", frame.frame_len, rest.len()))
            })?;

        let prefix = batch_bytes.get(..PREFIX_BYTES).unwrap_or_default();
        let position = Position(u64::try_from(at).unwrap_or(u64::MAX));
        frame.verify(position, prefix, tag).map_err(|fault| wrong(&fault))?;

        let stored =
            StoredBatch::parse(batch_bytes.clone(), BatchLimits::CAP).map_err(|fault| wrong(&fault))?;
        let batch = match encryption.decrypt(header.log, stored).map_err(|fault| wrong(&fault))? {
            batch if batch.is_control() => Ok(Batch::copied(batch)),
            batch if batch.is_transactional() => {
                Batch::parse_transactional(batch.bytes().clone(), BatchLimits::CAP)
            }
            batch => Batch::parse(batch.bytes().clone(), BatchLimits::CAP),
        };

        let batch = batch.map_err(|fault| wrong(&fault))?;
        let read = read_of(batch.as_ref()).ok_or_else(|| wrong(&"the batch has no offset"))?;
        chain = chain_after(chain, read.first, &[batch_bytes.get(CHAIN_FROM..).unwrap_or_default()]);
        frames.push(Frame { read, said: frame.chain, computed: chain });
        at = usize::try_from(frame.end(position).get()).map_err(|fault| wrong(&fault))?;
    }
    Ok(Segment { header, frames, sealed })
}

/// The batches of a segment file up to its first damage. It may be compacted. Other files have none.
pub(crate) fn intact_batches(bytes: &Bytes) -> impl Iterator<Item = StoredBatch> {
    let mut next = SegmentHeader::decode(bytes).ok().map(|_| SEGMENT_HEADER_BYTES);
    std::iter::from_fn(move || {
        let at = next.take()?;
        let rest = bytes.get(at..)?;
        let frame = FrameHeader::decode(rest).ok()?;
        let batch = rest.get(FRAME_HEADER_BYTES..narrow(frame.frame_len.into()))?;
        next = Some(narrow(frame.end(Position(wide(at))).get()));
        StoredBatch::parse(bytes.slice_ref(batch), BatchLimits::CAP).ok()
    })
}

/// The position where the frames end, and whether the file has a footer.
fn frames_end(header: &SegmentHeader, cluster: ClusterId, bytes: &[u8]) -> (usize, bool) {
    let footer_at = bytes.len().saturating_sub(FOOTER_BYTES);
    let len = u64::try_from(bytes.len()).unwrap_or(u64::MAX);
    let footer =
        bytes.get(footer_at..).map(|last| Footer::decode(last, len, LogTag::of(cluster, header.log)));
    match footer {
        Some(Ok(footer)) => (usize::try_from(footer.index_position.get()).unwrap_or(footer_at), true),
        Some(Err(_)) | None => (bytes.len(), false),
    }
}
