//! Makes mirrored channels writable: by a *promotion* if the source answers, or by a *failover* without the
//! source.
//!
//! A promotion must leave no record and no committed offset behind, but the mirror cannot stop the source's
//! clients. So the promotion checks twice that the copies are complete, and that the source has not changed
//! in between:
//!
//! 1. The leader of the meta group checks that nothing would be left behind. It returns a hash of the
//!    source's state.
//! 2. The client waits, and asks again with this hash. The leader repeats all checks. A consumer group or
//!    share group with members at the source prevents step 3. The leader still returns the hash in that case,
//!    so the client's wait can already run. That saves time, because Kafka lists the members of a closed
//!    Streams application until their sessions end.
//! 3. If the hash is the same, one raft entry of the meta group decides the promotion for all channels.
//! 4. The raft groups make their logs writable, and report the log ends (`tidelog_state::mirrors`).
//!
//! No node remembers anything between the steps. So a crash before step 3 leaves all channels mirrored, and
//! after step 3 the nodes finish by themselves. A failover skips the checks and begins at step 3, so it may
//! lose records. Unless the operator accepts that loss, the request only shows it.

use std::collections::BTreeSet;

use tidelog_broker::{BrokerError, Context, ProposeError, Setting};
use tidelog_messages::kafka::{ErrorCode, PartitionData};
use tidelog_messages::protocol::{
    CopyState, ErrorReply, MIRROR_PROBLEMS_MAX, MirrorAnswer, MirrorProblem, MirrorState, MirrorStatus,
    PromotedLog, Promotion, PromotionKind,
};
use tidelog_state::channels::Channel;
use tidelog_state::machine::Catalogue;
use tidelog_state::mirrors::{GAP_MAX, Link, Mirror, MirrorChange, PromotedChannel};
use tidelog_wire::ids::{GroupId, LogId, Offset, Partition, TimestampMs};
use tidelog_wire::lengths::wide;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::copies::{self, ClusterCopies};
use crate::error::{MirrorError, place};
use crate::lifecycle::{self, MirrorResult, check_patterns, is_selected, next_epoch_base};
use crate::service::named;
use crate::source::{Bound, Client, Metadata, SourceError, TopicPartition};
use crate::status::{AHEAD_MS_MAX, CONFIRMED_MS_MAX, Survey, lag_of};
use crate::sync::problem::Problem;
use crate::sync::visibility;
use crate::{Mirrors, sync};

pub(crate) async fn promote(
    mirrors: &Mirrors,
    caller: &Context,
    name: &str,
    topics: &[String],
    seen: Option<u64>,
) -> MirrorResult {
    if !mirrors.leads(GroupId::META) {
        let leader = mirrors.broker.meta_leader().filter(|leader| *leader != mirrors.broker.node());
        return Err(BrokerError::from(ProposeError::not_leader(GroupId::META, leader)).into());
    }

    let catalogue = mirrors.current_catalogue().await?;
    let selection = Selection::of(mirrors, &catalogue, name, topics).await?;
    if selection.is_promoted() {
        return Ok(MirrorAnswer::Promoted(selection.status(&catalogue)));
    }

    let mut obstacles = Obstacles::default();
    match Box::pin(selection.check(&mut obstacles)).await {
        Ok(Some(PassedCheck { hash, members, .. })) if !members.is_empty() => {
            members.into_iter().for_each(|problem| obstacles.add(problem));
            let Obstacles { problems, more } = obstacles;
            return Ok(MirrorAnswer::OnlyMembers { seen: hash, problems, more });
        }
        Ok(Some(PassedCheck { hash, .. })) if seen.is_none() => {
            return Ok(MirrorAnswer::Quiet { seen: hash });
        }
        Ok(Some(PassedCheck { hash, channels, .. })) if seen == Some(hash) => {
            return selection.decide(caller, channels).await;
        }
        Ok(Some(_)) => obstacles.add(MirrorError::NotQuiet { name: name.to_owned() }.into()),
        Ok(None) => {}
        Err(error) => obstacles.add(MirrorProblem::of(error)),
    }
    Ok(MirrorAnswer::Obstacles { problems: obstacles.problems, more: obstacles.more })
}

/// A log without a leader does not prevent the decision. It adds what it has stored, when it becomes writable.
pub(crate) async fn fail_over(
    mirrors: &Mirrors,
    caller: &Context,
    name: &str,
    topics: &[String],
    gap: u64,
    accept_loss: bool,
) -> MirrorResult {
    if gap > GAP_MAX {
        return Err(MirrorError::GapTooLarge { gap }.into());
    }

    let catalogue = mirrors.current_catalogue().await?;
    let selection = Selection::of(mirrors, &catalogue, name, topics).await?;
    let promoted = |channel| selection.promoted(channel, PromotionKind::Failover, gap, None);
    if accept_loss && !selection.is_promoted() {
        let channels = selection.channels.iter().map(|(channel, _)| promoted(channel)).collect();
        return selection.decide(caller, channels).await;
    }

    let mut status = selection.status(&catalogue);
    for shown in status.channels.iter_mut().filter(|shown| shown.promotion.is_none()) {
        shown.promotion =
            catalogue.channel_of(shown.generation).map(|channel| stated(promoted(channel).promotion));
    }
    Ok(MirrorAnswer::Promoted(status))
}

