//! Decodes a copy of a data directory's identity, also with a corrected checksum.
#![no_main]

use libfuzzer_sys::fuzz_target;
use tidelog_engine::directory::identity::Identity;

fuzz_target!(|input: &[u8]| {
    let mut fixed = input.to_vec();
    if let Some(covered) = fixed.get(12..) {
        let crc = crc32c::crc32c(covered).to_le_bytes();
        fixed[8..12].copy_from_slice(&crc);
    }
    for bytes in [input, &fixed] {
        if let Ok(identity) = Identity::decode(bytes) {
            assert_eq!(identity.encode()[14..], bytes[14..], "each format has one encoding");
        }
    }
});
