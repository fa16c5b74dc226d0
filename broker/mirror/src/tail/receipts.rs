//! `mirror copy-tail` copies the *tail* of a log, the records that only this cluster has, to another cluster.
//! This module records for which logs that is complete.
//!
//! `mirror recopy`, which deletes a channel to copy it anew, must not delete records that exist only here. And
//! `watch`, which looks for forgotten producers at the source, must not report the records that `copy-tail` has
//! put there. So a run that has copied the whole tail of a log leaves a *receipt*: a cursor (a named offset
//! that is stored with the log) at the log end. A receipt is valid only while the log still ends there, and
//! while clients cannot write to the log.

use std::collections::BTreeMap;
use std::time::Duration;

use tidelog_broker::current_group;
use tidelog_messages::protocol::{MirrorAnswer, TailInfo, typed};
use tidelog_state::channels::Channel;
use tidelog_state::mirrors::LogMode;
use tidelog_wire::ids::LogId;
use xxhash_rust::xxh3::xxh3_64;

use super::writer::{Progress, cursor_prefix};
use crate::lifecycle::MirrorResult;
use crate::source::Metadata;
use crate::{Mirrors, copies};

/// Most logs in one request, and most cursors of each in its answer.
const LOGS_PER_STEP: usize = 512;
const CURSORS_MAX: usize = 24;
/// Longest wait for the other nodes and their read barriers.
const ANSWER_MAX: Duration = Duration::from_secs(2);
/// The halts of logs that clients of this cluster may have written.
const OWN_RECORDS: [u16; 3] = [1801, 1802, 1803];

/// What a complete run has achieved.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Receipt {
    /// Another topic has each record that the source lacks.
    Saved,
    /// The source has the tail under the channel's name, so the clients may move back.
    Returned,
}

impl Receipt {
    /// The name of its cursor. `source` is the cluster id of the mirror's source.
    pub(super) fn name(self, channel: &Channel, source: &str) -> String {
        let kind = match self {
            Self::Saved => "saved",
            Self::Returned => "returned",
        };
        format!("copy-tail.{kind}.{:016x}", xxh3_64(format!("{} {source}", channel.uuid.0).as_bytes()))
    }

    pub(crate) fn holds(self, tail: &TailInfo, channel: &Channel, source: &str) -> bool {
        tail.end.is_some_and(|end| tail.cursors.contains(&(self.name(channel, source), end)))
    }
}

/// How many offsets behind the promotion point the way back may have taken at the source.
pub(crate) fn explained(mirrors: &Mirrors, tail: &TailInfo, channel: &Channel, source: &Metadata) -> u64 {
    if Receipt::Returned.holds(tail, channel, &source.cluster_id) {
        return u64::MAX;
    }

    let point = super::beginning(mirrors, channel, tail.log).ok();
    let Some(((_, first), topic)) = point.zip(source.topics.get(&channel.name)) else { return 0 };
    let prefix = cursor_prefix(channel, first, &source.cluster_id, &channel.name, topic.topic_id);
    let stored = tail
        .cursors
        .iter()
        .filter_map(|(name, next)| Progress::parse(name.strip_prefix(&prefix)?, next.get()));
    stored.max().map_or(0, |progress| progress.sent_at_most())
}

/// Asks the leaders. The result lacks a log whose leader has not answered.
pub(crate) async fn of_cluster(mirrors: &Mirrors, logs: &[LogId]) -> BTreeMap<LogId, TailInfo> {
    let mut all = BTreeMap::new();
    for logs in logs.chunks(LOGS_PER_STEP) {
        for (_, tails) in Box::pin(mirrors.broker.ask_all(typed::tails(logs.to_vec()), ANSWER_MAX)).await {
            all.extend(tails.into_iter().map(|tail| (tail.log, tail)));
        }
    }
    all
}

pub(crate) async fn answer(mirrors: &Mirrors, logs: &[LogId]) -> MirrorResult {
    let catalogue = mirrors.current_catalogue().await?;
    let group_of = |log: &LogId| current_group(&mirrors.handle, &catalogue, *log).ok();
    let groups = logs.iter().filter_map(group_of).collect();
    let led = copies::confirm(mirrors, &groups).await;
    let own = logs.iter().filter(|log| group_of(log).is_some_and(|group| led.contains(&group)));
    Ok(MirrorAnswer::Tails(own.take(LOGS_PER_STEP).filter_map(|log| of_log(mirrors, *log)).collect()))
}

fn of_log(mirrors: &Mirrors, log: LogId) -> Option<TailInfo> {
    let readers = mirrors.handle.readers();
    // The mode comes before the end. So the end of a log that is not writable is final.
    let marks = readers.mirror_marks(log)?;
    let reader = readers.reader(log)?;
    let end = (marks.mode != LogMode::Writable).then(|| reader.end());
    let is_own =
        marks.mode != LogMode::Mirrored || marks.halt.is_some_and(|halt| OWN_RECORDS.contains(&halt.code));
    let has_own_records = is_own && end != Some(readers.log_start(log)?);

    // The names of receipts come last.
    let cursors =
        readers.cursors_as_set(log)?.into_iter().rev().filter(|(name, _)| name.starts_with("copy-tail."));
    Some(TailInfo { log, end, has_own_records, cursors: cursors.take(CURSORS_MAX).collect() })
}
