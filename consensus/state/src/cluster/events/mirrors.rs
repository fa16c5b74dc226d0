//! Makes the events (lines in the history of the cluster) for the changes of a mirror, in the same way as
//! `super::audit`. A *mirror* copies the topics of another cluster, its *source*.
//!
//! A *failover* makes the copies writable without waiting for the source. It loses the records that only the
//! source had, and operators must learn of that. So the entry that decides a failover also records its loss.
//! No crash leaves a failover without its loss.

use tidelog_messages::protocol::{EventKind, PromotedLog, PromotionKind};
use tidelog_wire::ids::{Generation, TimestampMs};

use super::audit::{Change, channels};
use super::command::{listed, quoted};
use crate::channels::Channel;
use crate::machine::catalogue::Catalogue;
use crate::mirrors::{MirrorChange, PromotedChannel};

impl Catalogue {
    /// The kind and the text of the event for what `change` has done since the catalogue `before`.
    pub(super) fn audit_mirror(
        &mut self,
        before: &Self,
        name: &str,
        change: &MirrorChange,
        time: TimestampMs,
    ) -> (EventKind, Option<String>) {
        let text = Change { before, after: self }.mirror(name, change);
        let (MirrorChange::Promote { channels, .. }, Some(done)) = (change, &text) else {
            return (EventKind::Channel, text);
        };
        let is_lost = |one: &&PromotedChannel| {
            one.promotion.kind == PromotionKind::Failover && before.mirrored_by(one.generation).is_some()
        };
        let lost: Vec<&PromotedChannel> = channels.iter().filter(is_lost).collect();
        let Some(first) = lost.first() else { return (EventKind::Channel, text) };
        let lacks = |log: &PromotedLog| Some(log.source_end?.get().saturating_sub(log.end?.get()));
        let missing =
            lost.iter().flat_map(|one| &one.promotion.logs).filter_map(lacks).fold(0, u64::saturating_add);
        let text = format!(
            "{done}: {missing} offsets are known to be missing, later records of the source are missing too, and open \
             transactions may be torn; `tidelog mirror status` has the offsets and the time for each partition"
        );
        let logs = lost.iter().filter_map(|one| self.channel_of(one.generation)).flat_map(Channel::logs);
        let affected = self.affected(logs.map(|(log, _)| log));
        let key = format!("failover {} {}", first.generation, self.mode_revision(first.generation));
        self.losses.add(key, time, &text, affected);
        (EventKind::Loss, Some(text))
    }
}

impl Change<'_> {
    fn mirror(&self, name: &str, change: &MirrorChange) -> Option<String> {
        let mirror = format!("mirror {}", quoted(name));
        let is_changed = || self.before.mirror(name) != self.after.mirror(name);
        let joined = || only_in(self.after, self.before, name);
        let left = || only_in(self.before, self.after, name);
        match change {
            MirrorChange::Create { spec, .. } => {
                let verb = if self.before.mirror(name).is_some() { "changed" } else { "created" };
                let topics = listed(spec.topics.iter().map(|pattern| quoted(pattern)));
                let adopted = joined().map(|joined| format!(", and adopted {joined}"));
                (is_changed() || adopted.is_some()).then(|| {
                    format!("{verb} {mirror} for the topics {topics}{}", adopted.unwrap_or_default())
                })
            }
            MirrorChange::Pause { paused } => {
                is_changed().then(|| format!("{} {mirror}", if *paused { "paused" } else { "resumed" }))
            }
            MirrorChange::Delete => is_changed().then(|| {
                let kept = left().map(|left| format!(", and left {left} read-only"));
                format!("deleted {mirror}{}", kept.unwrap_or_default())
            }),
            MirrorChange::AddChannels { .. } => Some(format!("created {} for {mirror}", joined()?)),
            MirrorChange::ChangeChannel { generation, .. } => {
                Some(format!("{}, for {mirror}", self.channel(*generation)?))
            }
            MirrorChange::Recopy { generations, .. } => {
                Some(format!("{}, for a new copy by {mirror}", self.deleted(generations)?))
            }
            MirrorChange::Promote { channels, .. } => {
                match (left(), channels.first().map(|one| one.promotion.kind)) {
                    (Some(left), Some(PromotionKind::Failover)) => {
                        Some(format!("failed over {left} of {mirror}"))
                    }
                    (Some(left), _) => Some(format!("promoted {left} of {mirror}")),
                    (None, _) => is_changed().then(|| format!("promoted {mirror}")),
                }
            }
            MirrorChange::NoteWritten { .. } => {
                let is_new = |channel: &&Channel| {
                    is_written(self.after, channel.generation) && !is_written(self.before, channel.generation)
                };
                let known = self
                    .after
                    .linked(name)
                    .map(|(channel, _)| channel)
                    .filter(is_new)
                    .map(|channel| &channel.name);

                let unknown =
                    self.after.mirror(name)?.left_behind.difference(&self.before.mirror(name)?.left_behind);
                let topics: Vec<String> = known.chain(unknown).map(|topic| quoted(topic)).collect();
                let topics = Some(listed(topics.into_iter())).filter(|topics| !topics.is_empty())?;
                Some(format!(
                    "found records at the source of {mirror} that a promotion has left behind, in {topics}"
                ))
            }
            MirrorChange::RaiseEpochs(_) | MirrorChange::NoteHalted(_) | MirrorChange::Remember { .. } => {
                None
            }
        }
    }
}

/// The channels that follow the mirror `name` in `one` catalogue, and not in the `other`.
fn only_in(one: &Catalogue, other: &Catalogue, name: &str) -> Option<String> {
    let all = one.mirrored(name).map(|(channel, _)| channel);
    channels(&all.filter(|channel| other.mirrored_by(channel.generation).is_none()).collect::<Vec<_>>())
}

fn is_written(catalogue: &Catalogue, generation: Generation) -> bool {
    let promotion = catalogue.link(generation).and_then(|link| link.promotion.as_ref());
    promotion.is_some_and(|promotion| promotion.logs.iter().any(|log| log.source_written.is_some()))
}
