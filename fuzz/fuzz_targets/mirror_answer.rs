//! Passes a fetch and its response through the copier of a mirror. The input has both frames with their lengths, as the
//! files in `broker/mirror/testdata` do.
//!
//! A damaged batch in an entry would stop apply on all replicas. So the copier must take only whole and intact batches
//! with rising offsets, and must not trim beyond them.
#![no_main]

use bytes::{Buf as _, Bytes};
use libfuzzer_sys::fuzz_target;
use tidelog_messages::kafka::{self, Batches, PartitionData, Request, Response};
use tidelog_mirror::copier::answer::{Answer, Position};
use tidelog_wire::batch::{AnyBatch, BatchHeader, BatchLimits};
use tidelog_wire::ids::{Offset, ProducerId};

fuzz_target!(|input: &[u8]| {
    let Some((from, response)) = decode(Bytes::copy_from_slice(input)) else { return };
    for data in response.responses.into_iter().flat_map(|topic| topic.partitions) {
        let records = with_checksums(data.records.clone().joined().to_vec());
        check(PartitionData { records, ..data.clone() }, from);
        check(data, from);
    }
});

fn decode(mut input: Bytes) -> Option<(Offset, kafka::FetchResponse)> {
    let length = input.try_get_u32().ok()? as usize;
    let request = (length + 4 <= input.len()).then(|| input.split_to(length))?;
    let header = kafka::decode_header(&request).ok()?;
    let (_, response) = kafka::decode_response(header.api, header.version, input.slice(4..)).ok()?;
    let (Request::Fetch(request), Response::Fetch(response)) =
        (kafka::decode_request(request).ok()?, response)
    else {
        return None;
    };
    Some((Offset(request.topics.first()?.partitions.first()?.fetch_offset.try_into().ok()?), response))
}

fn with_checksums(mut bytes: Vec<u8>) -> Batches {
    let mut at = 0;
    while let Ok(size) =
        BatchHeader::parse(&bytes[at..]).and_then(|header| header.total_bytes(BatchLimits::CAP))
        && let Some(batch) = bytes.get_mut(at..at + size)
    {
        let crc = crc32c::crc32c(&batch[21..]);
        batch[17..21].copy_from_slice(&crc.to_be_bytes());
        at += size;
    }
    Batches(vec![bytes.into()])
}

fn check(data: PartitionData, from: Offset) {
    let (answer, fault) = Answer::read(data, from, true);
    assert!(fault.is_none() || answer.batches.is_empty());
    let mut rest = answer.batches.clone();
    let mut last = None;
    while let Some(batch) = AnyBatch::take_first(&mut rest, BatchLimits::CAP).unwrap() {
        assert!(batch.base_offset() > last && batch.last_offset() >= Some(from));
        let compared = answer.compare(&batch, true);
        assert!(last.is_some() || compared.is_ok(), "the first batch equals itself");
        last = batch.last_offset();
    }

    assert_eq!(answer.next, last.map_or(from, |last| last.plus(1)));
    for is_late in [false, true] {
        let copy = Position {
            end: from,
            open: [(ProducerId(8), Offset::ZERO)].into(),
            is_late,
            ..Position::default()
        };
        if let Ok(Some(entry)) = answer.entry(&copy) {
            assert!(entry.start <= answer.start && (last.is_none() || entry.start <= answer.next));
            assert!(is_late || !entry.is_unproven);
        }
    }
}
