//! Shows and manages mirrors.
//!
//! Not here: promoting and verifying, which take many requests (`tidelog-operations`).

use tidelog_messages::protocol::{
    Answer, MirrorAnswer, MirrorCreation, MirrorPlan, MirrorRequest, MirrorSpec, MirrorStatus, Request,
    UsageAnswer, UsageRequest,
};

use crate::admin::{ask, unexpected};
use crate::client::{Client, Target};
use crate::error::ClientError;

/// Sends a request about mirrors, and takes the result from its answer.
macro_rules! ask_mirror {
    ($client:expr, $request:expr, $answer:pat => $result:expr) => {{
        let request = Request::Mirror(Box::new($request));
        match $client.answer($client.call_of(Target::Any, &request)).await? {
            (node, Answer::Mirror(answer)) => {
                if let $answer = *answer {
                    Ok($result)
                } else {
                    Err(unexpected(node, &request))
                }
            }
            (node, _) => Err(unexpected(node, &request)),
        }
    }};
}

impl Client {
    /// Returns the state of one mirror, or of all. The patterns of `topics` select channels, and none selects all.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::Timeout`].
    pub async fn mirror_status(
        &self,
        name: Option<String>,
        topics: Vec<String>,
        partitions: bool,
    ) -> Result<Vec<MirrorStatus>, ClientError> {
        ask_mirror!(self, MirrorRequest::Status { name, topics, partitions }, MirrorAnswer::Status(all) => all)
    }

    /// Returns what [`Client::create_mirror`] would do, and what would go wrong.
    ///
    /// # Errors
    /// [`ClientError::Refused`], also if the source does not answer; [`ClientError::Timeout`].
    pub async fn plan_mirror(
        &self,
        name: String,
        spec: MirrorSpec,
        adopt: bool,
    ) -> Result<MirrorPlan, ClientError> {
        ask_mirror!(self, MirrorRequest::Plan { name, spec, adopt }, MirrorAnswer::Plan(plan) => *plan)
    }

    /// Creates a mirror, or changes what it copies, unless its plan forbids that.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with the reason. [`ClientError::Timeout`]: repeat the call.
    pub async fn create_mirror(
        &self,
        name: String,
        spec: MirrorSpec,
        adopt: bool,
    ) -> Result<MirrorCreation, ClientError> {
        ask_mirror!(self, MirrorRequest::Create { name, spec, adopt }, MirrorAnswer::Created(creation) => *creation)
    }

    /// Sends a `Pause`, a `Recopy` or a `Delete`. Returns the channels that it concerns.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with the reason. [`ClientError::Timeout`]: the change may have been made.
    pub async fn change_mirror(&self, change: MirrorRequest) -> Result<Vec<String>, ClientError> {
        ask_mirror!(self, change, MirrorAnswer::Changed { channels } => channels)
    }

    /// Returns the visible channels that take no records of clients, each with its mirror if it has one.
    ///
    /// # Errors
    /// [`ClientError::Refused`], [`ClientError::Timeout`].
    pub async fn unwritable_channels(&self) -> Result<Vec<(String, Option<String>)>, ClientError> {
        ask!(self, Target::Any, Request::Usage(UsageRequest::Unwritable), Answer::Usage(UsageAnswer::Unwritable(all)) => all)
    }
}
