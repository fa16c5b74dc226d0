//! Frames: a length prefix of four bytes, a header, and the message.
//!
//! | frame | header |
//! |---|---|
//! | request | API, version, correlation id, client id; tagged fields in flexible versions |
//! | response | correlation id; tagged fields in flexible versions, but never for `ApiVersions` |
//!
//! `ApiVersions` is the first request of a client, which does not know yet what the node supports. So
//! the node answers a request of any version. If it does not support the version, it encodes the
//! answer in version 0.

use bytes::{Bytes, BytesMut};

use super::api::{ApiKey, Request, Response};
use super::error::DecodeError;
use super::field::Field;
use super::messages::ApiVersionsRequest;
use super::reader::Reader;
use super::writer::Writer;

/// Header of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestHeader {
    /// Kind of the request.
    pub api: ApiKey,
    /// Version of the request, and of its response. The node supports it, except perhaps for
    /// [`ApiKey::ApiVersions`].
    pub version: i16,
    /// The response repeats this number.
    pub correlation_id: i32,
    /// Name that the user gave the client.
    pub client_id: Option<String>,
}

/// Number of bytes that follow the length prefix.
///
/// # Errors
/// The number is negative or exceeds `max`. Close the connection. Use
/// [`KAFKA_FRAME_BYTES_BEFORE_LOGIN`](tidelog_wire::limits::KAFKA_FRAME_BYTES_BEFORE_LOGIN) until the client
/// has authenticated itself.
pub fn frame_bytes(prefix: [u8; 4], max: usize) -> Result<usize, DecodeError> {
    let found = i32::from_be_bytes(prefix);
    match usize::try_from(found) {
        Ok(bytes) if bytes <= max => Ok(bytes),
        _ => Err(DecodeError::FrameSize { found, max }),
    }
}

/// Decodes only the header of a frame without its length prefix. So the caller can refuse an API
/// before the request is decoded.
///
/// # Errors
/// The header is malformed, or the node does not support the API or the version.
pub fn decode_header(frame: &Bytes) -> Result<RequestHeader, DecodeError> {
    read_header(&mut Reader::new(frame.clone()))
}

/// Decodes a frame without its length prefix. Record batches are slices of the frame. Like Kafka, the
/// decoder ignores bytes after the request.
///
/// An `ApiVersions` request of an unsupported version becomes a request without content. Answer it
/// with [`api_versions_response`](super::api_versions_response).
///
/// # Errors
/// The request is malformed, or the node does not support the API or the version. Close the
/// connection.
pub fn decode_request(frame: Bytes) -> Result<Request, DecodeError> {
    let mut from = Reader::new(frame);
    let RequestHeader { api, version, .. } = read_header(&mut from)?;
    if !api.versions().contains(&version) {
        return Ok(Request::ApiVersions(ApiVersionsRequest::default()));
    }
    Request::read(api, &mut from, version)
}

/// Leaves the reader at the start of the request, unless the version is not supported.
fn read_header(from: &mut Reader) -> Result<RequestHeader, DecodeError> {
    let number = i16::read(from, 0)?;
    let version = i16::read(from, 0)?;
    let supported = |api: &ApiKey| *api == ApiKey::ApiVersions || api.versions().contains(&version);
    let api = ApiKey::from_number(number).filter(supported);
    let api = api.ok_or(DecodeError::Unsupported { api: number, version })?;
    let correlation_id = i32::read(from, 0)?;

    // This string has a length of 16 bits in all versions.
    let client_id = from.string()?;
    if api.versions().contains(&version) {
        from.flexible = api.is_flexible(version);
        from.tags(|_, _| Ok(()))?;
    }
    Ok(RequestHeader { api, version, correlation_id, client_id })
}

/// Encodes a response with its length prefix, as one piece.
///
/// # Panics
/// `response` belongs to another API.
#[must_use]
pub fn encode_response(api: ApiKey, version: i16, correlation_id: i32, response: &Response) -> BytesMut {
    write_response(Writer::new(false), api, version, correlation_id, response).finish().0
}

/// Encodes a response with its length prefix, in parts for a vectored write. Fetched records are parts
/// of their own, and are not copied.
///
/// # Panics
/// `response` belongs to another API.
#[must_use]
pub fn encode_response_parts(
    api: ApiKey,
    version: i16,
    correlation_id: i32,
    response: &Response,
) -> Vec<Bytes> {
    write_response(Writer::new(true), api, version, correlation_id, response).parts()
}

fn write_response(
    mut to: Writer,
    api: ApiKey,
    version: i16,
    correlation_id: i32,
    response: &Response,
) -> Writer {
    assert_eq!(response.api(), api, "the response belongs to the request");
    let version = if api == ApiKey::ApiVersions && !api.versions().contains(&version) { 0 } else { version };
    to.put(&[0; 4]);
    correlation_id.write(&mut to, version);
    to.flexible = api.is_flexible(version);
    if api != ApiKey::ApiVersions {
        to.put_tags(&[]);
    }

    response.write(&mut to, version);
    to
}

/// Encodes a request with its length prefix, for clients and tests. The version must be one of
/// [`ApiKey::versions`].
#[must_use]
pub fn encode_request(
    version: i16,
    correlation_id: i32,
    client_id: Option<&str>,
    request: &Request,
) -> BytesMut {
    write_request(Writer::new(false), version, correlation_id, client_id, request).finish().0
}

/// As [`encode_request`], in parts for a vectored write. Record batches are parts of their own, and are
/// not copied.
#[must_use]
pub fn encode_request_parts(
    version: i16,
    correlation_id: i32,
    client_id: Option<&str>,
    request: &Request,
) -> Vec<Bytes> {
    write_request(Writer::new(true), version, correlation_id, client_id, request).parts()
}

fn write_request(
    mut to: Writer,
    version: i16,
    correlation_id: i32,
    client_id: Option<&str>,
    request: &Request,
) -> Writer {
    let api = request.api();
    to.put(&[0; 4]);
    api.number().write(&mut to, version);
    version.write(&mut to, version);
    correlation_id.write(&mut to, version);
    to.put_string(client_id);
    to.flexible = api.is_flexible(version);
    to.put_tags(&[]);
    request.write(&mut to, version);
    to
}

/// Decodes the response to a request of the given API and version, for clients and tests. The frame
/// has no length prefix. Returns the correlation id and the response.
///
/// # Errors
/// The response is malformed.
pub fn decode_response(api: ApiKey, version: i16, frame: Bytes) -> Result<(i32, Response), DecodeError> {
    let mut from = Reader::new(frame);
    let correlation_id = i32::read(&mut from, version)?;
    from.flexible = api.is_flexible(version);
    if api != ApiKey::ApiVersions {
        from.tags(|_, _| Ok(()))?;
    }
    Ok((correlation_id, Response::read(api, &mut from, version)?))
}
