//! Tests of the protocol: every message survives encoding, and malformed bytes only cause errors.

mod appends;
mod balance;
mod barrier;
mod certificates;
mod clients;
mod copies;
mod copy_keys;
mod forwarding;
mod keys;
mod mirrors;
mod monitoring;
mod preview;
mod queues;
mod quotas;
mod removal;
mod samples;
mod search;
mod settings;
mod tokens;
mod transactions;

use bytes::{BufMut, Bytes, BytesMut};
use proptest::prelude::*;
use samples::cluster;
use tidelog_wire::codes::{Code, ErrorText};
use tidelog_wire::ids::*;

use super::*;

const LOG: LogId = LogId { generation: Generation(3), partition: Partition(1) };

/// An error whose message is only its code.
fn only_code(number: u16) -> ErrorText {
    let code = Code::new(number);
    ErrorText { code: Some(code), message: code.to_string() }
}

#[test]
fn a_group_is_settled_when_it_has_exactly_the_wanted_members() {
    let Answer::Cluster(mut info) = cluster() else { unreachable!() };
    let group = info.groups.first_mut().unwrap();
    assert!(!group.is_settled(), "replica 3 should be removed");
    group.voters.retain(|replica| *replica != ReplicaId(3));
    assert!(group.is_settled());
    group.learners.push(ReplicaId(9));
    assert!(!group.is_settled(), "replica 9 is not wanted");
    group.learners.clear();
    assert!(!group.is_settled(), "replica 4 is missing");
}

fn requests() -> Vec<Request> {
    [
        samples::requests(),
        certificates::requests(),
        clients::requests(),
        copies::requests(),
        copy_keys::requests(),
        search::requests(),
        settings::requests(),
        keys::requests(),
        mirrors::requests(),
        appends::requests(),
        balance::requests(),
        barrier::requests(),
        monitoring::requests(),
        preview::requests(),
        queues::requests(),
        quotas::requests(),
        removal::requests(),
        tokens::requests(),
        transactions::requests(),
    ]
    .concat()
}

fn answers() -> Vec<Result<Answer, ErrorReply>> {
    [
        samples::answers(),
        certificates::answers(),
        clients::answers(),
        copies::answers(),
        copy_keys::answers(),
        search::answers(),
        settings::answers(),
        keys::answers(),
        mirrors::answers(),
        appends::answers(),
        balance::answers(),
        barrier::answers(),
        monitoring::answers(),
        preview::answers(),
        queues::answers(),
        quotas::answers(),
        removal::answers(),
        tokens::answers(),
        transactions::answers(),
    ]
    .concat()
}

fn payload_of(request: &Request) -> &'static [u8] {
    if request.takes_payload() { b"a batch" } else { b"" }
}

fn request_bytes(correlation: u64, request: &Request) -> BytesMut {
    let mut out = BytesMut::new();
    encode_request(correlation, request, payload_of(request).len(), &mut out).unwrap();
    out.put_slice(payload_of(request));
    out
}

fn take(received: &mut BytesMut) -> Result<Option<Frame>, ProtocolError> {
    Frame::take(received, FrameLimits::ANSWERS)
}

/// One frame of each kind, in a fixed order, as kept in testdata.
fn all_frames() -> BytesMut {
    let mut out = BytesMut::new();
    Hello { version_lowest: 2, version_highest: 2, client: "golden 0.3.0".to_owned() }
        .encode(&mut out)
        .unwrap();
    HelloAnswer::Welcome(welcome()).encode(&mut out).unwrap();
    HelloAnswer::Refused(HelloRefusal { version_lowest: 2, version_highest: 2 }).encode(&mut out).unwrap();
    out.unsplit(frames(&samples::requests(), &samples::answers()));
    out
}

fn frames(requests: &[Request], answers: &[Result<Answer, ErrorReply>]) -> BytesMut {
    let mut out = BytesMut::new();
    for (number, request) in (1..).zip(requests) {
        out.unsplit(request_bytes(number, request));
    }
    for (number, answer) in (1..).zip(answers) {
        encode_answer(number, answer, 0, &mut out).unwrap();
    }
    out
}

