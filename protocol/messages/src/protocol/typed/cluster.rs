//! Requests about nodes, their balance, backups and keys.

use std::collections::BTreeSet;
use std::time::Duration;

use tidelog_wire::ids::{Chain, GroupId, LogId, NodeId, Offset, RaftIndex, Term};
use tidelog_wire::keys::MasterKeyId;

use super::TypedRequest;
use crate::protocol::{
    Answer, ArchiveInfo, BackupProgress, BackupStep, BalanceAnswer, BalanceConcerns, BalancePlan,
    BalanceRequest, BarrierStep, ClusterInfo, CopyKeysRequest, KeyAnswer, KeyProblems, KeyRequest, KeyStatus,
    NodeLoad, NodeStatus, ReplicaProgress, Request,
};

/// The nodes and raft groups, with their members.
pub fn cluster() -> TypedRequest<ClusterInfo> {
    TypedRequest::new(Request::Cluster, content!(Answer::Cluster(info) => *info))
}

/// The name of the cluster. With `new`, changes it first.
pub fn cluster_name(new: Option<&str>) -> TypedRequest<Option<String>> {
    let request = Request::ClusterName { new: new.map(str::to_owned) };
    TypedRequest::new(request, content!(Answer::ClusterName(name) => name))
}

/// The state of the node that answers.
pub fn node_status(with_logs: bool) -> TypedRequest<NodeStatus> {
    TypedRequest::new(Request::NodeStatus { with_logs }, content!(Answer::NodeStatus(status) => *status))
}

/// Begins to transfer the leadership of a raft group.
pub fn transfer_leader(group: GroupId, to: NodeId) -> TypedRequest<()> {
    TypedRequest::new(Request::TransferLeader { group, to }, content!(Answer::TransferStarted => ()))
}

/// The next steps for replicas, and those for leaders.
pub fn rebalance(dry_run: bool) -> TypedRequest<(Vec<String>, Vec<String>)> {
    let request = Request::Rebalance { dry_run };
    TypedRequest::new(request, content!(Answer::Balance { replicas, leaders } => (replicas, leaders)))
}

/// Whether the cluster is balanced, and its coming moves.
pub fn balance_plan() -> TypedRequest<BalancePlan> {
    let request = Request::Balance(BalanceRequest::Plan);
    TypedRequest::new(request, content!(Answer::Balancing(BalanceAnswer::Plan(plan)) => *plan))
}

/// The load of each member.
pub fn node_loads() -> TypedRequest<Vec<NodeLoad>> {
    let request = Request::Balance(BalanceRequest::Loads);
    TypedRequest::new(request, content!(Answer::Balancing(BalanceAnswer::Loads(loads)) => loads))
}

/// What the verdict needs to know about the balance.
pub fn balance_concerns() -> TypedRequest<BalanceConcerns> {
    let request = Request::Balance(BalanceRequest::Concerns);
    TypedRequest::new(request, content!(Answer::Balancing(BalanceAnswer::Concerns(concerns)) => *concerns))
}

/// How many partitions of a channel have its number of replicas.
pub fn replica_progress(channel: &str) -> TypedRequest<ReplicaProgress> {
    let request = Request::Balance(BalanceRequest::Replicas { channel: channel.to_owned() });
    TypedRequest::new(request, content!(Answer::Balancing(BalanceAnswer::Replicas(progress)) => progress))
}

/// The archive, as the answering node knows it.
pub fn archive() -> TypedRequest<ArchiveInfo> {
    TypedRequest::new(Request::Archive, content!(Answer::Archive(info) => info))
}

/// A step of a backup. If it completes the backup, the cluster deletes that after the time `keep`.
pub fn back_up(step: BackupStep, keep: Option<Duration>) -> TypedRequest<BackupProgress> {
    let keep_ms = keep.map(|keep| u64::try_from(keep.as_millis()).unwrap_or(u64::MAX));
    TypedRequest::new(Request::Backup { step, keep_ms }, content!(Answer::Backup(progress) => progress))
}

