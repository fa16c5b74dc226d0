//! Encodes and decodes headers. All calls of bincode are here: they always set a memory limit, and
//! reject extra bytes.

use bincode::config::{Configuration, Limit, LittleEndian, Varint};
use bincode::{Decode, Encode};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use tidelog_wire::ids::CertificateId;
use tidelog_wire::limits;

use super::answer::Answer;
use super::error::ProtocolError;
use super::failure::ErrorReply;
use super::frame::Frame;
use super::request::Request;
use crate::access::{Attributes, Principal};

/// Memory limit for decoding one header. Decoded structures are several times larger than their
/// encoding.
const DECODED_BYTES_MAX: usize = 8 * limits::PROTOCOL_HEADER_BYTES_MAX;

const CONFIG: Configuration<LittleEndian, Varint, Limit<DECODED_BYTES_MAX>> =
    bincode::config::standard().with_limit::<DECODED_BYTES_MAX>();

/// A received request.
///
/// The header is the correlation id, a little-endian `u64`, followed by the bincode of [`Request`].
#[derive(Clone, Debug, PartialEq)]
pub struct RequestFrame {
    /// Id that the client chose. Unique among its unanswered requests on the stream.
    pub correlation: u64,
    /// The request itself.
    pub request: Request,
    /// The batch of [`Request::Produce`] or the bytes of [`Request::Echo`], otherwise empty. Shares
    /// the received bytes.
    pub payload: Bytes,
}

impl RequestFrame {
    /// Decodes the request in a frame.
    ///
    /// # Errors
    /// [`ProtocolError::Header`], [`ProtocolError::Trailing`], [`ProtocolError::Payload`]. If
    /// [`ProtocolError::correlation`] returns an id, answer the request with the error and keep
    /// using the stream.
    pub fn decode(frame: Frame) -> Result<Self, ProtocolError> {
        let (correlation, request) = decode_numbered::<Request>("a request", frame.header)?;
        if frame.payload.is_empty() == request.takes_payload() {
            return Err(ProtocolError::Payload {
                what: request.name(),
                correlation,
                found: frame.payload.len(),
            });
        }
        Ok(Self { correlation, request, payload: frame.payload })
    }
}

/// A received answer.
///
/// The header is the correlation id, a little-endian `u64`, followed by the bincode of
/// `Result<Answer, ErrorReply>`.
#[derive(Clone, Debug, PartialEq)]
pub struct AnswerFrame {
    /// Id of the answered request.
    pub correlation: u64,
    /// The answer, or the error of the node.
    pub answer: Result<Answer, ErrorReply>,
    /// The batches of [`Answer::Fetched`] or the bytes of [`Answer::Echoed`], otherwise empty.
    /// Shares the received bytes.
    pub payload: Bytes,
}

impl AnswerFrame {
    /// Decodes the answer in a frame.
    ///
    /// # Errors
    /// As [`RequestFrame::decode`].
    pub fn decode(frame: Frame) -> Result<Self, ProtocolError> {
        let (correlation, answer) = decode_numbered::<Result<Answer, ErrorReply>>("an answer", frame.header)?;
        if !frame.payload.is_empty() && !answer.as_ref().is_ok_and(Answer::may_have_payload) {
            return Err(ProtocolError::Payload {
                what: "an answer",
                correlation,
                found: frame.payload.len(),
            });
        }
        Ok(Self { correlation, answer, payload: frame.payload })
    }
}

/// Appends a request to `out` without its payload. The caller must send `payload_bytes` bytes of
/// payload directly after it.
///
/// # Errors
/// [`ProtocolError::HeaderTooLarge`], [`ProtocolError::PayloadTooLarge`]. `out` is unchanged.
pub fn encode_request(
    correlation: u64,
    request: &Request,
    payload_bytes: usize,
    out: &mut BytesMut,
) -> Result<(), ProtocolError> {
    encode_numbered("a request", correlation, request, payload_bytes, out)
}

/// Appends an answer to `out` without its payload. The caller must send `payload_bytes` bytes of
/// payload directly after it.
///
/// # Errors
/// [`ProtocolError::HeaderTooLarge`], [`ProtocolError::PayloadTooLarge`]. `out` is unchanged.
pub fn encode_answer(
    correlation: u64,
    answer: &Result<Answer, ErrorReply>,
    payload_bytes: usize,
    out: &mut BytesMut,
) -> Result<(), ProtocolError> {
    encode_numbered("an answer", correlation, answer, payload_bytes, out)
}