fn welcome() -> Welcome {
    Welcome {
        version: 2,
        cluster: ClusterId(5),
        origin: Some(Incarnation(7)),
        node: NodeId(1),
        incarnation: Incarnation(6),
        boot_epoch: BootEpoch(2),
        limits: ServerLimits { batch_bytes_max: 1 << 20, fetch_bytes_max: 1 << 24, requests_max: 256 },
    }
}

#[test]
fn version_2_bytes_never_change() {
    assert_eq!(all_frames(), include_bytes!("../../testdata/format-2/protocol-frames.bin").as_slice());
}

#[test]
fn version_2_bytes_of_monitoring_never_change() {
    let found = frames(&monitoring::requests(), &monitoring::answers());
    assert_eq!(&found[..], include_bytes!("../../testdata/format-2/protocol-monitoring.bin").as_slice());
}

/// Refusals with each error code and each retry advice, in a fixed order.
fn all_refusals() -> BytesMut {
    let codes = [
        ErrorCode::NotLeader { leader: None },
        ErrorCode::UnknownChannel,
        ErrorCode::GenerationMismatch { asked: Generation(1), current: Generation(2) },
        ErrorCode::OffsetOutOfRange { asked: Offset(3), start: Offset(1), end: Offset(2) },
        ErrorCode::BatchTooLarge { bytes: 2, max: 1 },
        ErrorCode::CorruptBatch,
        ErrorCode::InvalidBatch,
        ErrorCode::OutOfOrderSequence,
        ErrorCode::ProducerFenced,
        ErrorCode::NoQuorum,
        ErrorCode::TimedOutMayHaveCommitted,
        ErrorCode::Busy { retry_after_ms: 20 },
        ErrorCode::NotReady,
        ErrorCode::DamagedRange { start: Offset(1), end: Offset(2) },
        ErrorCode::Unauthorized,
        ErrorCode::Unsupported,
        ErrorCode::InvalidRequest,
        ErrorCode::ChannelExists,
        ErrorCode::DiskFull,
        ErrorCode::ShuttingDown,
        ErrorCode::Internal,
        ErrorCode::UnknownProducer,
    ];

    let retries = [Retry::Never, Retry::Here { after_ms: 20 }, Retry::Leader, Retry::MayHaveCommitted];
    let mut out = BytesMut::new();
    for (number, (code, retry)) in (1..).zip(codes.into_iter().zip(retries.into_iter().cycle())) {
        let reply = ErrorReply::new(code, &ErrorText::plain(""), retry);
        encode_answer(number, &Err(reply), 0, &mut out).unwrap();
    }
    out
}

#[test]
fn version_2_error_codes_never_change() {
    assert_eq!(all_refusals(), include_bytes!("../../testdata/format-2/protocol-refusals.bin").as_slice());
}

#[test]
fn every_request_is_decoded_from_any_split_of_its_bytes() {
    let mut sent = BytesMut::new();
    for (number, request) in (0..).zip(requests()) {
        sent.unsplit(request_bytes(number, &request));
    }

    let mut received = BytesMut::new();
    let mut arrived = Vec::new();
    for byte in sent {
        received.put_u8(byte);
        while let Some(frame) = take(&mut received).unwrap() {
            arrived.push(RequestFrame::decode(frame).unwrap());
        }
    }

    Frame::check_end(&received).unwrap();
    assert_eq!(arrived.iter().map(|frame| frame.request.clone()).collect::<Vec<_>>(), requests());
    assert_eq!(
        arrived.iter().map(|frame| frame.correlation).collect::<Vec<_>>(),
        (0..).take(requests().len()).collect::<Vec<u64>>()
    );
    assert!(arrived.iter().all(|frame| frame.payload == payload_of(&frame.request)));
}

#[test]
fn every_answer_survives_encoding() {
    for (number, answer) in (0..).zip(answers()) {
        let mut bytes = BytesMut::new();
        encode_answer(number, &answer, 0, &mut bytes).unwrap();
        let frame = AnswerFrame::decode(take(&mut bytes).unwrap().unwrap()).unwrap();
        assert_eq!((frame.correlation, frame.answer), (number, answer));
    }
}

