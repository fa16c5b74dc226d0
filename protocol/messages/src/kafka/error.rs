//! Errors of the decoder.

use tidelog_wire::codes::Coded;

/// Why a received frame is not a valid message. Close the connection: the client cannot match an
/// answer with its request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Coded)]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum DecodeError {
    /// The length prefix is negative or above the limit. Nothing was allocated.
    #[error(
        "E1540 Kafka: a frame of {found} bytes, the limit is {max}: the peer speaks another \
         protocol, or sends too much at once; close the connection"
    )]
    FrameSize { found: i32, max: usize },
    /// The node does not serve this API, or not in this version.
    #[error(
        "E1541 Kafka: API {api} in version {version} is not supported: use a client that asks for \
         the supported versions"
    )]
    Unsupported { api: i16, version: i16 },
    /// A field does not follow the protocol.
    #[error(
        "E1542 Kafka: byte {at} of the frame: `{field}` {problem}: the client's encoder is wrong, \
         or this is no Kafka client"
    )]
    Malformed { at: usize, field: &'static str, problem: &'static str },
}
