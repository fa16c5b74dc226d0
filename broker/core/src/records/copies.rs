//! A mirror copies the topics of another cluster. It must store the batches that it has fetched, but must not
//! crowd producers out. This module proposes these batches. Each mirror may fill only as much of the node's
//! queue of appends as one client may (`super::budget`).

use bytes::Bytes;
use tidelog_consensus::core::ProposeError;
use tidelog_messages::access::{Operation, Principal};
use tidelog_messages::protocol::Traffic;
use tidelog_state::command::Command;
use tidelog_state::mirrors::SourceFetch;
use tidelog_state::outcome::Outcome;
use tidelog_wire::batch::{AnyBatch, BatchLimits};
use tidelog_wire::ids::LogId;
use tidelog_wire::lengths::wide;
use tidelog_wire::limits::KIB;

use super::Records;
use super::batches::refusal;
use super::budget::Progress;
use crate::error::{BrokerError, not_ready};

/// More bytes are encrypted on another thread. They may be thousands of batches, each with its own key.
const INLINE_BYTES_MAX: usize = 16 * KIB;

impl Records<'_> {
    /// Waits for the share of `mirror`, proposes `batches` with so many `records`, and returns the outcome. No limit of
    /// the channel applies, because the source has acknowledged them. The caller has verified their checksums.
    pub async fn copy_fetched(
        self,
        mirror: &str,
        log: LogId,
        fetched: SourceFetch,
        batches: Bytes,
        records: u64,
    ) -> Result<Outcome, BrokerError> {
        self.context.check_cluster(Operation::Alter)?;
        let handle = self.context.open()?;
        let bytes = batches.len();
        let tenant = self.context.for_caller(Some(Principal::Client(format!("mirror/{mirror}"))), None, None);

        // As a wide request, it waits for space instead of being refused.
        let tenant = self.shared.serve(&tenant);
        let mut progress = Progress::new(usize::MAX, false);
        let has_space = tenant.wait_for_space(&mut progress, bytes, self.context.deadline()).await;
        let batches = if has_space { Box::pin(self.encrypt_copies(log, batches)).await? } else { batches };
        if Some(fetched.start) > handle.log_start(log) {
            handle.wait_for_trim(log, fetched.start).await;
        }

        let group = self.context.led_group(handle, log)?;
        if !has_space {
            return Err(handle.refuse_append(group).into());
        }

        let command =
            Command::Mirror { log, append_time: handle.stamp(group)?, copy: Box::new(fetched), batches };
        let proposals = tenant.propose(&mut progress, group, vec![command], bytes)?;
        let outcome = proposals.outcomes(self.context.limits().request).await.pop().flatten();
        let outcome = outcome.unwrap_or(Err(ProposeError::MayHaveCommitted { group }))?;
        if matches!(outcome, Outcome::Mirrored { .. }) {
            let traffic = Traffic { records_in: records, bytes_in: wide(bytes), ..Traffic::default() };
            self.shared.traffic.count(log.generation, traffic);
        }
        Ok(outcome)
    }

    /// The batches as `log` stores them. If its key changes meanwhile, apply refuses them, and the mirror fetches again.
    async fn encrypt_copies(self, log: LogId, mut batches: Bytes) -> Result<Bytes, BrokerError> {
        let encryptor = self.encryptor(log)?;
        if encryptor.key().is_none() {
            return Ok(batches);
        }

        let is_small = batches.len() <= INLINE_BYTES_MAX;
        let encrypting = async move {
            let mut stored = Vec::new();
            while let Some(batch) = AnyBatch::take_first(&mut batches, BatchLimits::CAP).map_err(refusal)? {
                stored.push(encryptor.encrypt(&batch)?);
            }
            Ok::<_, BrokerError>(Bytes::from(stored.concat()))
        };

        if is_small {
            return encrypting.await;
        }
        self.context.effects().blocking(encrypting).await.map_err(|_| not_ready!("{log:#}"))?
    }
}