/// A deposed leader of the source may confirm its old end for so many ms, until another broker names its successor.
pub const DEPOSED_MS_MAX: i64 = 30_000;

/// A promotion as operators see it. The loss of a failover includes what such a successor may have taken.
pub(crate) fn stated(mut promotion: Promotion) -> Promotion {
    if promotion.kind == PromotionKind::Failover {
        // A later time is from before a correction of all clocks, and says nothing.
        let latest = promotion.time.get().saturating_add(AHEAD_MS_MAX);
        for log in &mut promotion.logs {
            let known = log.complete_at.map(TimestampMs::get).filter(|ms| *ms <= latest);
            log.complete_at = known.map(|ms| TimestampMs(ms.saturating_sub(DEPOSED_MS_MAX)));
        }
    }
    promotion
}

/// What prevents a promotion.
#[derive(Default)]
struct Obstacles {
    problems: Vec<MirrorProblem>,
    more: u64,
}

impl Obstacles {
    fn add(&mut self, problem: MirrorProblem) {
        if self.problems.len() >= MIRROR_PROBLEMS_MAX {
            self.more += 1;
        } else if !self.problems.contains(&problem) {
            self.problems.push(problem);
        }
    }
}

/// The result of a check at which the copies had all records and offsets.
struct PassedCheck {
    /// A hash of the source's state.
    hash: u64,
    /// The consumer groups and share groups that still have members at the source.
    members: Vec<MirrorProblem>,
    /// The decision.
    channels: Vec<PromotedChannel>,
}

/// The channels that a request is about, and their copies.
struct Selection<'a> {
    mirrors: &'a Mirrors,
    name: &'a str,
    mirror: &'a Mirror,
    topics: &'a [String],
    /// The channels that are not promoted yet.
    channels: Vec<(&'a Channel, &'a Link)>,
    copies: ClusterCopies,
}

impl<'a> Selection<'a> {
    async fn of(
        mirrors: &'a Mirrors,
        catalogue: &'a Catalogue,
        name: &'a str,
        topics: &'a [String],
    ) -> Result<Self, ErrorReply> {
        let mirror = named(catalogue, name)?;
        let names: Vec<&str> = catalogue.linked(name).map(|(channel, _)| channel.name.as_str()).collect();
        check_patterns(name, topics, &names)?;

        let channels =
            catalogue.mirrored(name).filter(|(channel, _)| is_selected(topics, &channel.name)).collect();
        Ok(Self {
            mirrors,
            name,
            mirror,
            topics,
            channels,
            copies: copies::of_cluster(mirrors, Some(name), true).await,
        })
    }

    /// Whether an earlier request has decided everything.
    fn is_promoted(&self) -> bool {
        self.mirror.state == MirrorState::Promoted || !self.topics.is_empty() && self.channels.is_empty()
    }

    fn status(&self, catalogue: &Catalogue) -> Box<MirrorStatus> {
        let survey = Survey { mirrors: self.mirrors, catalogue, copies: &self.copies, partitions: true };
        let mut status =
            survey.status(self.name, catalogue.mirror(self.name).unwrap_or(self.mirror), self.topics);
        // From the catalogue, so that also a failover and a repeated request name them.
        status.problems.retain(|problem| problem.code != Some(Problem::FENCE));
        status
            .problems
            .extend(sync::rules::fences_of(catalogue, self.name).into_iter().map(MirrorProblem::of));
        Box::new(status)
    }

    async fn decide(&self, caller: &Context, channels: Vec<PromotedChannel>) -> MirrorResult {
        let change = MirrorChange::Promote { channels, is_last: self.topics.is_empty() };
        let after = lifecycle::change(self.mirrors, caller, self.name, self.mirror.id, change).await?;
        let mut status = self.status(&after);
        // The mirror may have found another matching topic meanwhile.
        let chosen: BTreeSet<_> = self.channels.iter().map(|(channel, _)| channel.generation).collect();
        status.channels.retain(|shown| shown.promotion.is_some() || chosen.contains(&shown.generation));

        // The clients arrive now, and a promoted mirror no longer says what it has left out.
        let known = crate::status::newest(&self.copies.syncs, self.name).problems.into_iter();
        status.problems.retain(|problem| problem.code == Some(Problem::FENCE));
        let is_left_out = |code| Problem::LEFT_OUT.contains(&code);
        status.problems.extend(known.filter(|problem| problem.code.is_some_and(is_left_out)));
        Ok(MirrorAnswer::Promoted(status))
    }

