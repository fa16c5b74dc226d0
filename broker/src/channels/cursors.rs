//! Cursors: durable named offsets of a log, stored by the group that carries the log.
//!
//! A cursor belongs to one generation of a channel. If the channel is created again, the cursors of
//! its name are at the first offset of the new log.

use tidelog_consensus::entry::{Command, LogCommand, TEXT_BYTES_MAX};
use tidelog_consensus::outcome::Outcome;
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
            Some(offset) => Command::Log { log, command: LogCommand::SetCursor { name, offset } },
            None => Command::Log { log, command: LogCommand::DeleteCursor { name } },
        };
        match handle.submit(group, command, self.shared.limits.request).await? {
            Outcome::CursorSet { .. } | Outcome::CursorDeleted => Ok(()),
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
