//! Errors of the native protocol's encoding, each with its own code.

use tidelog_wire::codes::Coded;

/// Why received bytes break the protocol, or why a message cannot be encoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Coded)]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum ProtocolError {
    /// A length exceeds its limit. The stream cannot continue.
    #[error(
        "E1521 protocol: {part} of {found} bytes, the limit is {max}: the peer speaks another \
         protocol, or sends too much at once; close the stream"
    )]
    FrameTooLarge { part: &'static str, found: usize, max: usize },
    /// The two lengths of a frame contradict each other. The stream cannot continue.
    #[error(
        "E1522 protocol: a frame of {rest} bytes with a header of {header} bytes: the peer speaks \
         another protocol; close the stream"
    )]
    FrameLengths { rest: usize, header: usize },
    /// The stream ended inside a frame.
    #[error(
        "E1523 protocol: the stream ended {found} bytes into a frame: the peer closed the \
         connection; connect again"
    )]
    CutShort { found: usize },
    /// The header does not decode. If the correlation id is known, only the request fails,
    /// otherwise the stream.
    #[error(
        "E1524 protocol: the header of {what} does not decode: {reason}; use matching releases \
         for client and nodes"
    )]
    Header {
        what: &'static str,
        /// Correlation id of the request or answer, if it could be read.
        correlation: Option<u64>,
        reason: String,
    },
    /// The frame has extra bytes after its header.
    #[error(
        "E1525 protocol: {extra} extra bytes after the header of {what}; use matching releases \
         for client and nodes"
    )]
    Trailing {
        what: &'static str,
        /// Correlation id of the request or answer, if it has one.
        correlation: Option<u64>,
        extra: usize,
    },
    /// An unexpected payload, or a missing one.
    #[error(
        "E1526 protocol: {what} with a payload of {found} bytes: only `Produce` and `Echo` \
         requests, and answers to `Fetch` and `Echo`, carry a payload; correct the client"
    )]
    Payload {
        what: &'static str,
        /// Correlation id of the request or answer.
        correlation: u64,
        found: usize,
    },
    /// The connection does not begin with a greeting of tidelog.
    #[error(
        "E1527 protocol: the connection does not begin with a greeting of tidelog: connect to a \
         native port"
    )]
    NotAGreeting,
    /// Client and node have no protocol version in common.
    #[error(
        "E1528 protocol: the client speaks versions {asked_lowest} to {asked_highest}, the node \
         {spoken_lowest} to {spoken_highest}: upgrade the {} to the release of the other side",
        if asked_highest < spoken_lowest { "client" } else { "nodes" }
    )]
    Version { asked_lowest: u16, asked_highest: u16, spoken_lowest: u16, spoken_highest: u16 },
    /// The header is larger than a peer accepts. Nothing was sent.
    #[error(
        "E1529 protocol: a header of {found} bytes cannot be sent, the limit is {max}: request \
         less at once"
    )]
    HeaderTooLarge { found: usize, max: usize },
    /// The payload is larger than a peer accepts. Nothing was sent.
    #[error(
        "E1530 protocol: a payload of {found} bytes cannot be sent, the limit is {max}: use \
         smaller batches"
    )]
    PayloadTooLarge { found: usize, max: usize },
}

impl ProtocolError {
    /// Correlation id of the failed request or answer. `None` if the stream must be closed.
    #[must_use]
    pub const fn correlation(&self) -> Option<u64> {
        match self {
            Self::Header { correlation, .. } | Self::Trailing { correlation, .. } => *correlation,
            Self::Payload { correlation, .. } => Some(*correlation),
            Self::FrameTooLarge { .. }
            | Self::FrameLengths { .. }
            | Self::CutShort { .. }
            | Self::NotAGreeting
            | Self::Version { .. }
            | Self::HeaderTooLarge { .. }
            | Self::PayloadTooLarge { .. } => None,
        }
    }
}
