//! [`Problem`]: why admin HTTP did not carry out a request. The API sends it as JSON, the console as a page.

use axum::Json;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use schemars::JsonSchema;
use serde::Serialize;
use tidelog_broker::BrokerError;
use tidelog_messages::protocol::{ErrorCode, ErrorReply, RequestError, Retry, TokenError, as_cause};
use tidelog_operations::OperationError;
use tidelog_server::SessionError;
use tidelog_wire::codes::{Code, Coded};
use tidelog_wire::ids::Offset;

/// A request has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Problem {
    pub(crate) status: StatusCode,
    /// For programs.
    pub(crate) code: Option<Code>,
    /// For people. It begins with the code.
    pub(crate) message: String,
    /// Whether a login, possibly as another user, would help.
    pub(crate) login_helps: bool,
    /// After a conflict, the offset at which the partition ends.
    pub(crate) end: Option<Offset>,
}

/// Why a request has failed.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Error")]
pub(crate) struct ErrorBody<'a> {
    /// A stable code such as E2250. `tidelog explain` prints its page.
    code: String,
    /// What is wrong, whether something was done, and the next step.
    error: &'a str,
    /// With status 412, the offset at which the partition ends.
    #[serde(skip_serializing_if = "Option::is_none")]
    end: Option<Offset>,
}

/// The errors of admin HTTP itself. All others come from the broker.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Coded)]
pub(crate) enum Refusal {
    #[error(
        "E2243 the request is for `{host}`, which is not a name of this node; use an IP address or localhost, or add the \
         name to `admin.hosts`"
    )]
    UnknownHost { host: String },
    #[error(
        "E2254 the request comes from a page of another site ({found}); nothing was done: open the console at its own address"
    )]
    CrossSite { found: String },
    #[error(
        "E2255 the form was sent before, or this node did not give it to this login; this request did nothing, but an \
         earlier click may have made the change: check that before you send the form again"
    )]
    StaleForm,
    #[error("E2256 the request is malformed: {reason}; nothing was done")]
    Malformed { status: StatusCode, reason: String },
    #[error(
        "E2257 the request has more than {max} bytes; nothing was done: send less, or use a client library"
    )]
    TooLarge { max: usize },
    #[error(
        "E2757 this user has its share of {max} open requests on this node; nothing was done: retry in a second, send fewer \
         requests at a time, or raise `limits.memory`"
    )]
    TooManyRequests { max: u64 },
    #[error("E2258 there is no {what}; nothing was done: {next}")]
    Missing { what: String, next: &'static str },
    #[error(
        "E2259 the request is not complete after {seconds} s; a change may still take effect: check the result, and \
         the health of the cluster"
    )]
    TooSlow { seconds: u64 },
    #[error(
        "E2260 this node has {all} places for event streams and waiting requests, and your share of {max} is used up; \
         nothing was done: close streams or pages of the console, or use another node"
    )]
    TooManyStreams { max: u64, all: u64 },
    #[error(
        "E2271 `receipts.{place}` is not from the current queues of this group and channel; nothing was done: send it unchanged \
         to the path of its take. If the group or the channel was created again, drop it"
    )]
    UnknownReceipt { place: usize },
    #[error(
        "E2272 the receipts at the places {places:?} are not confirmed, but all others are. One has failed with: {}",
        as_cause(&.cause.message)
    )]
    PartlyAcknowledged { places: Vec<usize>, cause: Problem },
    #[error(
        "E2282 the cluster did not answer within {seconds} s; nothing was changed: read the verdict in the overview"
    )]
    Slow { seconds: u64 },
    #[error("E2261 the request is plain HTTP, but this address demands TLS; nothing was done: use https://")]
    TlsNeeded,
    #[error("E2262 cannot list the backups in {url}: {reason}; check the store and its credentials")]
    Store { url: String, reason: String },
    #[error(
        "E2263 only {done} of {all} offsets are set for sure; repeat the reset. The rest failed with: {}",
        as_cause(.cause)
    )]
    PartlyReset { done: usize, all: usize, cause: String },
    #[error(
        "E2265 only {done} dead letters are retried or discarded for sure, and {gone} were gone; repeat the request. The rest \
         failed with: {}",
        as_cause(.cause)
    )]
    PartlySettled { done: u64, gone: u64, cause: String },
}

impl Problem {
    /// The problem with the code and the message of `error`. A login helps if the status asks for one.
    pub(crate) fn new(status: StatusCode, error: &(impl Coded + std::fmt::Display)) -> Self {
        let login_helps = status == StatusCode::UNAUTHORIZED;
        Self { status, code: error.code(), message: error.to_string(), login_helps, end: None }
    }

    /// The request breaks a rule. `reason` names the field, what was found and what is allowed.
    pub(crate) fn malformed(reason: impl Into<String>) -> Self {
        Refusal::Malformed { status: StatusCode::BAD_REQUEST, reason: reason.into() }.into()
    }

    /// The request names something that does not exist, such as "user `alice`".
    pub(crate) fn missing(what: impl Into<String>) -> Self {
        Refusal::Missing { what: what.into(), next: "check the name in the list" }.into()
    }

    /// An answer does not belong to its request, which is a bug. The error omits it, because it may have records.
    pub(crate) fn unexpected() -> Self {
        Self::bug("an answer of another kind")
    }

    /// Something has happened that only a bug can cause.
    pub(crate) fn bug(outcome: impl std::fmt::Display) -> Self {
        BrokerError::Unexpected { outcome: outcome.to_string() }.into()
    }
}

