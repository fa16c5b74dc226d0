//! The reasons why a request to a *source*, the cluster that a mirror copies, gets no answer or is refused.
//!
//! Clients and logs get these messages, so no message contains a password or a private key.

use tidelog_messages::kafka::{ApiKey, ErrorCode};
use tidelog_wire::codes::Coded;

/// Why a source gives no answer. `name` is the name of the source. Nothing has changed on this side.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Coded)]
#[expect(missing_docs, reason = "the message of each variant describes it")]
pub enum SourceError {
    #[error(
        "E2560 `{name}` is no name of a source: use at most 64 letters, digits, `.`, `_` and `-`, and begin with a letter \
         or a digit"
    )]
    Name { name: String },
    #[error(
        "E2561 source `{name}`: cannot read {path}: {cause}: write this file on each node, with `bootstrap.servers=HOST:PORT` \
         and the login; no restart is needed"
    )]
    NoFile { name: String, path: String, cause: String },
    #[error("E2562 source `{name}`: {path}: {problem}")]
    BadFile { name: String, path: String, problem: String },
    #[error(
        "E2563 source `{name}`: no answer from {address}: {cause}: check that the broker runs, that each node reaches this \
         address, and `security.protocol` in {name}.properties"
    )]
    Unreachable { name: String, address: String, cause: String },
    #[error(
        "E2564 source `{name}`: TLS with {address} failed: {cause}: check `security.protocol`, the authority and the \
         client's certificate in {name}.properties"
    )]
    Tls { name: String, address: String, cause: String },
    #[error(
        "E2565 source `{name}`: the login failed: {cause}: correct the user, the password or `sasl.mechanism` in \
         {name}.properties on each node"
    )]
    Login { name: String, cause: String },
    #[error(
        "E2566 source `{name}`: {address} sent {found}, expected a Kafka response: check the port and `security.protocol` \
         in {name}.properties"
    )]
    Malformed { name: String, address: String, found: String },
    #[error("E2567 source `{name}`: {address} offers no version of {} that the mirror knows: upgrade the source", api.name())]
    Unsupported { name: String, address: String, api: ApiKey },
    #[error(
        "E2568 source `{name}`: {address} belongs to the cluster `{found}`, expected `{expected}`: correct \
         `bootstrap.servers` in {name}.properties, or the advertised addresses of the source"
    )]
    OtherCluster { name: String, address: String, expected: String, found: String },
    #[error("E2569 source `{name}` answered {} for {subject} with {code}: {}", api.name(), next_step(*code))]
    Refused { name: String, api: ApiKey, subject: String, code: ErrorCode },
}

impl SourceError {
    /// Kafka's code, if the source has refused the request.
    #[must_use]
    pub const fn refusal(&self) -> Option<ErrorCode> {
        if let Self::Refused { code, .. } = self { Some(*code) } else { None }
    }

    /// Whether the error may pass without an operator, for example after an election.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::Unreachable { .. }) || self.refusal().is_some_and(ErrorCode::is_transient)
    }
}

fn next_step(code: ErrorCode) -> &'static str {
    match code {
        ErrorCode::TOPIC_AUTHORIZATION_FAILED
        | ErrorCode::GROUP_AUTHORIZATION_FAILED
        | ErrorCode::CLUSTER_AUTHORIZATION_FAILED => {
            "give the mirror's user the permission at the source, as `tidelog explain E2569` lists"
        }
        ErrorCode::UNKNOWN_TOPIC_OR_PARTITION | ErrorCode::UNKNOWN_TOPIC_ID => {
            "check whether the topic was deleted there"
        }
        _ if code.is_transient() => "if this lasts, check the health of the source",
        _ => "read the log of its broker",
    }
}
