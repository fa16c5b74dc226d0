//! What a mirror cannot copy, and why. `mirror plan` reports these problems before a mirror is created. `sync`,
//! the task that copies topics, settings, offsets and ACLs, reports them in the status of a running mirror.
//!
//! A *failure* means that something is missing which the mirror must copy. A *warning* means that the mirror
//! leaves something out on purpose, or cannot know it.

use std::fmt::Display;

use tidelog_messages::protocol::{MIRROR_PROBLEMS_MAX, MirrorProblem, as_cause};
use tidelog_state::cluster::events::quoted;
use tidelog_wire::codes::{Code, Coded};
use tidelog_wire::ids::CertificateId;

/// Most problems of each kind that are kept.
const KEPT_MAX: usize = 1000;

/// Names come from the source, so each message quotes them.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Coded)]
pub(crate) enum Problem {
    #[error(
        "E2540 topic {} is not copied, because a channel of this cluster has its name: choose other patterns, or make \
         that channel read-only and use `tidelog mirror create --adopt`, which keeps its records",
        quoted(topic)
    )]
    Taken { topic: String },
    #[error(
        "E2541 the source hides topic {} from the mirror's user, or its records: allow that user Read and DescribeConfigs \
         on it",
        quoted(topic)
    )]
    Hidden { topic: String },
    #[error(
        "E2542 the mirror's user may not describe the cluster, so the source may hide topics and groups without an error: \
         allow that user Describe on the cluster"
    )]
    NoDescribe,
    #[error(
        "E2543 the source {found} topic {}; its channel keeps its records and offsets: if the topic is only hidden, allow \
         the mirror's user to read it; otherwise use `tidelog mirror recopy` or `tidelog mirror failover`",
        quoted(topic)
    )]
    Gone { topic: String, found: &'static str },
    #[error(
        "E2544 {subject}: the setting {} {result}: check whether your clients rely on it",
        quoted(setting)
    )]
    Setting { subject: String, setting: String, result: String },
    #[error(
        "E2545 the ACL {acl} is not copied, because {reason}: if a client needs it, use `tidelog acl add`"
    )]
    Rule { acl: String, reason: String },
    #[error("E2546 this cluster has not stored {what}: {cause}")]
    NotStored { what: String, cause: String },
    #[error("E2547 group offsets wait for partition {partition} of {}: {cause}", quoted(topic))]
    Waiting { topic: String, partition: i32, cause: String },
    #[error(
        "E2548 consumer group or share group {} has members at the source: stop them, or cut their network path; a closed Streams application \
         counts until its session ends, after 45 s by default",
        quoted(group)
    )]
    Members { group: String },
    #[error(
        "E2549 consumer group {} has offsets for {} in an open transaction at the source: wait until that has ended",
        quoted(group),
        quoted(topic)
    )]
    Unstable { group: String, topic: String },
    #[error("E2550 the source does not tell {what}: {consequence}")]
    Unknown { what: &'static str, consequence: &'static str },
    #[error(
        "E2551 the mirror needs {needed} {what}, and {available} are available: choose fewer topics or groups, or free some"
    )]
    Limit { what: String, needed: u64, available: u64 },
    #[error(
        "E2552 this cluster lacks the users {users}, and no mirror copies passwords: add those who log in with one, with \
         `tidelog user set`"
    )]
    Users { users: String },
    #[error("E2553 node {node} cannot copy from the source: {cause}")]
    Node { node: u64, cause: String },
    #[error(
        "E2554 the pattern {} matches no topic that the mirror's user may see: check its spelling",
        quoted(pattern)
    )]
    NoMatch { pattern: String },
    #[error("E2555 consumer group or share group {}: {result}", quoted(group))]
    Group { group: String, result: &'static str },
    #[error(
        "E2556 a denial of the source stops producers here, too: if it only fences them for their move, run \
         `tidelog acl remove {rule}` on this cluster"
    )]
    Fence { rule: String },
    #[error(
        "E2557 no rule means the same as the ACL {acl}, so the mirror copies it as {rule}: if that denies too much, replace it \
         with `tidelog acl`"
    )]
    Widened { acl: String, rule: String },
    #[error(
        "E2590 the first copy of the compacted topic {} needs about {copy_ms} ms at {rate} bytes per second, and may halt after \
         {deadline_ms} ms: raise its `delete.retention.ms` at the source to more than twice the time of the copy",
        quoted(topic)
    )]
    SlowCopy { topic: String, copy_ms: u64, rate: u64, deadline_ms: u64 },
    #[error(
        "E2591 the source has no ACL for {resources}; with `allow.everyone.if.no.acl.found`, each user may use them there, but \
         only administrators may here: allow their clients with `tidelog acl add`"
    )]
    NoAcl { resources: String },
    #[error(
        "E2592 this cluster has the rule {rule}, and no ACL of the source allows that on {}: withdraw it with \
         `tidelog acl remove`, or grant it at the source too",
        quoted(name)
    )]
    Surplus { rule: String, name: String },
    #[error(
        "E2593 the ACL {acl} also covers the local groups {groups}, so it is copied only for each other group that exists: \
         narrow `--groups`, or allow later groups with `tidelog acl add`"
    )]
    LocalGroups { acl: String, groups: String },
    #[error(
        "E2594 the source encrypts its records at rest, and this cluster stores their copies unencrypted: run \
         `tidelog keys enable` here, before the first copy"
    )]
    NotEncrypted,
    #[error(
        "E2595 the source has revoked the certificate {id}, and this cluster has not: run `tidelog certs revoke {id}` here"
    )]
    NotRevoked { id: CertificateId },
    #[error(
        "E2596 this cluster has the denial {rule}, which stops users that the source allows: if they should work here, withdraw \
         it with `tidelog acl remove`"
    )]
    OwnDenial { rule: String },
}

