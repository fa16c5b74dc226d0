//! Proposes what a mirror has fetched. Each mirror has the share of one principal, so it cannot crowd producers out.

use bytes::Bytes;
use tidelog_consensus::core::ProposeError;
use tidelog_state::command::Command;
use tidelog_state::mirrors::Fetched;
use tidelog_state::outcome::Outcome;
use tidelog_wire::access::{Operation, Principal};
use tidelog_wire::ids::LogId;
use tidelog_wire::lengths::wide;
use tidelog_wire::protocol::Traffic;

use super::Records;
use super::budget::Progress;
use crate::error::BrokerError;

impl Records<'_> {
    /// Waits for the share of `mirror`, proposes `batches` with so many `records`, and returns the outcome. No limit of
    /// the channel applies, because the source has acknowledged them. The caller has verified their checksums.
    pub async fn copy_fetched(
        self,
        mirror: &str,
        log: LogId,
        fetched: Fetched,
        batches: Bytes,
        records: u64,
    ) -> Result<Outcome, BrokerError> {
        self.context.check_cluster(Operation::Alter)?;
        let (handle, bytes) = (self.context.open()?, batches.len());
        let tenant = self.context.for_caller(Some(Principal::Client(format!("mirror/{mirror}"))), None, None);
        // As a wide request, it waits for space instead of being refused.
        let (tenant, mut progress) = (self.shared.serve(&tenant), Progress::new(usize::MAX, false));
        let has_space = tenant.wait_for_space(&mut progress, bytes, self.context.deadline()).await;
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
}
