//! Decodes bytes of a native-protocol stream, as a request and as an answer.
//!
//! If the bytes decode, encoding the result must return bytes that decode to the same value.
#![no_main]

use bytes::{Bytes, BytesMut};
use libfuzzer_sys::fuzz_target;
use tidelog_messages::protocol::{
    AnswerFrame, Frame, FrameLimits, RequestFrame, encode_answer, encode_request,
};

fuzz_target!(|input: &[u8]| {
    let mut received = BytesMut::from(input);
    while let Ok(Some(frame)) = Frame::take(&mut received, FrameLimits::ANSWERS) {
        if let Ok(request) = RequestFrame::decode(frame.clone()) {
            let mut out = BytesMut::new();
            encode_request(request.correlation, &request.request, request.payload.len(), &mut out)
                .expect("a received request can be encoded");
            let again =
                RequestFrame::decode(whole(out, &request.payload)).expect("the encoded request decodes");
            assert_eq!(again, request);
        }
        if let Ok(answer) = AnswerFrame::decode(frame) {
            let mut out = BytesMut::new();
            encode_answer(answer.correlation, &answer.answer, answer.payload.len(), &mut out)
                .expect("a received answer can be encoded");
            let again = AnswerFrame::decode(whole(out, &answer.payload)).expect("the encoded answer decodes");
            assert_eq!(again, answer);
        }
    }
});

fn whole(mut head: BytesMut, payload: &Bytes) -> Frame {
    head.extend_from_slice(payload);
    Frame::take(&mut head, FrameLimits::ANSWERS).expect("it is a frame").expect("it is complete")
}
