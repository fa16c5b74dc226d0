//! Malformed requests only cause errors.

use bytes::{Bytes, BytesMut};
use proptest::prelude::*;

use super::{Random, Sample};
use crate::kafka::*;

/// A frame with a header without client id, and the given body.
fn frame(api: ApiKey, version: i16, body: &[u8]) -> Bytes {
    let mut frame = BytesMut::new();
    frame.extend_from_slice(&api.number().to_be_bytes());
    frame.extend_from_slice(&version.to_be_bytes());
    frame.extend_from_slice(&[0, 0, 0, 1, 255, 255]);
    frame.extend_from_slice(body);
    frame.freeze()
}

fn problem(frame: Bytes) -> &'static str {
    match decode_request(frame) {
        Err(DecodeError::Malformed { problem, .. }) => problem,
        other => panic!("expected a malformed field, found {other:?}"),
    }
}

#[test]
fn a_length_beyond_the_frame_is_refused() {
    let longer = "is longer than the rest of the frame";
    // Topics of a metadata request: 2^31 - 1 of them, classic and flexible.
    assert_eq!(problem(frame(ApiKey::Metadata, 1, &[127, 255, 255, 255, 0, 0])), longer);
    assert_eq!(problem(frame(ApiKey::Metadata, 9, &[0, 255, 255, 255, 255, 7, 0])), longer);
    // The group id of a heartbeat.
    assert_eq!(problem(frame(ApiKey::Heartbeat, 0, &[127, 255, 0, 0])), longer);
    assert_eq!(problem(frame(ApiKey::Heartbeat, 0, &[255, 254, 0, 0])), "has a negative length");
    assert_eq!(problem(frame(ApiKey::Heartbeat, 0, &[255, 255, 0, 0])), "must not be null");
}

#[test]
fn array_elements_share_a_memory_limit() {
    // One million topics without a name: 2 MB in the frame, but 40 MB in memory.
    let mut body = vec![0; 2_000_004];
    body[..4].copy_from_slice(&1_000_000_u32.to_be_bytes());
    assert_eq!(problem(frame(ApiKey::Metadata, 1, &body)), "has too many elements");
}

#[test]
fn unknown_tagged_fields_are_skipped() {
    let request = HeartbeatRequest { group_id: "g".to_owned(), ..Default::default() };
    // Header without tags; group id, generation, member id, no instance id; then two tagged fields.
    let body = [0, 2, b'g', 0, 0, 0, 0, 1, 0, 2, 9, 3, 1, 2, 3, 200, 1, 0];
    assert_eq!(decode_request(frame(ApiKey::Heartbeat, 4, &body)), Ok(Request::Heartbeat(request)));
    let cut_short = &body[..body.len() - 5];
    assert_eq!(problem(frame(ApiKey::Heartbeat, 4, cut_short)), "precedes a tagged field that is cut short");
}

#[test]
fn a_request_that_is_cut_short_is_refused() {
    for version in ApiKey::Fetch.versions() {
        let request = Request::Fetch(FetchRequest::sample(&mut Random(3), version));
        let frame = encode_request(version, 1, Some("client"), &request).freeze().slice(4..);
        for end in 0..frame.len() {
            assert!(decode_request(frame.slice(..end)).is_err(), "{end} of {} bytes", frame.len());
        }
    }
}

proptest! {
    #[test]
    fn arbitrary_bytes_only_cause_errors(
        api in prop::sample::select(ApiKey::ALL),
        choice in any::<prop::sample::Index>(),
        body in prop::collection::vec(prop_oneof![0_u8..4, any::<u8>()], 0..300),
    ) {
        let versions: Vec<i16> = api.versions().collect();
        let frame = frame(api, *choice.get(&versions), &body);
        if let Ok(request) = decode_request(frame.clone()) {
            let version = decode_header(&frame).unwrap().version;
            let again = encode_request(version, 1, None, &request).freeze().slice(4..);
            prop_assert_eq!(decode_request(again), Ok(request));
        }
    }
}
