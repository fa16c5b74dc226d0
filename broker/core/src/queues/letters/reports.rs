//! A worker's failure report often quotes the record. The report waits in the queue until the *dead letter*
//! (the notice that the record was given up) is written, so it gets into raft entries and checkpoints. In an
//! encrypted channel, that would leak plain text. So this module encrypts the report while it waits.
//!
//! An encrypted report has the message [`ENCRYPTED`]. Its output is the whole original report, sealed with a
//! key of the queue's channel, in base64.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use tidelog_engine::encryption::{KeyError, Zeroizing};
use tidelog_messages::protocol::FailureReport;
use tidelog_node::keys::KeysError;
use tidelog_node::runtime::NodeHandle;
use tidelog_wire::fields::Field as _;
use tidelog_wire::ids::LogId;

use crate::context::CURRENT_MAX;

const ENCRYPTED: &str = "\0encrypted";
const CONTEXT: &[u8] = b"failure report";

/// What the queue of `log` stores of a report.
pub(in crate::queues) fn stored(node: &NodeHandle, log: LogId, report: FailureReport) -> FailureReport {
    let report = report.shortened();
    let key = match node.keyring().append_key(log) {
        // Only this module may store the marker.
        Ok(None) if report.message == ENCRYPTED => {
            return FailureReport { message: ENCRYPTED.escape_debug().to_string(), ..report };
        }
        Ok(None) => return report,
        Ok(Some(append)) => Some(append.key),
        // A start or a full disk has left the key file unsynced. The catalogue keeps the key as long as the queue.
        Err(_) => node.keyring().keys(log.generation).newest().cloned(),
    };

    let Some(key) = key else { return without_key(&report) };
    let output = BASE64_STANDARD.encode(key.seal(CONTEXT, &report.to_bytes()));
    FailureReport { message: ENCRYPTED.to_owned(), output, ..report }
}

/// As [`stored`], for the report in a restored queue, which may be encrypted already.
pub(in crate::queues) fn restored(node: &NodeHandle, log: LogId, report: FailureReport) -> FailureReport {
    if report.message == ENCRYPTED { report } else { stored(node, log, report) }
}

/// Fails while the catalogue of this node may be older than the key of a report. A letter is written only once, so it waits.
pub(super) async fn confirm_key(
    node: &NodeHandle,
    log: LogId,
    stored: &FailureReport,
) -> Result<(), KeysError> {
    let Some(Err(KeyError::UnknownKey { key })) = unsealed(node, log, stored) else { return Ok(()) };
    match node.keyring().keys_with(log.generation, key, CURRENT_MAX).await {
        Ok(_) | Err(KeysError::Key(_)) => Ok(()),
        Err(error) => Err(error),
    }
}

/// The reverse of [`stored`].
pub(super) fn original(node: &NodeHandle, log: LogId, stored: FailureReport) -> FailureReport {
    let Some(plain) = unsealed(node, log, &stored) else { return stored };
    plain
        .ok()
        .and_then(|plain| FailureReport::from_bytes(&plain).ok())
        .unwrap_or_else(|| without_key(&stored))
}

/// `None` for a plain report.
fn unsealed(
    node: &NodeHandle,
    log: LogId,
    stored: &FailureReport,
) -> Option<Result<Zeroizing<Vec<u8>>, KeyError>> {
    (stored.message == ENCRYPTED).then(|| {
        let sealed = BASE64_STANDARD.decode(&stored.output).unwrap_or_default();
        node.keyring().keys(log.generation).unseal(CONTEXT, &sealed)
    })
}

/// A lost report never holds its record back, as in a queue that has no space for it.
fn without_key(report: &FailureReport) -> FailureReport {
    let message = "the node had no key for the report of the worker".to_owned();
    FailureReport { message, exit_code: report.exit_code, output: String::new() }
}
