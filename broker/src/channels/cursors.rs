//! Cursors: durable named offsets of a log, stored by the group that carries the log.
//!
//! A cursor belongs to one generation of a channel. If the channel is created again, the cursors of
//! its name are at the first offset of the new log.

use tidelog_consensus::apply::versions;
use tidelog_consensus::entry::{Command, TEXT_BYTES_MAX};
use tidelog_consensus::outcome::{Outcome, Refusal};
use tidelog_wire::access::Operation;
use tidelog_wire::ids::{LogId, Offset};
use tidelog_wire::protocol::CursorInfo;

use crate::{Broker, BrokerError, read_barrier};

impl Broker {
    /// Sets the cursor `name` of `log`, or deletes it if `offset` is `None`. Durable on a quorum on
    /// return.
    pub async fn set_cursor(
        &self,
        log: LogId,
        name: String,
        offset: Option<Offset>,
    ) -> Result<(), BrokerError> {
        self.check_log(Operation::Read, log)?;
        let handle = self.open()?;
        let group = self.led_group(handle, log)?;
        // A raft entry cannot hold a longer text.
        if name.is_empty() || name.len() > TEXT_BYTES_MAX {
            return Err(BrokerError::InvalidRequest {
                reason: "cursor name: 1 to 255 bytes are allowed".to_owned(),
            });
        }
        let command = match offset {
            Some(offset) => Command::SetCursor { log, name, offset },
            None => Command::DeleteCursor { log, name },
        };
        if let Some(refusal) = versions::refuse_new(&handle.catalogue(), group, &command) {
            return Err(BrokerError::of_refusal(log, &refusal));
        }
        match handle.submit(group, command, self.shared.limits.request).await? {
            Outcome::CursorSet { .. } | Outcome::CursorDeleted => Ok(()),
            // All nodes know cursors, so the group adopts the apply version that has them within
            // moments.
            Outcome::Refused(Refusal::ApplyVersionTooLow { .. }) => {
                Err(BrokerError::NotReady { what: format!("group {group}") })
            }
            outcome => Err(BrokerError::of_outcome(log, &outcome)),
        }
    }

    /// Returns the cursors of `log`, or only the one called `name`. Includes every change that was
    /// acknowledged before the call.
    pub async fn cursors(&self, log: LogId, name: Option<&str>) -> Result<Vec<CursorInfo>, BrokerError> {
        self.check_log(Operation::Describe, log)?;
        let handle = self.open()?;
        let group = self.led_group(handle, log)?;
        read_barrier(handle, group, self.shared.limits.request).await?;
        let cursors = handle.cursors(log);
        let cursors = cursors.ok_or_else(|| BrokerError::NotReady { what: format!("log {log}") })?;
        let wanted = cursors.into_iter().filter(|(found, _)| name.is_none_or(|name| name == found));
        Ok(wanted.map(|(name, offset)| CursorInfo { name, offset }).collect())
    }
}
