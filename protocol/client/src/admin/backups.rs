//! The single requests of a backup. `tidelog backup` sends them in the right order.

use tidelog_messages::protocol::{ArchiveInfo, BackupProgress, BackupStep, typed};

use super::Admin;
use crate::client::Target;
use crate::error::ClientError;

impl Admin<'_> {
    /// Returns the name and the URL of the cluster's archive, and the groups that a backup must save.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::Timeout`].
    pub async fn archive(self) -> Result<ArchiveInfo, ClientError> {
        self.client.ask(Target::Any, typed::archive()).await
    }

    /// Begins or continues the part of one group in a backup. Repeat the call while the group is working. A
    /// node gives the step up after a minute without a call.
    ///
    /// # Errors
    /// [`ClientError::Refused`], for example because the nodes have no archive; [`ClientError::Timeout`].
    pub async fn back_up(self, step: BackupStep) -> Result<BackupProgress, ClientError> {
        self.client.ask(Target::Any, typed::back_up(step, None)).await
    }
}