#[test]
fn a_payload_shares_the_received_bytes() {
    let mut received = request_bytes(1, &Request::Produce { log: LOG });
    let range = received.as_ptr_range();
    let frame = RequestFrame::decode(take(&mut received).unwrap().unwrap()).unwrap();
    assert!(range.contains(&frame.payload.as_ptr()));
}

#[test]
fn a_reader_knows_how_many_bytes_are_missing() {
    let sent = request_bytes(1, &Request::Produce { log: LOG });
    assert_eq!(Frame::missing_bytes(&[], FrameLimits::REQUESTS), Ok(8));
    assert_eq!(Frame::missing_bytes(&sent[..5], FrameLimits::REQUESTS), Ok(3));
    assert_eq!(Frame::missing_bytes(&sent[..10], FrameLimits::REQUESTS), Ok(sent.len() - 10));
    assert_eq!(Frame::missing_bytes(&sent, FrameLimits::REQUESTS), Ok(0));
}

#[test]
fn oversized_and_contradictory_lengths_are_refused_before_anything_is_read() {
    let lengths = |rest: u32, header: u32| {
        let mut bytes = BytesMut::new();
        bytes.put_u32_le(rest);
        bytes.put_u32_le(header);
        Frame::take(&mut bytes, FrameLimits::REQUESTS)
    };

    assert!(matches!(lengths(u32::MAX, 0), Err(ProtocolError::FrameTooLarge { part: "frame", .. })));
    assert!(matches!(lengths(70_000, 66_000), Err(ProtocolError::FrameTooLarge { part: "header", .. })));
    // The largest payload is an encrypted batch of 16 MiB.
    assert_eq!(lengths(16 * 1024 * 1024 + 52 + 4, 0), Ok(None));
    assert!(matches!(
        lengths(16 * 1024 * 1024 + 52 + 5, 0),
        Err(ProtocolError::FrameTooLarge { part: "payload", .. })
    ));
    assert!(matches!(lengths(3, 0), Err(ProtocolError::FrameLengths { .. })));
    assert!(matches!(lengths(10, 7), Err(ProtocolError::FrameLengths { .. })));
    assert_eq!(lengths(10, 6), Ok(None));
}

#[test]
fn a_stream_that_ends_inside_a_frame_is_an_error() {
    let sent = request_bytes(1, &Request::InitProducer);
    assert_eq!(Frame::check_end(&sent[..3]), Err(ProtocolError::CutShort { found: 3 }));
}

#[test]
fn a_broken_header_still_tells_its_correlation_id() {
    let mut header = BytesMut::new();
    header.put_u64_le(77);
    header.put_u8(200);
    let unknown = Frame { header: header.clone().freeze(), payload: Bytes::new() };
    let error = RequestFrame::decode(unknown).unwrap_err();
    assert!(matches!(error, ProtocolError::Header { correlation: Some(77), .. }), "{error}");

    let mut frame = take(&mut request_bytes(78, &Request::InitProducer)).unwrap().unwrap();
    frame.header = [&frame.header[..], b"!"].concat().into();
    let error = RequestFrame::decode(frame).unwrap_err();
    assert_eq!(error, ProtocolError::Trailing { what: "a request", correlation: Some(78), extra: 1 });

    let mut frame = take(&mut request_bytes(79, &Request::InitProducer)).unwrap().unwrap();
    frame.payload = Bytes::from_static(b"what");
    assert_eq!(RequestFrame::decode(frame).unwrap_err().correlation(), Some(79));

    let mut frame = take(&mut request_bytes(80, &Request::Produce { log: LOG })).unwrap().unwrap();
    frame.payload = Bytes::new();
    assert!(matches!(RequestFrame::decode(frame), Err(ProtocolError::Payload { correlation: 80, .. })));
}

