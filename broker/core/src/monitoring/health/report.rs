//! The health check of the cluster needs facts from every node, most of all from a node in trouble. This module
//! builds the report of one node about itself: its replicas, damaged logs, links, disk, certificates, limits
//! and stalled tasks. It reads only memory, so a broken disk does not delay the report.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::ops::Range;

use tidelog_consensus::core::{GroupStatus, HaltReason, PeerStatus};
use tidelog_messages::protocol::{
    CertificateReport, DamagedLog, DamagedRange, DiskReport, LimitScope, LimitUse, NextStep, NodeReport,
    ReplicaReport, StalledTask,
};
use tidelog_node::runtime::{ApplyHangs, NodeHandle, Stall};
use tidelog_state::access::{ACLS_MAX, USERS_MAX};
use tidelog_state::channels::{CHANNELS_MAX, PARTITIONS_MAX};
use tidelog_state::cluster::events::quoted;
use tidelog_state::groups::{CONSUMER_BYTES_MAX, CONSUMER_GROUPS_MAX, ConsumerGroup, ConsumerState};
use tidelog_state::machine::{COORDINATOR_BYTES_MAX, Catalogue};
use tidelog_state::transactions::{PARTS_MAX, TransactionState};
use tidelog_wire::certificates::CertificatePurpose;
use tidelog_wire::codes::ErrorText;
use tidelog_wire::ids::{GroupId, LogId, NodeId, Offset, TimestampMs};
use tidelog_wire::lengths::wide;

use crate::cluster::views::group_info;
use crate::fairness::{Limit, LimitUsage};
use crate::monitoring::Monitoring;

/// Most damaged logs in a report.
const DAMAGED_LOGS_MAX: usize = 256;
/// Most ranges of one of them.
const RANGES_MAX: usize = 16;

/// A raft volume with less free space is reported in place of the data disk, as a disk that fills.
const RAFT_VOLUME_FREE_BYTES_MIN: u64 = 256 << 20;

