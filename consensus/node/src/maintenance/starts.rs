//! Tells an operator why the old records of a log are still there: which setting or *hold* keeps the log
//! start where it is. A hold is another reason to keep records, such as an open transaction, a work queue or
//! a backup.
//!
//! This module makes the same decisions as a pass of retention, but proposes nothing.

use tidelog_engine::log::OldSegments;
use tidelog_messages::protocol::{HeldStart, Holder, LogStarts};
use tidelog_wire::ids::{Generation, LogId, Offset};

use super::limits::{Decision, Limits};
use crate::runtime::{NodeHandle, RemovalBound, Remover};

impl NodeHandle {
    /// The starts of the logs of a channel that this node leads, by partition. Empty while the node stops.
    pub async fn log_starts(&self, generation: Generation) -> Vec<LogStarts> {
        let node = self.clone();
        let catalogue = self.catalogue();
        let here = Some(self.identity().node);
        let described = self.with_files(move |_, _| {
            let Some(channel) = catalogue.channel_of(generation) else { return Vec::new() };
            let limits = Limits::of(&catalogue, channel);
            let led = channel
                .logs()
                .filter(|(log, group)| node.leader(node.readers().after_splits(*group, *log)) == here);
            led.filter_map(|(log, _)| starts(&node, log, &limits)).collect()
        });
        described.await.unwrap_or_default()
    }
}

/// May block on files.
fn starts(node: &NodeHandle, log: LogId, limits: &Limits) -> Option<LogStarts> {
    let reader = node.reader(log)?;
    let holds = node.holds(&reader);
    let in_archive = node.holds_in_archive(log);
    let decisions = limits.decide(&reader, &mut OldSegments::default(), &holds, |ms| node.expired_before(ms));
    let (local, others): (Vec<_>, Vec<_>) = decisions.into_iter().partition(Decision::is_local);
    let RemovalBound { end, hold } = in_archive.removable(Remover::Archive, Offset::ZERO..reader.end());
    Some(LogStarts {
        partition: log.partition,
        log: held(node.log_start(log)?, &others),
        nodes: (!local.is_empty()).then(|| held(reader.start(), &local)),
        archive: hold.map(|hold| HeldStart { offset: end, held_by: hold.holder, name: hold.name.clone() }),
    })
}

/// Names the first hold that stops one of the limits, or else the limits.
fn held(offset: Offset, decisions: &[Decision<'_>]) -> HeldStart {
    if let Some(hold) = decisions.iter().find_map(|decision| decision.removable.hold) {
        return HeldStart { offset, held_by: hold.holder, name: hold.name.clone() };
    }

    let settings: Vec<_> = decisions.iter().map(|decision| decision.setting.name()).collect();
    HeldStart {
        offset,
        held_by: Holder::Retention,
        name: (!settings.is_empty()).then(|| settings.join(", ")),
    }
}