#[test]
fn a_list_that_claims_to_be_huge_is_refused_without_allocating_it() {
    let mut header = BytesMut::new();
    header.put_u64_le(1);
    header.put_slice(&[0, 1, 253]); // Metadata, Some, a length of eight bytes
    header.put_u64_le(1 << 40);
    let frame = Frame { header: header.freeze(), payload: Bytes::new() };
    assert!(matches!(RequestFrame::decode(frame), Err(ProtocolError::Header { correlation: Some(1), .. })));
}

#[test]
fn greetings_choose_the_newest_common_version_or_refuse() {
    let mut bytes = BytesMut::new();
    Hello::new("test").encode(&mut bytes).unwrap();
    let hello = Hello::decode(&take(&mut bytes).unwrap().unwrap()).unwrap();
    assert_eq!(hello, Hello::new("test"));
    assert_eq!(hello.choose_version(), Ok(2));

    let later = Hello { version_lowest: 3, version_highest: 9, client: String::new() };
    let refusal = later.choose_version().unwrap_err();
    for answer in [HelloAnswer::Welcome(welcome()), HelloAnswer::Refused(refusal)] {
        answer.encode(&mut bytes).unwrap();
        assert_eq!(HelloAnswer::decode(&take(&mut bytes).unwrap().unwrap()), Ok(answer));
    }
}

/// The bytes are those that releases 0.1 and 0.2 send and read.
#[test]
fn a_client_of_version_1_gets_a_refusal_that_it_can_read() {
    let mut bytes = BytesMut::from(&b"\x19\0\0\0\x15\0\0\0tdlg\x01\0\x01\0tidelog 0.2.0"[..]);
    let hello = Hello::decode(&take(&mut bytes).unwrap().unwrap()).unwrap();
    assert_eq!(hello.client, "tidelog 0.2.0");
    HelloAnswer::Refused(hello.choose_version().unwrap_err()).encode(&mut bytes).unwrap();
    assert_eq!(&bytes[..], b"\x0e\0\0\0\x0a\0\0\0tdlg\0\0\x02\0\x02\0");
}

#[test]
fn other_bytes_than_a_greeting_are_refused() {
    let frame = take(&mut request_bytes(1, &Request::InitProducer)).unwrap().unwrap();
    assert_eq!(Hello::decode(&frame), Err(ProtocolError::NotAGreeting));
    assert_eq!(HelloAnswer::decode(&frame), Err(ProtocolError::NotAGreeting));
    let cut = Frame { header: Bytes::from_static(b"tdlg\x01"), payload: Bytes::new() };
    assert!(matches!(Hello::decode(&cut), Err(ProtocolError::Header { .. })));
    assert!(matches!(HelloAnswer::decode(&cut), Err(ProtocolError::Header { .. })));
    let newer = Frame { header: Bytes::from_static(b"tdlg\x09\x00whatever"), payload: Bytes::new() };
    assert!(matches!(HelloAnswer::decode(&newer), Err(ProtocolError::Version { spoken_lowest: 9, .. })));
}

proptest! {
    #[test]
    fn arbitrary_bytes_only_cause_errors(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
        let mut received = BytesMut::from(bytes.as_slice());
        while let Ok(Some(frame)) = take(&mut received) {
            drop(Hello::decode(&frame));
            drop(HelloAnswer::decode(&frame));
            drop(RequestFrame::decode(frame.clone()));
            drop(AnswerFrame::decode(frame));
        }

        let frame = Frame { header: bytes.into(), payload: Bytes::new() };
        drop(Hello::decode(&frame));
        drop(HelloAnswer::decode(&frame));
        drop(RequestFrame::decode(frame.clone()));
        drop(AnswerFrame::decode(frame));
    }

    #[test]
    fn corrupted_frames_only_cause_errors(at in any::<prop::sample::Index>(), bit in 0..8_u8) {
        let mut bytes = all_frames();
        bytes.unsplit(frames(&monitoring::requests(), &monitoring::answers()));
        let at = at.index(bytes.len());
        bytes[at] ^= 1_u8 << bit;
        while let Ok(Some(frame)) = take(&mut bytes) {
            drop(RequestFrame::decode(frame.clone()));
            drop(AnswerFrame::decode(frame));
        }
    }
}