/// A step of a barrier. For [`BarrierStep::Note`], the answer is the last entry in the copy.
pub fn barrier(token: u64, group: GroupId, step: BarrierStep) -> TypedRequest<Option<(Term, RaftIndex)>> {
    let request = Request::Barrier { token, group, step };
    TypedRequest::new(request, content!(Answer::Barrier { noted } => noted))
}

/// The answer to a request about keys that may take long.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyProgress<T> {
    /// The request is complete.
    Done(T),
    /// Send the request again.
    Working {
        /// The node that works on it, and must get the repetition.
        node: NodeId,
        /// The number of channels that remain.
        left: u64,
        /// What the node waits for, for people.
        waits_for: String,
    },
}

/// As `content!`, for a [`KeyAnswer`] that may also say that a node still works.
macro_rules! key_progress {
    ($answer:pat => $content:expr) => {
        |answer| {
            let Answer::Keys(answer) = answer else { return None };
            if let KeyAnswer::Working { node, left, waits_for } = answer {
                return Some(KeyProgress::Working { node, left, waits_for });
            }
            if let $answer = answer { Some(KeyProgress::Done($content)) } else { None }
        }
    };
}

/// Begins to encrypt all channels. The answer is the master key, which the node chooses if `master` is `None`.
pub fn enable_encryption(master: Option<MasterKeyId>) -> TypedRequest<MasterKeyId> {
    TypedRequest::new(
        Request::Keys(KeyRequest::Enable { master }),
        content!(Answer::Keys(KeyAnswer::Done(master)) => master),
    )
}

/// Begins to move the keys of all channels to another master key.
pub fn rotate_keys(to: MasterKeyId) -> TypedRequest<()> {
    TypedRequest::new(
        Request::Keys(KeyRequest::Rotate { to }),
        content!(Answer::Keys(KeyAnswer::Done(_)) => ()),
    )
}

/// Checks that all logs, nodes and the archive have completed the change to `master`.
pub fn finish_key_change(master: MasterKeyId) -> TypedRequest<KeyProgress<()>> {
    TypedRequest::new(Request::Keys(KeyRequest::Finish { master }), key_progress!(KeyAnswer::Done(_) => ()))
}

/// Marks a master key that no live channel needs.
pub fn retire_key(master: MasterKeyId) -> TypedRequest<KeyProgress<()>> {
    TypedRequest::new(Request::Keys(KeyRequest::Retire { master }), key_progress!(KeyAnswer::Done(_) => ()))
}

/// What needs which master key.
pub fn key_status(with_archive: bool) -> TypedRequest<KeyProgress<KeyStatus>> {
    let request = Request::Keys(KeyRequest::Status { with_archive });
    TypedRequest::new(request, key_progress!(KeyAnswer::Status(status) => *status))
}

/// What is wrong with the keys of the answering node.
pub fn key_problems() -> TypedRequest<KeyProblems> {
    let request = Request::Keys(KeyRequest::Problems);
    TypedRequest::new(request, content!(Answer::Keys(KeyAnswer::Problems(problems)) => *problems))
}

/// The starts of those logs of the answering node that may have plain records.
pub fn plain_starts() -> TypedRequest<Vec<(LogId, Offset)>> {
    let request = Request::Keys(KeyRequest::PlainStarts);
    TypedRequest::new(request, content!(Answer::Keys(KeyAnswer::PlainStarts(starts)) => starts))
}

/// The ids of the master keys that all running nodes have. `None` if the cluster does not encrypt.
pub fn master_keys() -> TypedRequest<Option<BTreeSet<MasterKeyId>>> {
    let request = Request::CopyKeys(CopyKeysRequest::MasterKeys);
    TypedRequest::new(request, content!(Answer::MasterKeys(ids) => ids.map(BTreeSet::from_iter)))
}

/// What `log` stores in place of these chains of a source with plain records.
pub fn keyed_chains(log: LogId, chains: Vec<Chain>) -> TypedRequest<Vec<Chain>> {
    let request = Request::CopyKeys(CopyKeysRequest::Chains { log, chains });
    TypedRequest::new(request, content!(Answer::KeyedChains(keyed) => keyed))
}