impl Problem {
    /// The codes for topics, settings and ACLs that this cluster lacks.
    pub(crate) const LEFT_OUT: [Code; 6] = [
        Code::new(2540),
        Code::new(2541),
        Code::new(2544),
        Code::new(2545),
        Code::new(2557),
        Code::new(2593),
    ];
    /// The code of [`Problem::Rule`].
    pub(crate) const RULE: Code = Code::new(2545);
    /// The code of [`Problem::Unknown`].
    pub(crate) const UNKNOWN: Code = Code::new(2550);
    /// The code of [`Problem::Users`].
    pub(crate) const USERS: Code = Code::new(2552);
    /// The code of [`Problem::Members`].
    pub(crate) const MEMBERS: Code = Code::new(2548);
    /// The code of [`Problem::Fence`].
    pub(crate) const FENCE: Code = Code::new(2556);

    /// The ACL, if this problem is that the mirror leaves one out.
    pub(crate) fn left_out_acl(&self) -> Option<&str> {
        if let Self::Rule { acl, .. } = self { Some(acl) } else { None }
    }

    pub(crate) fn not_stored(what: impl Display, cause: impl Display) -> Self {
        Self::NotStored { what: what.to_string(), cause: as_cause(&cause.to_string()) }
    }
}

/// The problems of one round, or of a plan. Each is listed once.
#[derive(Clone, Debug, Default)]
pub(crate) struct Problems {
    /// Something is missing that the mirror must copy.
    pub(crate) failures: Vec<MirrorProblem>,
    /// The mirror leaves something out on purpose, or cannot know it.
    pub(crate) warnings: Vec<MirrorProblem>,
}

impl Problems {
    pub(crate) fn fail(&mut self, problem: impl Coded + Display) {
        add(&mut self.failures, problem);
    }

    pub(crate) fn warn(&mut self, problem: impl Coded + Display) {
        add(&mut self.warnings, problem);
    }

    /// The value, or else notes the failure.
    pub(crate) fn check<T>(&mut self, result: Result<T, impl Coded + Display>) -> Option<T> {
        result.map_err(|error| self.fail(error)).ok()
    }

    pub(crate) fn include(&mut self, other: &Self) {
        other.failures.iter().for_each(|problem| self.fail(problem));
        other.warnings.iter().for_each(|problem| self.warn(problem));
    }

    pub(super) fn into_list(self) -> Vec<MirrorProblem> {
        self.failures.into_iter().chain(self.warnings).take(MIRROR_PROBLEMS_MAX).collect()
    }
}

fn add(list: &mut Vec<MirrorProblem>, problem: impl Coded + Display) {
    if list.len() < KEPT_MAX {
        let problem = MirrorProblem::of(problem);
        if !list.contains(&problem) {
            list.push(problem);
        }
    }
}