    fn promoted(
        &self,
        channel: &Channel,
        kind: PromotionKind,
        gap: u64,
        source: Option<&Metadata>,
    ) -> PromotedChannel {
        let known = |(log, _)| {
            self.copies.logs.get(&log).map_or_else(PromotedLog::default, |copy| PromotedLog {
                end: Some(copy.end),
                source_end: copy.source_end.max(Some(copy.end)),
                complete_at: copy.complete_at,
                aborted: copy.open_transactions,
                ..PromotedLog::default()
            })
        };
        PromotedChannel {
            generation: channel.generation,
            epoch_base: next_epoch_base(
                self.mirrors,
                channel,
                source.and_then(|source| source.topics.get(&channel.name)),
            ),
            promotion: Promotion {
                kind,
                time: self.mirrors.broker.time(),
                gap,
                logs: channel.logs().map(known).collect(),
            },
        }
    }

    /// `None` if there are `obstacles`.
    async fn check(&self, obstacles: &mut Obstacles) -> Result<Option<PassedCheck>, SourceError> {
        let client = self.mirrors.client(self.name, Some(&self.mirror.cluster_id));
        let names: BTreeSet<String> = self.channels.iter().map(|(channel, _)| channel.name.clone()).collect();
        let mut ends = Vec::new();
        for (channel, _) in &self.channels {
            for (log, _) in channel.logs() {
                match self.end_of(channel, log) {
                    Ok(end) => {
                        ends.push(((channel.name.clone(), log.partition.get().cast_signed()), end.get()));
                    }
                    Err(problem) => obstacles.add(problem),
                }
            }
        }

        // First find the topics that are read-only at the source. An end that is read after that is final.
        let fenced = fenced(&client, &names).await?;
        let source = client.metadata(None).await?;
        self.check_topics(&source, &names, obstacles);
        for topic in visibility::search(&client, &source, self.mirror).await? {
            if is_selected(self.topics, &topic) {
                obstacles.add(MirrorProblem::of(Problem::Hidden { topic }));
            }
        }

        check_ends(&client, &source, &ends, obstacles).await;
        if !obstacles.problems.is_empty() {
            return Ok(None);
        }

        let groups = match Box::pin(sync::finish(self.mirrors, self.name, &names)).await {
            Ok(groups) => groups,
            Err(problems) => {
                problems.into_iter().for_each(|problem| obstacles.add(problem));
                return Ok(None);
            }
        };

        // Copying the offsets takes a while, and the ends must still hold at the decision.
        check_ends(&client, &source, &ends, obstacles).await;
        let generations = self.channels.iter().map(|(channel, _)| channel.generation.get());
        let numbers = generations.chain(ends.iter().map(|(_, end)| *end)).chain([wide(fenced.len())]);
        let hash = xxh3_64_with_seed(&numbers.flat_map(u64::to_le_bytes).collect::<Vec<_>>(), groups.hash);
        let promoted = self.channels.iter().map(|(channel, _)| {
            let kind =
                if fenced.contains(&channel.name) { PromotionKind::Fenced } else { PromotionKind::Quiet };
            self.promoted(channel, kind, 0, Some(&source))
        });

        Ok(obstacles.problems.is_empty().then(|| PassedCheck {
            hash,
            members: groups.members,
            channels: promoted.collect(),
        }))
    }

    /// The end of a copy that is complete as far as its leader knows. Only the copier notices offsets that the source has used twice.
    fn end_of(&self, channel: &Channel, log: LogId) -> Result<Offset, MirrorProblem> {
        let place = place(&channel.name, log.partition);
        let Some(copy) = self.copies.logs.get(&log) else {
            return Err(MirrorError::NotReported { place }.into());
        };
        if let Some(problem) = self.copies.problems.get(&log) {
            return Err(problem.clone());
        }

        let end = copy.end;
        let lag = lag_of(Some(copy), self.mirrors.broker.time());
        let error = match (copy.source_end.filter(|known| *known > end), lag.ms) {
            _ if copy.state == CopyState::Paused => MirrorError::Paused { name: self.name.to_owned() },
            (Some(known), _) => MirrorError::OtherEnd { place, end, source_end: known.get().cast_signed() },
            _ if copy.open_transactions > 0 => MirrorError::OpenTransaction { place },
            (None, Some(ms)) if ms > CONFIRMED_MS_MAX => {
                MirrorError::Behind { what: place, seconds: ms / 1000 }
            }
            (None, Some(_)) if copy.state == CopyState::Following => return Ok(end),
            (None, _) => MirrorError::NotReported { place },
        };
        Err(error.into())
    }

