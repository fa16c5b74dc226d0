//! Decodes a frame from an arbitrary Kafka client.
//!
//! If the bytes decode, encoding the request must return bytes that decode to the same value.
#![no_main]

use bytes::Bytes;
use libfuzzer_sys::fuzz_target;
use tidelog_messages::kafka::{decode_header, decode_request, encode_request};

/// In longer strings, replacement characters could exceed the limit for strings.
const COMPARED_BYTES_MAX: usize = 10_000;

fuzz_target!(|input: &[u8]| {
    let frame = Bytes::copy_from_slice(input);
    let Ok(request) = decode_request(frame.clone()) else { return };
    let header = decode_header(&frame).expect("the header of a decoded request is valid");
    assert_eq!(header.api, request.api());
    if header.api.versions().contains(&header.version) && input.len() <= COMPARED_BYTES_MAX {
        let again =
            encode_request(header.version, header.correlation_id, header.client_id.as_deref(), &request);
        assert_eq!(decode_request(again.freeze().slice(4..)), Ok(request));
    }
});
