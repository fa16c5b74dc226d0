//! Decodes a frame from an arbitrary Kafka server. The first four bytes of the input are the API and
//! the version of the request.
//!
//! If the bytes decode, encoding the response must return bytes that decode to the same value, as
//! one piece and in parts.
#![no_main]

use bytes::Bytes;
use libfuzzer_sys::fuzz_target;
use tidelog_messages::kafka::{ApiKey, decode_response, encode_response, encode_response_parts};

/// In longer strings, replacement characters could exceed the limit for strings.
const COMPARED_BYTES_MAX: usize = 10_000;

fuzz_target!(|input: &[u8]| {
    let Some(([a, b, c, d], frame)) = input.split_first_chunk() else { return };
    let Some(api) = ApiKey::from_number(i16::from_be_bytes([*a, *b])) else { return };
    let version = i16::from_be_bytes([*c, *d]);
    if !api.versions().contains(&version) {
        return;
    }

    let Ok((correlation_id, response)) = decode_response(api, version, Bytes::copy_from_slice(frame)) else {
        return;
    };
    if frame.len() <= COMPARED_BYTES_MAX {
        let whole = encode_response(api, version, correlation_id, &response).freeze();
        assert_eq!(encode_response_parts(api, version, correlation_id, &response).concat(), whole);
        assert_eq!(decode_response(api, version, whole.slice(4..)), Ok((correlation_id, response)));
    }
});
