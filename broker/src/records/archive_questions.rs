//! Asks the archive about the records that a log no longer has on this node, and translates its errors.

use tidelog_archive::{ArchiveError, ArchiveReader};
use tidelog_engine::log::{LogReader, ReadError};
use tidelog_wire::ids::LogId;

use crate::BrokerError;
use crate::effects::{Deadline, Effects};

/// Asks the archive for records before those of `reader`, on a thread that may block.
pub(super) async fn ask<T, F>(
    effects: &Effects,
    archive: Option<ArchiveReader>,
    reader: LogReader,
    until: Deadline,
    question: impl FnOnce(ArchiveReader) -> F + Send + 'static,
) -> Result<T, BrokerError>
where
    T: Send + 'static,
    F: Future<Output = Result<T, ArchiveError>> + Send,
{
    let log = reader.log();
    let archive =
        archive.ok_or_else(|| BrokerError::NotReady { what: format!("the archive of log {log}") })?;
    let asked = effects.blocking(async move {
        let archive = archive.before(&reader).map_err(|error| moved(log, &error))?;
        question(archive).await.map_err(|error| unread(log, &error))
    });
    match effects.timeout_at(until, asked).await {
        Ok(answer) => answer.map_err(|error| BrokerError::ReadFailed { log, reason: error.to_string() })?,
        Err(_) => Err(BrokerError::NotReady { what: format!("the archive of log {log}, which is slow,") }),
    }
}

/// The start of the records on this node has moved, or is damaged until it is repaired.
fn moved(log: LogId, error: &ReadError) -> BrokerError {
    BrokerError::NotReady { what: format!("the start of log {log} on this node ({error})") }
}

fn unread(log: LogId, error: &ArchiveError) -> BrokerError {
    if error.is_worth_a_retry() {
        BrokerError::NotReady { what: format!("the archive of log {log} ({error})") }
    } else if matches!(error, ArchiveError::Lost { .. } | ArchiveError::NotArchived { .. }) {
        BrokerError::NotArchived { reason: error.to_string() }
    } else {
        BrokerError::ReadFailed { log, reason: error.to_string() }
    }
}