impl Monitoring<'_> {
    pub(super) fn report(self, handle: &NodeHandle) -> NodeReport {
        let node = self.context.node();
        let connected = handle.connected();
        let statuses = handle.group_status();
        let absences = handle.absences().into_iter();
        let hangs = handle.apply_hangs();
        let led: Vec<GroupId> = statuses.iter().filter(|one| one.serves).map(|one| one.group).collect();
        let effects = self.context.effects();
        let time = effects.clock.wall();
        let uptime = effects.now().saturating_sub(self.shared.health.started);

        NodeReport {
            node,
            time,
            started: TimestampMs(time.get().saturating_sub(uptime.as_millis().try_into().unwrap_or(0))),
            cut_off: self.context.is_cut_off(),
            absent_ms: absences
                .map(|(node, time)| (node, time.as_millis().try_into().unwrap_or(0)))
                .collect(),
            replicas: statuses.iter().map(|status| replica(handle, status, &connected, hangs)).collect(),
            connected: connected.into_iter().filter(|other| *other != node).collect(),
            damaged: ranges_of(handle.readers().damaged_logs(), |log| Some(handle.reader(log)?.damage())),
            unreadable: ranges_of(handle.readers().refused_logs(), |log| {
                Some(handle.reader(log)?.refusals())
            }),
            transfers: handle.transfers(),
            disk: self.disk(handle),
            certificates: self.certificates(),
            archive: handle.archive_report(),
            limits: self.limits_in_use(handle, &led),
            stalled: handle.watchdog().stalls().iter().map(stalled_task).collect(),
            stale_keys: self.access().tokens().and_then(|tokens| tokens.stale_keys()),
            links: handle.links(),
            small_socket_buffer_bytes: handle
                .transport()
                .and_then(|transport| transport.socket_buffer_bytes())
                .filter(|bytes| *bytes < wide(tidelog_tls::BUFFER_BYTES)),
        }
    }

    fn disk(self, handle: &NodeHandle) -> DiskReport {
        let metrics = self.context.metrics();
        let is_full = handle.is_disk_full(self.context.node());
        let free = metrics.free_bytes.get();
        let for_raft_log = metrics.raft_log_free_bytes.get();
        let free = if for_raft_log < RAFT_VOLUME_FREE_BYTES_MIN { free.min(for_raft_log) } else { free };
        DiskReport {
            used_bytes: metrics.raft_log_bytes.get().saturating_add(metrics.segment_bytes.get()),
            free_bytes: Some(free).filter(|free| *free > 0 || is_full),
            full_in_seconds: metrics.disk_full_in().map(|time| time.as_secs()),
            is_full,
            unreadable_repairs: metrics.unreadable_repairs.get(),
        }
    }

    fn certificates(self) -> Vec<CertificateReport> {
        let admin = self.access().admin_certificate_expires();
        let all = [
            (CertificatePurpose::Node, self.access().certificate_expires()),
            (CertificatePurpose::Kafka, self.access().kafka_certificate_expires()),
            (CertificatePurpose::Admin, admin),
        ];
        all.into_iter()
            .filter_map(|(purpose, at)| Some(CertificateReport { purpose, expires: at? }))
            .collect()
    }

    /// The limits of the front-ends, and of the raft groups that this node has `led`.
    fn limits_in_use(self, handle: &NodeHandle, led: &[GroupId]) -> Vec<LimitUse> {
        let own = self.context.budgets().limits.lock();
        let of_node = |Limit { what, read, task }: &Limit| {
            let LimitUsage { owner, used, max } = read()?;
            let mut limit = in_use(what.clone(), used, max, task);
            if let Some(owner) = owner {
                limit = share_of(&owner, limit);
            }
            Some(LimitUse { what: format!("{} on node {}", limit.what, self.context.node()), ..limit })
        };

        let mut all: Vec<_> = own.iter().filter_map(of_node).collect();
        if led.contains(&GroupId::META) {
            all.extend(of_catalogue(&handle.catalogue()));
        }

        let stored = led.iter().filter_map(|group| handle.readers().consumer_groups(*group));
        let stored: Vec<(u64, u64)> = stored.map(|groups| groups.read(consumer_use)).collect();
        let fullest = [
            ("consumer groups", stored.iter().map(|one| one.0).max(), CONSUMER_GROUPS_MAX.into()),
            ("bytes of offsets of consumer groups", stored.iter().map(|one| one.1).max(), CONSUMER_BYTES_MAX),
        ];
        all.extend(fullest.into_iter().filter_map(|(what, used, max)| {
            let next = NextStep::Run {
                command: "tidelog group delete --empty --apply".to_owned(),
                effect: "Deletes every consumer group without members, with its committed offsets. Leave out --apply \
                         to see them first, and add --prefix to keep those of stopped applications."
                    .to_owned(),
            };
            Some(LimitUse { what: format!("{what} in one raft group"), scope: LimitScope::Common, used: used?, max, next })
        }));
        all.extend(of_transactions(handle, led));
        all
    }
}

/// The number of consumer groups that make no way for a new one, and the size of their offsets.
fn consumer_use(state: &ConsumerState) -> (u64, u64) {
    let stays = |group: &ConsumerGroup| !group.offsets.is_empty() || !group.membership.members.is_empty();
    (wide(state.groups().filter(|(_, group)| stays(group)).count()), state.offset_bytes())
}

/// The limits at which the fullest of the `led` groups refuses new transactions. Idle ids do not count, because they make
/// way.
fn of_transactions(handle: &NodeHandle, led: &[GroupId]) -> impl Iterator<Item = LimitUse> {
    let task = "Find the application that abandons transactions with `tidelog transaction list`, and lower its \
                `transaction.timeout.ms`.";
    let limit = |what: &str, used: usize, max: usize| in_use(what.to_owned(), wide(used), wide(max), task);
    let limits = |TransactionState { coordinator, participant }: &TransactionState| {
        let what = "bytes of open transactions in one home";
        [
            Some(limit(what, coordinator.busy_bytes(), COORDINATOR_BYTES_MAX)),
            coordinator.busiest().map(|(owner, used, max)| share_of(&owner, limit(what, used, max))),
            Some(limit("open transactions in one raft group", participant.parts().len(), PARTS_MAX)),
        ]
    };

    let mut fullest: [Option<LimitUse>; 3] = Default::default();
    for state in led.iter().filter_map(|group| handle.readers().transactions(*group)) {
        for (fullest, next) in fullest.iter_mut().zip(state.read(limits)) {
            let all = fullest.take().into_iter().chain(next).filter(|limit| limit.used > 0);
            *fullest = all.min_by_key(|limit| limit.max.saturating_sub(limit.used));
        }
    }
    fullest.into_iter().flatten()
}

