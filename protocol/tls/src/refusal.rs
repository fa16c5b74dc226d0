//! Distinguishes connections that TLS rejected from addresses that did not answer. A new
//! certificate or a correct clock fixes the first, a correct address or the network the second.

use std::ops::Range;

use quinn::ConnectionError;

/// QUIC error codes for TLS alerts.
const ALERTS: Range<u64> = 0x100..0x200;
/// Alert for a certificate that does not contain the expected name.
const BAD_CERTIFICATE: u64 = ALERTS.start + 42;
/// Prefix of the TLS library before messages of this crate.
const OURS: &str = "other error: ";

/// Why TLS rejected a connection, with the message of the rejecting end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// This end rejected the certificate of the peer.
    OfPeer(String),
    /// This end rejected the peer because another node has this address.
    Elsewhere(String),
    /// The peer rejected the certificate of this end.
    ByPeer(String),
}

/// Returns the TLS rejection that ended a connection. `None` if the connection ended for another
/// reason.
#[must_use]
pub fn refusal(error: &ConnectionError) -> Option<Refusal> {
    match error {
        ConnectionError::TransportError(error) if u64::from(error.code) == BAD_CERTIFICATE => {
            Some(Refusal::Elsewhere(words(&error.reason)))
        }
        ConnectionError::TransportError(error) if ALERTS.contains(&u64::from(error.code)) => {
            Some(Refusal::OfPeer(words(&error.reason)))
        }
        ConnectionError::ConnectionClosed(close) if ALERTS.contains(&u64::from(close.error_code)) => {
            Some(Refusal::ByPeer(words(&String::from_utf8_lossy(&close.reason))))
        }
        ConnectionError::TransportError(_)
        | ConnectionError::ConnectionClosed(_)
        | ConnectionError::VersionMismatch
        | ConnectionError::ApplicationClosed(_)
        | ConnectionError::Reset
        | ConnectionError::TimedOut
        | ConnectionError::LocallyClosed
        | ConnectionError::CidsExhausted => None,
    }
}

fn words(reason: &str) -> String {
    reason.strip_prefix(OURS).unwrap_or(reason).to_owned()
}
