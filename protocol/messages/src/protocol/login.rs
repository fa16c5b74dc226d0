//! A client without a certificate must still prove who it is. It sends this frame right after its greeting.
//!
//! The header of the frame is the bincode of a [`LoginProof`], and it has no payload. TLS protects the secret: the client has
//! verified the certificate of the node before it sends anything.

use std::fmt;

use bincode::{Decode, Encode};
use bytes::BytesMut;

use super::codec;
use super::error::ProtocolError;
use super::frame::{Frame, FrameLimits};
use super::tokens::Token;

const WHAT: &str = "a login";

/// The secret of a client. Its debug output omits it.
#[derive(Clone, PartialEq, Eq, Encode, Decode)]
pub enum LoginProof {
    /// The password of a user of the cluster.
    Password {
        /// The name of the user.
        user: String,
        /// The password itself.
        password: String,
    },
    /// A token of an OIDC provider.
    Token(Token),
}

impl fmt::Debug for LoginProof {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Password { user, .. } => {
                out.debug_struct("Password").field("user", user).finish_non_exhaustive()
            }
            Self::Token(token) => token.fmt(out),
        }
    }
}

impl LoginProof {
    /// Limits of the frame.
    pub const LIMITS: FrameLimits = FrameLimits { header_bytes_max: 64 << 10, payload_bytes_max: 0 };

    /// Appends the proof to `out` as a frame.
    ///
    /// # Errors
    /// [`ProtocolError::HeaderTooLarge`]: the secret is too long.
    pub fn encode(&self, out: &mut BytesMut) -> Result<(), ProtocolError> {
        let mut header = BytesMut::new();
        codec::put(WHAT, None, self, &mut header)?;
        let max = Self::LIMITS.header_bytes_max;
        if header.len() > max {
            return Err(ProtocolError::HeaderTooLarge { found: header.len(), max });
        }
        Frame::put_head(&header, 0, out)
    }

    /// Decodes the proof in the second frame of a connection.
    ///
    /// # Errors
    /// [`ProtocolError::Header`], [`ProtocolError::Trailing`]: close the connection.
    pub fn decode(frame: &Frame) -> Result<Self, ProtocolError> {
        codec::decode_all(WHAT, None, &frame.header)
    }
}
