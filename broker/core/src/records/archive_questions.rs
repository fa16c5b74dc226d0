//! Some reads and lookups need records that only the archive (the copy of the logs in an object store) still
//! has, and the archive may be slow or fail. This module asks the archive on a thread that may block, and
//! turns its errors into errors for clients. Only a few such reads run at a time. If all of them hang, the
//! local cache of the archive still answers.

use std::pin::pin;

use bytes::BytesMut;
use futures_util::FutureExt as _;
use tidelog_archive::{ArchiveError, ArchiveReader, ArchivedRead, ObjectError};
use tidelog_engine::log::{LogReader, ReadBatches, ReadError};
use tidelog_wire::batch::is_encrypted;
use tidelog_wire::codes::ErrorText;
use tidelog_wire::ids::{LogId, Offset};

use super::Records;
use super::decryption::decrypt;
use crate::effects::Deadline;
use crate::error::{BrokerError, not_ready};

impl Records<'_> {
    /// Reads archived batches from offset `from` on. A missing or damaged object makes the node test the
    /// archive of the log, so that `tidelog health` shows the problem.
    pub(super) async fn read_archive(
        self,
        reader: &LogReader,
        from: Offset,
        bytes_max: usize,
        until: Deadline,
    ) -> Result<ArchivedRead, BrokerError> {
        let log = reader.log();
        let node = self.context.attached()?.clone();
        // Within the question, because the client may not wait for its end.
        let read = move |archive: ArchiveReader| async move {
            let mut at = from;
            archive.read_at(log, &mut at, bytes_max).await.inspect_err(|error| {
                if error.is_loss() || is_absent(error) || matches!(error, ArchiveError::Unsound { .. }) {
                    node.doubt_archive(log, at);
                }
            })
        };
        self.ask_archive(reader, until, read).await
    }

    /// As [`Records::read_archive`], and decrypts the batches.
    pub(super) async fn read_archived_records(
        self,
        reader: &LogReader,
        from: Offset,
        bytes_max: usize,
        until: Deadline,
    ) -> Result<ArchivedRead, BrokerError> {
        let log = reader.log();
        let mut read = self.read_archive(reader, from, bytes_max, until).await?;
        if !read.batches.iter().any(|batch| is_encrypted(batch)) {
            return Ok(read);
        }

        let keys = self.context.attached()?.keyring().keys(log.generation);
        let decrypting = move || {
            let batches = read.batches.into_iter().map(BytesMut::from).collect();
            let plain = decrypt(log, || keys, ReadBatches { batches, next: read.next })?;
            read.batches = plain.batches;
            read.next = plain.next;
            Ok(read)
        };
        self.read_log(log, decrypting).await
    }

    /// Asks the archive for records before those of `reader`, on a thread that may block. A silent store may keep all turns.
    /// Then the cache still answers.
    ///
    /// Reports records as lost only after a quorum has confirmed that the log still has them. A replica that lags may not
    /// know yet that retention has removed them.
    pub(crate) async fn ask_archive<T, F>(
        self,
        reader: &LogReader,
        until: Deadline,
        question: impl FnOnce(ArchiveReader) -> F + Clone + Send + 'static,
    ) -> Result<T, BrokerError>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, ArchiveError>> + Send,
    {
        let log = reader.log();
        let start = self.start_of(reader)?;
        let effects = self.context.effects();
        let not_ready = |what: &str| not_ready!("the archive of {log:#}{what}");
        let archive = self.context.attached()?.archive_reader().ok_or_else(|| not_ready(""))?;
        let local = reader.clone();
        let ask = move |archive: ArchiveReader| async move {
            let archive = archive.before(&local).map_err(|error| moved(log, &error))?;
            question(archive).await.map_err(|error| unread(log, &error))
        };
        let mut turn = pin!(self.context.turn(&self.shared.archive_reads, until));
        let turn = match turn.as_mut().now_or_never() {
            Some(turn) => turn,
            None => match self.ask_cache(ask.clone()(archive.cache_only()), until).await {
                Some(cached) => return Ok(cached),
                None => turn.await,
            },
        };

        let turn = turn.ok_or_else(|| not_ready(", which is busy,"))?;
        let asked = effects.blocking(async move {
            // The question goes on if the client has gone, so that a later one finds the answer in the cache.
            let _turn = turn;
            ask(archive).await
        });
        let answer = effects.timeout_at(until, asked).await.map_err(|_| not_ready(", which is slow,"))?;
        let answer = answer.map_err(|error| BrokerError::ReadFailed { log, reason: error.to_string() })?;

        if matches!(answer, Err(BrokerError::NotArchived { .. })) {
            let confirmed = effects.timeout_at(until, self.catch_up(log)).await;
            confirmed.map_err(|_| not_ready(", whose start no quorum has confirmed,"))??;
            if self.start_of(reader)? > start {
                return Err(not_ready(", whose start has moved,"));
            }
        }
        answer
    }

    /// The answer to a question that reads only local files. It shares the threads of the lookups by time.
    async fn ask_cache<T: Send + 'static>(
        self,
        question: impl Future<Output = Result<T, BrokerError>> + Send + 'static,
        until: Deadline,
    ) -> Option<T> {
        let turn = self.context.turn(&self.shared.time_lookups, until).await?;
        let effects = self.context.effects();
        let asked = effects.blocking(async move {
            let _turn = turn;
            question.await.ok()
        });
        effects.by(until, asked).await?.ok()?
    }
}

/// The start of the records on this node has moved, or is damaged until it is repaired.
fn moved(log: LogId, error: &ReadError) -> BrokerError {
    not_ready!("the start of {log:#} on this node ({error})")
}

const fn is_absent(error: &ArchiveError) -> bool {
    matches!(
        error,
        ArchiveError::Lost { .. }
            | ArchiveError::NotArchived { .. }
            | ArchiveError::Object(ObjectError::Missing { .. })
    )
}

fn unread(log: LogId, error: &ArchiveError) -> BrokerError {
    if let ArchiveError::Key { offset, source } = error {
        BrokerError::of_read(log, ReadError::Key { log, offset: *offset, source: source.clone() })
    } else if error.is_worth_a_retry() {
        not_ready!("the archive of {log:#} ({error})")
    } else if is_absent(error) {
        BrokerError::NotArchived { reason: ErrorText::of(error) }
    } else {
        BrokerError::ReadFailed { log, reason: error.to_string() }
    }
}
