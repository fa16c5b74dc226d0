//! Frames, headers, and the special rules of `ApiVersions`.

use bytes::Bytes;
use tidelog_wire::limits::KAFKA_FRAME_BYTES_BEFORE_LOGIN;

use super::{Random, Sample};
use crate::kafka::*;

/// Removes the length prefix, and checks it.
fn unprefixed(bytes: impl Into<Bytes>) -> Bytes {
    let mut frame = bytes.into();
    let prefix = frame.split_to(4);
    assert_eq!(frame_bytes(*prefix.first_chunk().unwrap(), usize::MAX), Ok(frame.len()));
    frame
}

#[test]
fn requests_and_responses_survive_their_frames() {
    for version in ApiKey::Metadata.versions() {
        let request = Request::Metadata(MetadataRequest::sample(&mut Random(7), version));
        let frame = unprefixed(encode_request(version, 42, Some("client"), &request));
        let header = decode_header(&frame).unwrap();
        assert_eq!((header.api, header.version, header.correlation_id), (ApiKey::Metadata, version, 42));
        assert_eq!(header.client_id.as_deref(), Some("client"));
        assert_eq!(decode_request(frame), Ok(request));

        let response = Response::Metadata(MetadataResponse::sample(&mut Random(8), version));
        let frame = unprefixed(encode_response(ApiKey::Metadata, version, 42, &response));
        assert_eq!(decode_response(ApiKey::Metadata, version, frame), Ok((42, response)));
    }
}

#[test]
fn produced_records_are_a_slice_of_the_frame() {
    let records = Bytes::from(vec![7; 10_000]);
    let partition_data = vec![PartitionProduceData { index: 0, records: Some(records) }];
    let topic_data = vec![TopicProduceData { partition_data, ..Default::default() }];
    let request = Request::Produce(ProduceRequest { topic_data, ..Default::default() });
    let frame = unprefixed(encode_request(9, 1, None, &request));
    let Ok(Request::Produce(request)) = decode_request(frame.clone()) else { panic!("it decodes") };
    let records = request.topic_data[0].partition_data[0].records.as_ref().unwrap();
    assert!(frame.as_ptr_range().contains(&records.as_ptr()));
}

#[test]
fn produced_records_are_not_copied_into_the_parts_of_a_request() {
    let records = Bytes::from(vec![7; 10_000]);
    let partition_data = vec![PartitionProduceData { index: 0, records: Some(records.clone()) }];
    let topic_data = vec![TopicProduceData { partition_data, ..Default::default() }];
    let request = Request::Produce(ProduceRequest { topic_data, ..Default::default() });
    for version in ApiKey::Produce.versions() {
        let parts = encode_request_parts(version, 1, Some("client"), &request);
        assert_eq!(parts.iter().filter(|part| part.as_ptr() == records.as_ptr()).count(), 1);
        assert_eq!(parts.concat(), encode_request(version, 1, Some("client"), &request));
    }
}

#[test]
fn fetched_records_are_not_copied_into_the_parts_of_a_response() {
    let records = Bytes::from(vec![7; 10_000]);
    let batches = Batches(vec![records.clone(), Bytes::from_static(b"short"), records.clone()]);
    let partition = PartitionData { records: batches, ..Default::default() };
    let partitions = vec![partition.clone(), PartitionData::default(), partition];
    let responses = vec![FetchableTopicResponse { partitions, ..Default::default() }];
    let response = Response::Fetch(FetchResponse { responses, ..Default::default() });

    for version in ApiKey::Fetch.versions() {
        let parts = encode_response_parts(ApiKey::Fetch, version, 1, &response);
        assert_eq!(parts.iter().filter(|part| part.as_ptr() == records.as_ptr()).count(), 4);
        assert_eq!(parts.concat(), encode_response(ApiKey::Fetch, version, 1, &response));
    }
}

#[test]
fn api_versions_of_an_unknown_version_is_answered_in_version_0() {
    // API 18, version 99, correlation id 5, no client id, and an unknown rest.
    let frame = Bytes::from_static(&[0, 18, 0, 99, 0, 0, 0, 5, 255, 255, 1, 2, 3]);
    assert_eq!(decode_header(&frame).unwrap().version, 99);
    assert_eq!(decode_request(frame), Ok(Request::ApiVersions(ApiVersionsRequest::default())));

    let response = Response::ApiVersions(api_versions_response(99));
    let frame = unprefixed(encode_response(ApiKey::ApiVersions, 99, 5, &response));
    assert_eq!(frame[..6], [0, 0, 0, 5, 0, 35]);
    assert_eq!(decode_response(ApiKey::ApiVersions, 0, frame), Ok((5, response)));
}

#[test]
fn responses_to_api_versions_have_the_old_header() {
    let response = Response::ApiVersions(api_versions_response(3));
    let frame = encode_response(ApiKey::ApiVersions, 3, 5, &response);
    // Correlation id, no error, and the number of APIs plus one as a varint.
    let apis = u8::try_from(supported().len()).unwrap();
    assert_eq!(frame[4..11], [0, 0, 0, 5, 0, 0, apis + 1]);
}

#[test]
fn apis_are_ordered_and_produce_is_offered_from_version_0() {
    let apis = supported();
    assert!(apis.is_sorted_by(|a, b| a.api_key < b.api_key));
    assert_eq!(apis[0], ApiVersion { api_key: 0, min_version: 0, max_version: 13 });
    for api in ApiKey::ALL {
        assert_eq!(ApiKey::from_number(api.number()), Some(*api));
    }
}

#[test]
fn unsupported_apis_and_versions_are_refused() {
    // Fetch in version -1, as librdkafka sends it if no version fits; produce in version 2; an API
    // between brokers.
    for (api, version) in [(1, -1), (0, 2), (4, 0)] {
        let mut frame = vec![0; 20];
        frame[..2].copy_from_slice(&i16::to_be_bytes(api));
        frame[2..4].copy_from_slice(&i16::to_be_bytes(version));
        assert_eq!(decode_request(frame.into()), Err(DecodeError::Unsupported { api, version }));
    }
}

#[test]
fn the_size_of_a_frame_is_limited() {
    let max = KAFKA_FRAME_BYTES_BEFORE_LOGIN;
    assert_eq!(frame_bytes([0, 1, 0, 0], max), Ok(65_536));
    assert_eq!(frame_bytes([0, 1, 0, 1], max), Err(DecodeError::FrameSize { found: 65_537, max }));
    assert_eq!(frame_bytes([255; 4], max), Err(DecodeError::FrameSize { found: -1, max }));
    // The start of an HTTP request.
    assert!(frame_bytes(*b"GET ", max).is_err());
}
