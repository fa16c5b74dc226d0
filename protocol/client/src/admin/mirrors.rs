//! Shows and manages mirrors.
//!
//! Not here: promoting and verifying, which take many requests (`tidelog-operations`).

use tidelog_messages::protocol::{
    MirrorCreation, MirrorPlan, MirrorProblem, MirrorRequest, MirrorSpec, MirrorStatus, typed,
};

use super::Admin;
use crate::client::Target;
use crate::error::ClientError;

impl Admin<'_> {
    /// Returns the state of one mirror, or of all. The patterns of `topics` select channels, and none selects all.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::Timeout`].
    pub async fn mirror_status(
        self,
        name: Option<String>,
        topics: Vec<String>,
        partitions: bool,
    ) -> Result<Vec<MirrorStatus>, ClientError> {
        self.client.ask(Target::Any, typed::mirror_status(name, topics, partitions)).await
    }

    /// Returns what [`Admin::create_mirror`] would do, and what would go wrong.
    ///
    /// # Errors
    /// [`ClientError::Refused`], also if the source does not answer; [`ClientError::Timeout`].
    pub async fn plan_mirror(
        self,
        name: String,
        spec: MirrorSpec,
        adopt: bool,
    ) -> Result<MirrorPlan, ClientError> {
        self.client.ask(Target::Any, typed::plan_mirror(name, spec, adopt)).await
    }

    /// Creates a mirror, or changes what it copies, unless its plan forbids that.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with the reason. [`ClientError::Timeout`]: repeat the call.
    pub async fn create_mirror(
        self,
        name: String,
        spec: MirrorSpec,
        adopt: bool,
    ) -> Result<MirrorCreation, ClientError> {
        self.client.ask(Target::Any, typed::create_mirror(name, spec, adopt)).await
    }

    /// Deletes channels, so that the mirror copies them anew. Returns their names, and why it has kept other ones.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with the reason. [`ClientError::Timeout`]: the channels may have been deleted.
    pub async fn recopy(
        self,
        name: String,
        topics: Vec<String>,
        accept_loss: bool,
    ) -> Result<(Vec<String>, Vec<MirrorProblem>), ClientError> {
        self.client.ask(Target::Any, typed::recopy(name, topics, accept_loss)).await
    }

    /// Sends a `Pause` or a `Delete`. Returns the channels that it concerns.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with the reason. [`ClientError::Timeout`]: the change may have been made.
    pub async fn change_mirror(self, change: MirrorRequest) -> Result<Vec<String>, ClientError> {
        self.client.ask(Target::Any, typed::change_mirror(change)).await
    }

    /// Returns the visible channels that take no records of clients, each with its mirror if it has one.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::Timeout`].
    pub async fn unwritable_channels(self) -> Result<Vec<(String, Option<String>)>, ClientError> {
        self.client.ask(Target::Any, typed::unwritable_channels()).await
    }
}
