//! The start of a connection: supported versions and authentication. These requests are allowed
//! before a client has authenticated itself. None of them has an array, so a few bytes cannot ask
//! for much memory.

#![expect(missing_docs, reason = "Kafka's protocol guide describes the fields")]

use std::fmt;

use bytes::Bytes;

use crate::kafka::ErrorCode;
use crate::kafka::table::messages;

/// Bytes that may contain a password. The debug output hides them, so that they never reach a log.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Secret(pub Bytes);

impl fmt::Debug for Secret {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Secret")
    }
}

messages! {
    /// Asks for the supported APIs.
    pub struct ApiVersionsRequest {
        client_software_name: String [3..],
        client_software_version: String [3..],
    }

    /// The supported APIs. It has no tagged fields, because librdkafka before 2.2 skips them
    /// wrongly.
    pub struct ApiVersionsResponse {
        error_code: ErrorCode,
        api_keys: Vec<ApiVersion>,
        throttle_time_ms: i32 [1..],
    }
    tagged {
        0 => supported_features: Vec<SupportedFeature> [3..],
        1 => finalized_features_epoch: i64 [3..] = -1,
        2 => finalized_features: Vec<FinalizedFeature> [3..],
    }

    /// The versions of a feature that this node supports.
    pub struct SupportedFeature {
        name: String,
        min_version: i16,
        max_version: i16,
    }

    /// The version of a feature that all nodes use.
    pub struct FinalizedFeature {
        name: String,
        max_version_level: i16,
        min_version_level: i16,
    }

    /// The supported versions of one API.
    pub struct ApiVersion {
        api_key: i16,
        min_version: i16,
        max_version: i16,
    }

    /// Chooses a SASL mechanism.
    pub struct SaslHandshakeRequest {
        mechanism: String,
    }

    /// The supported mechanisms.
    pub struct SaslHandshakeResponse {
        error_code: ErrorCode,
        mechanisms: Vec<String>,
    }

    /// A message of the chosen mechanism.
    pub struct SaslAuthenticateRequest {
        auth_bytes: Secret,
    }

    /// The answer of the chosen mechanism.
    pub struct SaslAuthenticateResponse {
        error_code: ErrorCode,
        error_message: Option<String>,
        auth_bytes: Bytes,
        session_lifetime_ms: i64 [1..],
    }
}
