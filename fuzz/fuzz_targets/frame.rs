//! Decodes a frame header and its batch, also with corrected checksums.
#![no_main]

use libfuzzer_sys::arbitrary;
use libfuzzer_sys::fuzz_target;
use tidelog_engine::segment::LogTag;
use tidelog_engine::segment::frame::{FRAME_HEADER_BYTES, FrameHeader, PREFIX_BYTES};
use tidelog_engine::storage::Position;

fuzz_target!(|input: (LogTag32, u64, &[u8])| {
    let (LogTag32(tag), position, bytes) = input;
    let tag = LogTag(tag);
    let position = Position(position);
    let Ok(header) = FrameHeader::decode(bytes) else { return };
    assert_eq!(header.encode(), bytes[..FRAME_HEADER_BYTES], "decoding loses nothing");
    let batch = bytes.get(FRAME_HEADER_BYTES..).unwrap_or_default();
    let prefix = &batch[..batch.len().min(PREFIX_BYTES)];
    let _ = header.check_length();
    let _ = header.verify(position, prefix, tag);
    let sealed = FrameHeader { log_tag: tag, format: 1, kind: 0, ..header }.sealed(position, prefix);
    assert_eq!(sealed.verify(position, prefix, tag).is_ok(), sealed.synced_to <= position);
    // The checksum must fail at another position, in another log, and with another batch.
    let elsewhere = Position(position.get().wrapping_add(1));
    assert!(sealed.verify(elsewhere, prefix, tag).is_err());
    assert!(sealed.verify(position, prefix, LogTag(tag.0 ^ 1)).is_err());
    if let Some((first, rest)) = prefix.split_first() {
        let other = [&[*first ^ 0x10], rest].concat();
        assert!(sealed.verify(position, &other, tag).is_err());
    }
});

/// A log tag for the debug output of the input.
#[derive(arbitrary::Arbitrary, Debug)]
struct LogTag32(u32);