fn of_catalogue(catalogue: &Catalogue) -> [LimitUse; 4] {
    let partitions = catalogue.channels_of_clients().map(|channel| u64::from(channel.partitions())).sum();
    let channels = "Delete channels that nobody needs: `tidelog channel list` shows their sizes and rates.";
    [
        ("channels", wide(catalogue.channels_of_clients().count()), CHANNELS_MAX, channels),
        ("partitions", partitions, PARTITIONS_MAX, channels),
        ("users", wide(catalogue.users().count()), USERS_MAX, "Remove users with `tidelog user remove`."),
        (
            "permissions",
            wide(catalogue.acls().len()),
            ACLS_MAX,
            "Replace similar rules by one with a prefix.",
        ),
    ]
    .map(|(what, used, max, task)| in_use(what.to_owned(), used, max.into(), task))
}

fn in_use(what: String, used: u64, max: u64, task: &str) -> LimitUse {
    LimitUse { what, scope: LimitScope::Common, used, max, next: NextStep::Person { task: task.to_owned() } }
}

/// Marks `limit` as the share of one principal.
fn share_of(owner: &dyn Display, limit: LimitUse) -> LimitUse {
    let what = format!("{} that {} asks for", limit.what, quoted(&owner.to_string()));
    LimitUse { what, scope: LimitScope::Principal, ..limit }
}

pub(super) fn stalled_task(stall: &Stall) -> StalledTask {
    StalledTask { task: stall.task.to_owned(), error: stall.to_string() }
}

fn replica(
    handle: &NodeHandle,
    status: &GroupStatus,
    connected: &BTreeSet<NodeId>,
    hangs: Option<ApplyHangs>,
) -> ReplicaReport {
    // The clock of a hibernated group stands still, so its peers look active after their connection has ended.
    let is_heard = |peer: &PeerStatus| !peer.learner && peer.active && connected.contains(&peer.node);
    let heard = || status.peers.iter().filter(|peer| is_heard(peer));
    let has_majority = |voters: &[_]| {
        voters.is_empty() || heard().filter(|peer| voters.contains(&peer.replica)).count() * 2 > voters.len()
    };
    let serves = status.serves
        && hangs.is_none()
        && has_majority(&status.members.voters)
        && has_majority(&status.members.outgoing);
    let nodes = |wanted: &dyn Fn(&PeerStatus) -> bool| {
        let peers = status.peers.iter().filter(|peer| serves && wanted(peer));
        peers.map(|peer| peer.node).collect::<BTreeSet<_>>().into_iter().collect()
    };
    let has_all = |peer: &PeerStatus| {
        peer.replica == status.replica || peer.caught_up || peer.matched >= status.committed
    };
    let halted = status.halted.clone().or_else(|| handle.retried_failure(status));
    let halted = halted.as_ref().map(ErrorText::of).or_else(|| hangs.as_ref().map(ErrorText::of));

    ReplicaReport {
        group: status.group,
        replica: status.replica,
        role: group_info(status).role,
        term: status.term,
        voters: nodes(&|peer| !peer.learner),
        in_sync: nodes(&|peer| is_heard(peer) && has_all(peer)),
        halt_code: halted.as_ref().and_then(|reason| reason.code),
        halted: halted.map(|reason| reason.message),
        lost_state: status.halted.as_ref().is_some_and(HaltReason::lost_state),
        is_empty: handle.is_empty_replica(status),
    }
}

fn ranges_of(logs: Vec<LogId>, read: impl Fn(LogId) -> Option<Vec<Range<Offset>>>) -> Vec<DamagedLog> {
    let of_log = |log| {
        let ranges = read(log)?.into_iter().take(RANGES_MAX);
        let ranges: Vec<_> =
            ranges.map(|range| DamagedRange { start: range.start, end: range.end }).collect();
        (!ranges.is_empty()).then_some(DamagedLog { log, ranges })
    };
    logs.into_iter().filter_map(of_log).take(DAMAGED_LOGS_MAX).collect()
}
