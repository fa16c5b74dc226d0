//! What the plan of a mirror says about single topics, groups and users, and about the things that no mirror copies.

use bincode::{Decode, Encode};
use serde::Serialize;

use super::mirrors::MirrorProblem;

/// The key with which a mirror asks a tidelog for its protection, in `DescribeConfigs` of a broker.
pub const PROTECTION_KEY: &str = "tidelog.protection";
/// In the answer to [`PROTECTION_KEY`]: whether the cluster encrypts at rest.
pub const ENCRYPTION_SETTING: &str = "tidelog.protection.encryption";
/// In the answer to [`PROTECTION_KEY`]: the id of a revoked certificate follows this prefix.
pub const REVOKED_SETTING_PREFIX: &str = "tidelog.protection.revoked.";

/// What a [`PlanVerdict`] is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum PlanSubject {
    /// A matching topic.
    Topic,
    /// A consumer group or a share group.
    Group,
    /// A user for whom the source lists a password or an ACL.
    User,
}

/// Whether something works after a promotion as it does at the source. A later variant is worse.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum PlanOutcome {
    /// It has passed each check of the plan.
    Works,
    /// That depends on something that the plan cannot see.
    Unknown,
    /// It fails, unless somebody removes the cause.
    WillNotWork,
}

/// The verdict of a plan on one topic, group or user.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct PlanVerdict {
    /// What it is.
    pub subject: PlanSubject,
    /// Its name at the source.
    pub name: String,
    /// The worst outcome of its checks.
    pub outcome: PlanOutcome,
    /// A few words for each check that it has not passed, with the code of the warning or the blocker. The cause of the
    /// outcome comes first.
    pub reasons: Vec<MirrorProblem>,
}

/// A kind of thing that the source has or may have, and that the mirror does not copy.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct PlanOmission {
    /// Such as `passwords` or `quotas`.
    pub what: String,
    /// How many the source shows. `None` if it does not tell.
    pub count: Option<u64>,
    /// The first of them.
    pub examples: Vec<String>,
    /// What an operator can do about it.
    pub next_step: String,
}