impl From<Refusal> for Problem {
    fn from(refusal: Refusal) -> Self {
        let status = match &refusal {
            Refusal::UnknownHost { .. } => StatusCode::MISDIRECTED_REQUEST,
            Refusal::TooManyRequests { .. } | Refusal::TooManyStreams { .. } => StatusCode::TOO_MANY_REQUESTS,
            Refusal::Store { .. } => StatusCode::SERVICE_UNAVAILABLE,
            Refusal::CrossSite { .. } | Refusal::StaleForm => StatusCode::FORBIDDEN,
            Refusal::Malformed { status, .. } => *status,
            Refusal::TooLarge { .. } => StatusCode::PAYLOAD_TOO_LARGE,
            Refusal::Missing { .. } => StatusCode::NOT_FOUND,
            Refusal::TooSlow { .. } | Refusal::PartlyReset { .. } | Refusal::PartlySettled { .. } => {
                StatusCode::GATEWAY_TIMEOUT
            }
            Refusal::UnknownReceipt { .. } => StatusCode::CONFLICT,
            Refusal::PartlyAcknowledged { cause, .. } => cause.status,
            Refusal::Slow { .. } => StatusCode::SERVICE_UNAVAILABLE,
            Refusal::TlsNeeded => StatusCode::BAD_REQUEST,
        };
        Self::new(status, &refusal)
    }
}

impl From<SessionError> for Problem {
    fn from(error: SessionError) -> Self {
        let status = match error {
            SessionError::Broker(reply) => return reply.into(),
            SessionError::LoginNeeded | SessionError::WrongPassword | SessionError::Revoked(_) => {
                StatusCode::UNAUTHORIZED
            }
            SessionError::TooManyLogins
            | SessionError::TooManyBytes { .. }
            | SessionError::NoMemory { .. }
            | SessionError::TooManyConnections(_) => StatusCode::TOO_MANY_REQUESTS,
            SessionError::UsersUnconfirmed | SessionError::Stopped => StatusCode::SERVICE_UNAVAILABLE,
        };
        Self::new(status, &error)
    }
}

impl From<ErrorReply> for Problem {
    fn from(ErrorReply { code, message, retry, number }: ErrorReply) -> Self {
        let status = match code {
            ErrorCode::Internal => StatusCode::INTERNAL_SERVER_ERROR,
            _ if retry == Retry::MayHaveCommitted => StatusCode::GATEWAY_TIMEOUT,
            ErrorCode::TimedOutMayHaveCommitted => StatusCode::GATEWAY_TIMEOUT,
            ErrorCode::KeyReused => StatusCode::UNPROCESSABLE_ENTITY,
            ErrorCode::Conflict { .. } => StatusCode::PRECONDITION_FAILED,
            ErrorCode::Unauthorized => StatusCode::FORBIDDEN,
            ErrorCode::UnknownChannel | ErrorCode::NotSubscribed => StatusCode::NOT_FOUND,
            ErrorCode::BatchTooLarge { .. } => StatusCode::PAYLOAD_TOO_LARGE,
            ErrorCode::GenerationMismatch { .. } | ErrorCode::ChannelExists | ErrorCode::LockLost => {
                StatusCode::CONFLICT
            }
            ErrorCode::OffsetOutOfRange { .. }
            | ErrorCode::CorruptBatch
            | ErrorCode::InvalidBatch
            | ErrorCode::OutOfOrderSequence
            | ErrorCode::ProducerFenced
            | ErrorCode::UnknownProducer
            | ErrorCode::Unsupported
            | ErrorCode::InvalidRequest => StatusCode::BAD_REQUEST,
            ErrorCode::NotLeader { .. }
            | ErrorCode::NoQuorum
            | ErrorCode::Busy { .. }
            | ErrorCode::NotReady
            | ErrorCode::DamagedRange { .. }
            | ErrorCode::DiskFull
            | ErrorCode::ShuttingDown => StatusCode::SERVICE_UNAVAILABLE,
        };
        let end = if let ErrorCode::Conflict { end, .. } = code { Some(end) } else { None };
        Self { status, code: number, message, login_helps: status == StatusCode::FORBIDDEN, end }
    }
}

impl From<TokenError> for Problem {
    fn from(error: TokenError) -> Self {
        match error {
            TokenError::Refused(_) => Self::new(StatusCode::UNAUTHORIZED, &error),
            TokenError::Undecided(_) => Self::new(StatusCode::SERVICE_UNAVAILABLE, &error),
        }
    }
}

impl From<BrokerError> for Problem {
    fn from(error: BrokerError) -> Self {
        error.reply().into()
    }
}

impl From<OperationError> for Problem {
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the other errors belong to operations that admin HTTP lacks"
    )]
    fn from(error: OperationError) -> Self {
        match error {
            OperationError::Request(RequestError { reply: Some(reply), .. }) => reply.into(),
            OperationError::NoGroup { name } => Self::missing(format!("consumer group `{name}`")),
            OperationError::UnknownChannel { channel } => {
                BrokerError::UnknownChannel { name: channel }.into()
            }
            OperationError::UnknownPartition { log, partitions, .. } => {
                let reason = format!("the channel has {partitions} partitions, counted from 0");
                BrokerError::UnknownLog { log, reason }.into()
            }
            error => Self::bug(error),
        }
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let code = self.code.map(String::from).unwrap_or_default();
        let body = Json(ErrorBody { code, error: &self.message, end: self.end });
        let mut response = (self.status, body).into_response();
        if matches!(self.status, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE) {
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
        }
        response
    }
}
