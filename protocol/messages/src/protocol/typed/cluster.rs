//! Requests about nodes, their balance, backups and keys.

use std::collections::BTreeSet;
use std::time::Duration;

use tidelog_wire::ids::{Chain, GroupId, LogId, NodeId, Offset, RaftIndex, Term};
use tidelog_wire::keys::MasterKeyId;

use super::TypedRequest;
use crate::protocol::{
    Answer, ArchiveInfo, BackupProgress, BackupStep, BalanceAnswer, BalanceConcerns, BalancePlan,
    BalanceRequest, BarrierStep, ClusterInfo, CopyKeysRequest, KeyAnswer, KeyProblems, KeyRequest, NodeLoad,
    NodeStatus, ReplicaProgress, Request,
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

/// A request about keys that may take long. The answer is its result, or says that a node still works on it.
pub fn keys(request: KeyRequest) -> TypedRequest<KeyAnswer> {
    TypedRequest::new(Request::Keys(request), content!(Answer::Keys(answer) => answer))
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