    /// Both sides must have the same topics and partitions, also those that the mirror has not noticed yet.
    fn check_topics(&self, source: &Metadata, names: &BTreeSet<String>, obstacles: &mut Obstacles) {
        for (channel, link) in &self.channels {
            let topic = channel.name.clone();
            let found = channel.groups.len();
            let same =
                source.topics.get(&topic).filter(|known| link.topic.0 == 0 || known.topic_id == link.topic);
            match same.filter(|known| known.error_code == ErrorCode::NONE).map(|known| known.partitions.len())
            {
                Some(expected) if expected == found => {}
                Some(expected) => obstacles.add(MirrorError::NotCopied { topic, found, expected }.into()),
                None => obstacles.add(MirrorError::NotAtSource { channel: topic }.into()),
            }
        }
        for (name, topic) in
            source.topics.iter().filter(|(name, topic)| !topic.is_internal && !names.contains(*name))
        {
            if self.mirror.follows(name) && is_selected(self.topics, name) {
                let expected = topic.partitions.len();
                let topic = crate::source::printable(name);
                obstacles.add(MirrorError::NotCopied { topic, found: 0, expected }.into());
            }
        }
    }
}

/// The topics that refuse writes on all partitions. Only a tidelog has such topics.
async fn fenced(client: &Client, names: &BTreeSet<String>) -> Result<BTreeSet<String>, SourceError> {
    let names: Vec<String> = names.iter().cloned().collect();
    let mut all = match client.settings(Client::TOPIC, &names).await {
        Err(SourceError::Unsupported { .. }) => return Ok(BTreeSet::new()),
        all => all?,
    };
    all.retain(|_, settings| {
        settings
            .iter()
            .flatten()
            .any(|one| one.name == Setting::ReadOnly.name() && one.value.as_deref() == Some("true"))
    });
    Ok(all.into_keys().collect())
}

/// Asks three times, because each answer proves something else:
///
/// - Only the log end includes the records that Kafka has acknowledged with `acks=1`, and that its followers lack.
/// - A new leader of Kafka refuses only the lookup of a consumer while its high watermark lags.
/// - Only a fetch names the topic by id.
async fn check_ends(
    client: &Client,
    source: &Metadata,
    ends: &[(TopicPartition, u64)],
    obstacles: &mut Obstacles,
) {
    let keys: Vec<TopicPartition> = ends.iter().map(|(key, _)| key.clone()).collect();
    let mut log_ends = client.offsets(source, &keys, Bound::LogEnd).await;
    let mut listed = client.offsets(source, &keys, Bound::End).await;
    let mut fetched = client.peek(source, ends).await;
    for (key, end) in ends {
        let place = place(&key.0, Partition(key.1.cast_unsigned()));
        let problem = match (log_ends.remove(key), listed.remove(key), fetched.remove(key)) {
            (Some(Ok(log_end)), Some(Ok(listed)), Some(Ok(fetched))) => {
                left_behind(place, Offset(*end), log_end, listed, &fetched).map(MirrorProblem::from)
            }
            (Some(Err(error)), ..) | (_, Some(Err(error)), _) | (.., Some(Err(error))) => {
                Some(MirrorProblem::of(error))
            }
            (None, ..) | (_, None, _) | (.., None) => Some(MirrorError::NotReported { place }.into()),
        };
        problem.into_iter().for_each(|problem| obstacles.add(problem));
    }
}

fn left_behind(
    place: String,
    end: Offset,
    log_end: u64,
    listed: u64,
    fetched: &PartitionData,
) -> Option<MirrorError> {
    let own = end.get().cast_signed();
    let has_more = fetched.records.0.iter().any(|bytes| !bytes.is_empty());
    let ends = [fetched.high_watermark, listed.cast_signed(), own.saturating_add(has_more.into())];
    match ends.into_iter().find(|other| *other != own) {
        Some(source_end) => Some(MirrorError::OtherEnd { place, end, source_end }),
        None if log_end > end.get() => Some(MirrorError::AboveWatermark { place, end, log_end }),
        None => {
            (0..own).contains(&fetched.last_stable_offset).then_some(MirrorError::OpenTransaction { place })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: all clocks were ahead, and were corrected after the source was lost. The failover then stated that nothing was
    /// lost up to a time that had not come.
    #[test]
    fn a_failover_states_no_time_that_has_not_come() {
        let log = |ms| PromotedLog { complete_at: Some(TimestampMs(ms)), ..PromotedLog::default() };
        let logs = vec![log(99_000), log(700_000)];
        let failover = Promotion { kind: PromotionKind::Failover, time: TimestampMs(100_000), gap: 0, logs };

        let times: Vec<_> = stated(failover).logs.iter().map(|log| log.complete_at).collect();

        assert_eq!(times, [Some(TimestampMs(69_000)), None]);
    }
}
