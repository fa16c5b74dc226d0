//! Requests about mirrors.

use tidelog_wire::ids::LogId;

use super::TypedRequest;
use crate::protocol::{
    Answer, Commit, ConsumerRequest, JobProgress, MirrorAnswer, MirrorCreation, MirrorJob, MirrorPlan,
    MirrorProblem, MirrorRequest, MirrorSpec, MirrorStatus, NodeCopies, Request, TailInfo,
};

/// As `content!`, for the inside of an [`Answer::Mirror`].
macro_rules! mirror_content {
    ($answer:pat => $content:expr) => {
        |answer| {
            let Answer::Mirror(answer) = answer else { return None };
            if let $answer = *answer { Some($content) } else { None }
        }
    };
}

/// The answer to one check of a promotion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PromotionStep {
    /// Something would be left behind.
    Obstacles {
        /// The first problems.
        problems: Vec<MirrorProblem>,
        /// The number of further problems.
        more: u64,
        /// The hash of the source's state, if the only problems are groups with members.
        seen: Option<u64>,
    },
    /// Nothing would be left behind now. Check again later with this hash of the source's state.
    Quiet(u64),
    /// The source was unchanged since the earlier check, and the promotion is decided.
    Promoted(Box<MirrorStatus>),
}

/// Checks that a promotion leaves nothing behind. It is decided if the source still has the state `seen`.
pub fn promote(name: &str, topics: &[String], seen: Option<u64>) -> TypedRequest<PromotionStep> {
    let request = MirrorRequest::Promote { name: name.to_owned(), topics: topics.to_vec(), seen };
    TypedRequest::new(Request::Mirror(Box::new(request)), |answer| {
        let Answer::Mirror(answer) = answer else { return None };
        if let MirrorAnswer::Obstacles { problems, more } = *answer {
            return Some(PromotionStep::Obstacles { problems, more, seen: None });
        }
        if let MirrorAnswer::OnlyMembers { seen, problems, more } = *answer {
            return Some(PromotionStep::Obstacles { problems, more, seen: Some(seen) });
        }
        if let MirrorAnswer::Quiet { seen } = *answer {
            return Some(PromotionStep::Quiet(seen));
        }

        if let MirrorAnswer::Promoted(status) = *answer {
            Some(PromotionStep::Promoted(status))
        } else {
            None
        }
    })
}

/// What a failover loses. With `accept_loss`, it also makes the channels writable.
pub fn failover(name: &str, topics: &[String], gap: u64, accept_loss: bool) -> TypedRequest<MirrorStatus> {
    let request =
        MirrorRequest::Failover { name: name.to_owned(), topics: topics.to_vec(), gap, accept_loss };
    TypedRequest::new(
        Request::Mirror(Box::new(request)),
        mirror_content!(MirrorAnswer::Promoted(status) => *status),
    )
}

/// The state of one mirror, or of all.
pub fn mirror_status(
    name: Option<String>,
    topics: Vec<String>,
    partitions: bool,
) -> TypedRequest<Vec<MirrorStatus>> {
    let request = MirrorRequest::Status { name, topics, partitions };
    TypedRequest::new(Request::Mirror(Box::new(request)), mirror_content!(MirrorAnswer::Status(all) => all))
}

/// The copies that the answering node leads.
pub fn node_copies(name: Option<&str>, confirmed: bool) -> TypedRequest<NodeCopies> {
    let request = MirrorRequest::Copies { name: name.map(str::to_owned), confirmed };
    TypedRequest::new(
        Request::Mirror(Box::new(request)),
        mirror_content!(MirrorAnswer::Copies(copies) => copies),
    )
}

/// What [`create_mirror`] would do, and what would go wrong.
pub fn plan_mirror(name: String, spec: MirrorSpec, adopt: bool) -> TypedRequest<MirrorPlan> {
    let request = MirrorRequest::Plan { name, spec, adopt };
    TypedRequest::new(Request::Mirror(Box::new(request)), mirror_content!(MirrorAnswer::Plan(plan) => *plan))
}

/// Connects from the answering node to a source. The answer is what has failed, and the node's free bytes.
pub fn probe_source(name: &str, cluster_id: &str) -> TypedRequest<(Vec<MirrorProblem>, u64)> {
    let request = MirrorRequest::Probe { name: name.to_owned(), cluster_id: cluster_id.to_owned() };
    TypedRequest::new(
        Request::Mirror(Box::new(request)),
        mirror_content!(MirrorAnswer::Probed { problems, free_bytes } => (problems, free_bytes)),
    )
}

/// Creates a mirror, unless its plan forbids that.
pub fn create_mirror(name: String, spec: MirrorSpec, adopt: bool) -> TypedRequest<MirrorCreation> {
    let request = MirrorRequest::Create { name, spec, adopt };
    TypedRequest::new(
        Request::Mirror(Box::new(request)),
        mirror_content!(MirrorAnswer::Created(creation) => *creation),
    )
}

/// Each of these logs that the answering node leads, and why the source does not continue it.
pub fn compare_with_source(
    name: &str,
    cluster_id: &str,
    logs: Vec<LogId>,
) -> TypedRequest<Vec<(LogId, Option<String>)>> {
    let request = MirrorRequest::Compare { name: name.to_owned(), cluster_id: cluster_id.to_owned(), logs };
    TypedRequest::new(
        Request::Mirror(Box::new(request)),
        mirror_content!(MirrorAnswer::Compared(differences) => differences),
    )
}

/// Has channels copied anew. The answer has their names, and why other channels were kept.
pub fn recopy(
    name: String,
    topics: Vec<String>,
    accept_loss: bool,
) -> TypedRequest<(Vec<String>, Vec<MirrorProblem>)> {
    TypedRequest::new(
        Request::Mirror(Box::new(MirrorRequest::Recopy { name, topics, accept_loss })),
        mirror_content!(MirrorAnswer::Recopied { channels, kept } => (channels, kept)),
    )
}

/// A `Pause`, `Retry`, `Delete`, `Restore` or `RestoreCopy`. The answer has the channels that it concerns.
pub fn change_mirror(change: MirrorRequest) -> TypedRequest<Vec<String>> {
    TypedRequest::new(
        Request::Mirror(Box::new(change)),
        mirror_content!(MirrorAnswer::Changed { channels } => channels),
    )
}

/// Starts a part of `verify` or `copy-tail`, or asks for its result.
pub fn mirror_job(name: &str, job: MirrorJob) -> TypedRequest<JobProgress> {
    let request = MirrorRequest::Job { name: name.to_owned(), job };
    TypedRequest::new(
        Request::Mirror(Box::new(request)),
        mirror_content!(MirrorAnswer::Job(progress) => progress),
    )
}

/// How far `copy-tail` has come in those of these logs that the answering node leads.
pub fn tails(logs: Vec<LogId>) -> TypedRequest<Vec<TailInfo>> {
    let request = MirrorRequest::Tails { logs };
    TypedRequest::new(
        Request::Mirror(Box::new(request)),
        mirror_content!(MirrorAnswer::Tails(tails) => tails),
    )
}

/// The commits of a consumer group, and whether a mirror has copied each.
pub fn commits(group: &str) -> TypedRequest<Vec<(Commit, bool)>> {
    let request = Request::Consumers(ConsumerRequest::Commits { name: group.to_owned() });
    TypedRequest::new(request, mirror_content!(MirrorAnswer::Commits(commits) => commits))
}