/// A request that one node passes to another for its client. It has no frame, because an RPC between nodes
/// carries it. Its first byte is 0 or 1, which tells it from the messages about transactions in the same RPC.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ForwardedRequest {
    /// The client. `None` if the node asks for itself.
    pub principal: Option<Principal>,
    /// The client's certificate, if it has one. The receiver may know a revocation that the sender does not.
    pub certificate: Option<CertificateId>,
    /// The request.
    pub request: Request,
    /// Its payload.
    pub payload: Vec<u8>,
    /// The client's roles and address.
    pub attributes: Attributes,
    /// Whether a caller without a `principal` may only describe.
    pub is_observer: bool,
}

impl ForwardedRequest {
    /// Encodes the request.
    ///
    /// # Errors
    /// [`ProtocolError::Header`].
    pub fn encode(&self) -> Result<Bytes, ProtocolError> {
        encode_all("a forwarded request", self)
    }

    /// Decodes a request.
    ///
    /// # Errors
    /// [`ProtocolError::Header`], [`ProtocolError::Trailing`].
    pub fn decode(bytes: &[u8]) -> Result<Self, ProtocolError> {
        decode_all("a forwarded request", None, bytes)
    }

    /// Encodes the answer to a forwarded request.
    ///
    /// # Errors
    /// [`ProtocolError::Header`].
    pub fn encode_answer(answer: &Result<Answer, ErrorReply>) -> Result<Bytes, ProtocolError> {
        encode_all("an answer", answer)
    }

    /// Decodes the answer to a forwarded request.
    ///
    /// # Errors
    /// [`ProtocolError::Header`], [`ProtocolError::Trailing`].
    pub fn decode_answer(bytes: &[u8]) -> Result<Result<Answer, ErrorReply>, ProtocolError> {
        decode_all("an answer", None, bytes)
    }
}

fn encode_all<T: Encode>(what: &'static str, value: &T) -> Result<Bytes, ProtocolError> {
    let mut out = BytesMut::new();
    put(what, None, value, &mut out).map(|()| out.freeze())
}

fn decode_numbered<T: Decode<()>>(what: &'static str, mut header: Bytes) -> Result<(u64, T), ProtocolError> {
    if header.len() < size_of::<u64>() {
        let reason = format!("{} bytes, expected at least 8", header.len());
        return Err(ProtocolError::Header { what, correlation: None, reason });
    }

    let correlation = header.get_u64_le();
    Ok((correlation, decode_all(what, Some(correlation), &header)?))
}

fn encode_numbered<T: Encode>(
    what: &'static str,
    correlation: u64,
    value: &T,
    payload_bytes: usize,
    out: &mut BytesMut,
) -> Result<(), ProtocolError> {
    let mut header = BytesMut::with_capacity(128);
    header.put_u64_le(correlation);
    put(what, Some(correlation), value, &mut header)?;
    Frame::put_head(&header, payload_bytes, out)
}

/// Decodes `bytes`. Fails if bytes are left over.
pub(super) fn decode_all<T: Decode<()>>(
    what: &'static str,
    correlation: Option<u64>,
    bytes: &[u8],
) -> Result<T, ProtocolError> {
    let (value, used) = bincode::decode_from_slice::<T, _>(bytes, CONFIG)
        .map_err(|error| ProtocolError::Header { what, correlation, reason: error.to_string() })?;
    match bytes.len().saturating_sub(used) {
        0 => Ok(value),
        extra => Err(ProtocolError::Trailing { what, correlation, extra }),
    }
}

/// Appends the encoding of `value`.
pub(super) fn put<T: Encode>(
    what: &'static str,
    correlation: Option<u64>,
    value: &T,
    out: &mut BytesMut,
) -> Result<(), ProtocolError> {
    bincode::encode_into_std_write(value, &mut out.writer(), CONFIG)
        .map(|_bytes| ())
        .map_err(|error| ProtocolError::Header { what, correlation, reason: error.to_string() })
}
