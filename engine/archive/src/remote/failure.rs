//! Turns the errors of the crate `object_store` into an [`ObjectError`].
//!
//! A caller must know whether a retry can help, and an operator must know what to fix. But `object_store`
//! keeps the answer of a server only as text. So this module takes the HTTP status and the error code from
//! that text.
//!
//! Errors show only the server's code and message. The whole answer can contain parts of the credentials, and
//! a URL can contain a signature.
//!
//! | answer | error |
//! |---|---|
//! | 401, 403, or a code for expired or missing credentials | [`ObjectError::Denied`] |
//! | a certificate that does not verify | [`ObjectError::Untrusted`] |
//! | 404 for the bucket, for an upload or for a listing | [`ObjectError::NoBucket`] |
//! | 404 for an object | [`ObjectError::Missing`] |
//! | 408, 429, 5xx except 501, a code that asks for a retry, or no complete answer | [`ObjectError::Unavailable`] |
//! | everything else | [`ObjectError::Rejected`] |
//!
//! Azure gets each deletion as a part of a batch request. That request succeeds even if the deletion fails,
//! so the status of the part counts.

use std::error::Error;

use crate::objects::ObjectError;

/// Longest text of a server in an error.
const SAID_CHARS_MAX: usize = 300;

/// Codes for a missing bucket or container.
const NO_BUCKET: [&str; 2] = ["NoSuchBucket", "ContainerNotFound"];

/// The part of a batch has no code for a missing container, only this reason.
const NO_CONTAINER: &str = "container does not exist";

/// Codes for credentials that are not accepted, whatever the status is.
const DENIED: [&str; 5] =
    ["AccessDenied", "ExpiredToken", "InvalidToken", "TokenRefreshRequired", "AuthenticationFailed"];

/// Codes for failures that pass, although their status is 400 or 409.
const PASSING: [&str; 4] =
    ["RequestTimeout", "IncompleteBody", "OperationAborted", "ConditionalRequestConflict"];

/// Hosts that give credentials to machines of a cloud. Asked only if the environment has none.
const MACHINE_ROLES: [&str; 2] = ["169.254.169.254", "metadata.google.internal"];

/// What an operation needs, and so what the status 404 means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OperationTarget {
    /// It reads or deletes an object.
    Object,
    /// It stores or lists objects.
    Bucket,
}

/// Explains the error of an operation on `object` in the bucket `bucket`.
pub(super) fn explain(
    error: &object_store::Error,
    needs: OperationTarget,
    object: String,
    bucket: &str,
) -> ObjectError {
    let all = texts(error).join("\n");
    if MACHINE_ROLES.iter().any(|host| all.contains(host)) {
        let said = "the environment has no credentials, and this machine has no role in a cloud".to_owned();
        return ObjectError::Denied { object, said };
    }
    if all.contains("URL scheme is not allowed") {
        let problem = "the endpoint in the environment has no TLS; use https, or set AWS_ALLOW_HTTP, AZURE_ALLOW_HTTP or \
                       GOOGLE_ALLOW_HTTP to true";
        return ObjectError::Url { url: bucket.to_owned(), problem: problem.to_owned() };
    }

    let code = between(&all, "<Code>", "</Code>");
    let said = match (code, between(&all, "<Message>", "</Message>")) {
        (Some(code), Some(message)) => format!("{code}: {message}"),
        (Some(code), None) => code.to_owned(),
        (None, _) => first_cause(error),
    };
    let said: String = said.lines().next().unwrap_or_default().chars().take(SAID_CHARS_MAX).collect();
    let is_one_of = |codes: &[&str]| code.is_some_and(|code| codes.contains(&code));
    let no_bucket = |said| ObjectError::NoBucket { object: bucket.to_owned(), said };

    match status(&all) {
        _ if is_one_of(&NO_BUCKET) => no_bucket(said),
        _ if is_one_of(&DENIED) => ObjectError::Denied { object, said },
        _ if is_one_of(&PASSING) => ObjectError::Unavailable { object, said },
        None if all.contains("invalid peer certificate") => ObjectError::Untrusted { object, said },
        None if all.contains("non-partial response") => ObjectError::Rejected { object, said },
        Some(401 | 403) => ObjectError::Denied { object, said },
        Some(404) if needs == OperationTarget::Bucket || all.contains(NO_CONTAINER) => no_bucket(said),
        Some(404) => ObjectError::Missing { object },
        None | Some(200 | 408 | 429 | 500 | 502..) => ObjectError::Unavailable { object, said },
        Some(_) => ObjectError::Rejected { object, said },
    }
}

/// Explains why the client of the store at `url` cannot be built.
pub(super) fn unusable(url: &str, error: &object_store::Error) -> ObjectError {
    let problem = match first_cause(error).contains("No CA certificates") {
        true => "this process finds no certificate of any authority; install those of the system, or name a PEM file in SSL_CERT_FILE".to_owned(),
        false => error.to_string(),
    };
    ObjectError::Url { url: url.to_owned(), problem }
}

fn first_cause(error: &object_store::Error) -> String {
    texts(error).pop().unwrap_or_default()
}

/// The texts of an error and of all its causes. The last one is the first cause.
fn texts(error: &object_store::Error) -> Vec<String> {
    let mut texts = vec![error.to_string()];
    let mut cause = error.source();
    while let Some(error) = cause {
        texts.push(error.to_string());
        cause = error.source();
    }
    texts
}

/// The HTTP status in the text of an error. `None`: there was no answer.
fn status(text: &str) -> Option<u16> {
    if text.contains("Received redirect without LOCATION") {
        return Some(301);
    }

    let (_, digits) = text.split_once("status code: ").or_else(|| text.rsplit_once("(code: "))?;
    digits.get(..3)?.parse().ok()
}

fn between<'a>(text: &'a str, begin: &str, end: &str) -> Option<&'a str> {
    Some(text.split_once(begin)?.1.split_once(end)?.0)
}
