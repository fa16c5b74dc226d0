//! Clients create, change, delete and trim channels (Kafka's topics), and expect to use the result at once.
//! This feature answers these requests. It also hands out the ids of idempotent producers, and sets and reads
//! *cursors*: named offsets that are stored with a partition log.
//!
//! Creating or deleting a channel takes two steps. First the meta group commits the change. Then the raft
//! groups that store the channel's logs open or close these logs. The broker answers only after the second
//! step.

mod budget;
pub(crate) mod lookup;
pub(crate) mod preview;
mod replicas;
pub(crate) mod settings;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tidelog_consensus::core::ProposeError;
use tidelog_messages::access::Operation;
use tidelog_messages::protocol::{
    CHANNELS_PER_REQUEST_MAX, ChannelStart, CreatedChannel, CursorInfo, EventKind, NewChannel,
};
use tidelog_node::runtime::NodeHandle;
use tidelog_state::channels::{
    self, CHANNELS_MAX, Channel, ChannelChange, ChannelState, LogBeginning, PARTITIONS_MAX,
};
use tidelog_state::cluster::events::quoted;
use tidelog_state::command::{Command, LOGS_PER_ENTRY_MAX, MetaCommand};
use tidelog_state::logs::LogCommand;
use tidelog_state::machine::Catalogue;
use tidelog_state::outcome::{Outcome, Refusal};
use tidelog_wire::fields::TEXT_BYTES_MAX;
use tidelog_wire::ids::{ChannelUuid, Generation, GroupId, LogId, Offset, ProducerId, TimestampMs};
use tidelog_wire::lengths::wide;

use crate::context::Context;
use crate::effects::Random;
use crate::error::{BrokerError, invalid_request, not_ready};
use crate::fairness::{Budget, Budgets};
use crate::place::log_barrier;
use settings::NewSettings;

/// Pause before this node asks again whether its catalogue is current.
const CATCH_UP_PAUSE: Duration = Duration::from_millis(50);

/// The channels, for one client.
#[derive(Clone, Copy, Debug)]
pub struct Channels<'a> {
    context: &'a Arc<Context>,
    shared: &'a ChannelsState,
}

/// The state of channels on this node, which all callers share.
#[derive(Debug)]
pub(crate) struct ChannelsState {
    channels: Arc<Budget>,
    partitions: Arc<Budget>,
}

impl ChannelsState {
    pub(crate) fn new(budgets: &Budgets) -> Self {
        let task = "Delete channels that this principal may create or alter and does not need: see `tidelog channel list`.";
        let budget = |what, total: u32| budgets.budget(what, total.into(), task);
        Self { channels: budget("channels", CHANNELS_MAX), partitions: budget("partitions", PARTITIONS_MAX) }
    }

    pub(crate) const fn serve<'a>(&'a self, context: &'a Arc<Context>) -> Channels<'a> {
        Channels { context, shared: self }
    }
}

impl Channels<'_> {
    /// Creates a channel and returns once all its logs are open.
    pub async fn create_channel(self, new: NewChannel) -> Result<CreatedChannel, BrokerError> {
        let mut created =
            self.create_channels(vec![new], ChannelStart::Continue, &NewSettings::default()).await?;
        created.pop().unwrap_or_else(|| Err(BrokerError::Unexpected { outcome: "no channel".to_owned() }))
    }

    /// Creates 1 to [`CHANNELS_PER_REQUEST_MAX`] channels with one raft entry, from any node, and returns
    /// once all their logs are open. Each channel has a result of its own, in order.
    pub async fn create_channels(
        self,
        channels: Vec<NewChannel>,
        start: ChannelStart,
        settings: &NewSettings,
    ) -> Result<Vec<Result<CreatedChannel, BrokerError>>, BrokerError> {
        if channels.is_empty() || channels.len() > CHANNELS_PER_REQUEST_MAX {
            return Err(invalid_request!(
                "{} channels in one request; allowed are 1 to {CHANNELS_PER_REQUEST_MAX}",
                channels.len()
            ));
        }

        let denied: Vec<_> =
            channels.iter().map(|channel| self.check_creation(&channel.name).err()).collect();
        let allowed = channels.into_iter().zip(&denied).filter(|(_, denied)| denied.is_none());
        let allowed: Vec<_> = allowed.map(|(channel, _)| channel).collect();
        let created = match allowed.is_empty() {
            true => Vec::new(),
            false => self.create_allowed(allowed, start, settings).await?,
        };
        let mut created = created.into_iter();
        let no_result = || Err(BrokerError::Unexpected { outcome: "no channel".to_owned() });
        let result = |denied| match denied {
            Some(denied) => Err(denied),
            None => created.next().unwrap_or_else(no_result),
        };
        Ok(denied.into_iter().map(result).collect())
    }

    async fn create_allowed(
        self,
        channels: Vec<NewChannel>,
        start: ChannelStart,
        settings: &NewSettings,
    ) -> Result<Vec<Result<CreatedChannel, BrokerError>>, BrokerError> {
        let new = channels.into_iter().map(|channel| self.new_channel(channel));
        let new = new.collect::<Result<Vec<_>, _>>()?;
        let known = self.context.open()?.catalogue();
        let missing = new.iter().filter(|new| known.channel(&new.name).is_none());
        let _shares = self.admit_partitions(
            wide(missing.clone().count()),
            missing.map(|new| u64::from(new.partitions)).sum(),
        )?;
        let named: Vec<_> = new.iter().map(|new| (new.name.clone(), new.uuid)).collect();
        let start = match start {
            ChannelStart::Continue => channels::ChannelStart::Continue,
            ChannelStart::At(offset) => channels::ChannelStart::At(offset),
            ChannelStart::Restored(begins) if begins.len() > LOGS_PER_ENTRY_MAX => {
                let reason = format!("{} partitions; allowed are 1 to {LOGS_PER_ENTRY_MAX}", begins.len());
                return Err(BrokerError::InvalidRequest { reason });
            }
            ChannelStart::Restored(begins) => channels::ChannelStart::Restored {
                begins: begins.into_iter().map(|(offset, chain)| LogBeginning { offset, chain }).collect(),
                epoch_base: epoch_base_at(self.context.attached()?.append_time()),
            },
        };

        let command = MetaCommand::CreateChannels { channels: new, settings: settings.stored.clone(), start };
        let deadline = self.context.deadline();
        let created = match self.context.change_catalogue(command).await? {
            Outcome::ChannelsCreated(created) if created.len() == named.len() => created,
            outcome => return Err(BrokerError::unexpected(&outcome)),
        };
        let mut results = Vec::with_capacity(created.len());

        for ((name, uuid), created) in named.into_iter().zip(created) {
            results.push(match created {
                Ok(generation) => {
                    let is_open = |now: &Catalogue| now.channel_of(generation).is_some_and(is_active);
                    self.context.until(deadline, is_open).await.map(|()| CreatedChannel { generation, uuid })
                }
                Err(refusal) => Err(not_created(name, &refusal)),
            });
        }
        Ok(results)
    }

    /// Creates a channel, unless one of the same name exists. Returns once this node knows the channel and all
    /// its logs are open. Does not wait for an election.
    pub async fn ensure_channel(self, new: NewChannel) -> Result<(), BrokerError> {
        self.check_creation(&new.name)?;
        if self.context.open()?.catalogue().reserved_by(&new.name).is_some() {
            // The client asks again, and the mirror may have created the channel by then.
            return Err(BrokerError::UnknownChannel { name: new.name });
        }

        self.context.meta_leader().ok_or(ProposeError::NoLeader { group: GroupId::META })?;
        let deadline = self.context.deadline();
        match self.create_channel(new).await {
            Err(BrokerError::ChannelExists { name }) => {
                let is_open = |catalogue: &Catalogue| catalogue.channel(&name).is_some_and(is_active);
                self.context.until(deadline, is_open).await
            }
            created => created.map(drop),
        }
    }

    /// The command for a channel that a client wants, with the defaults of this node.
    pub fn new_channel(self, channel: NewChannel) -> Result<channels::NewChannel, BrokerError> {
        let NewChannel { name, partitions, replicas, segment_bytes } = channel;
        // A raft entry cannot hold a longer text. The exact rules for names are checked by apply.
        if name.len() > TEXT_BYTES_MAX {
            return Err(invalid_request!("channel name: at most 249 characters are allowed"));
        }

        let segment_bytes = segment_bytes.unwrap_or(self.context.limits().segment_bytes);
        let uuid = random_uuid(self.context.effects().random.as_ref())?;
        Ok(channels::NewChannel { name, uuid, partitions, replicas, segment_bytes })
    }

    /// Raises the number of partitions of a channel, from any node. Returns once the new logs are
    /// open. The channel takes records all the time. Nothing happens if it has so many partitions
    /// already.
    ///
    /// # Errors
    /// [`BrokerError`]. After [`ProposeError::MayHaveCommitted`] the channel may have the
    /// partitions, and the call may be repeated.
    pub async fn set_partitions(self, name: &str, partitions: u32) -> Result<(), BrokerError> {
        self.configure_channel(name, None, Some(partitions), &BTreeMap::new()).await
    }

    /// Checks the settings, adds the partitions, and then changes the settings, which may delete records. So a refusal
    /// changes nothing. If only the last step fails, the error is [`ProposeError::MayHaveCommitted`], and a repetition
    /// does the rest. If a generation is given, only that one is changed.
    pub async fn configure_channel(
        self,
        name: &str,
        generation: Option<Generation>,
        partitions: Option<u32>,
        changes: &BTreeMap<String, settings::SettingChange>,
    ) -> Result<(), BrokerError> {
        let Some(partitions) = partitions else {
            return self.change_settings_of(name, generation, changes, false).await;
        };
        // Settings and partitions need different permissions. Without one of them, nothing is changed.
        self.context.check_channel(Operation::Alter, name)?;
        if changes.is_empty() {
            return self.grow(name, generation, partitions).await;
        }

        self.change_settings_of(name, generation, changes, true).await?;
        self.grow(name, generation, partitions).await?;
        self.change_settings_of(name, generation, changes, false).await.map_err(|error| {
            tracing::warn!(channel = name, %error, "the channel has its partitions, but the change of its settings has failed");
            ProposeError::MayHaveCommitted { group: GroupId::META }.into()
        })
    }

    async fn grow(self, name: &str, asked: Option<Generation>, partitions: u32) -> Result<(), BrokerError> {
        let deadline = self.context.deadline();
        // Another node may have created the channel a moment ago.
        let is_current = self.context.catch_up_catalogue().await;
        let known = self.context.open()?.catalogue();
        let generation = settings::existing(&known, name)
            .and_then(|channel| check_generation(asked, channel.generation))
            .map_err(|error| error.unless_outdated(is_current))?;

        let more = partitions.saturating_sub(known.channel_of(generation).map_or(0, Channel::partitions));
        let _shares = self.admit_partitions(0, more.into())?;
        let change = ChannelChange::Partitions { count: partitions };
        self.context.change_catalogue(MetaCommand::ChangeChannel { generation, change }).await?;

        let partitions = usize::try_from(partitions).unwrap_or(usize::MAX);
        let has_grown = |channel: &Channel| channel.groups.len() >= partitions && !channel.is_growing();
        self.context.until(deadline, |now| now.channel_of(generation).is_none_or(has_grown)).await
    }

    /// As [`Channels::delete_channels`], for one channel.
    pub async fn delete_channel(
        self,
        name: &str,
        generation: Option<Generation>,
    ) -> Result<Generation, BrokerError> {
        let deleted = self.delete_channels(&[(name, generation)]).await?.pop();
        deleted.unwrap_or_else(|| Err(BrokerError::Unexpected { outcome: "no channel".to_owned() }))
    }

    /// Deletes channels with one raft entry, from any node, and returns their last generations once all their
    /// logs are closed. Each has a result of its own, in order. If a generation is given, only that one is
    /// deleted. A channel that somebody else deletes at the same time counts as deleted.
    pub async fn delete_channels(
        self,
        wanted: &[(&str, Option<Generation>)],
    ) -> Result<Vec<Result<Generation, BrokerError>>, BrokerError> {
        let deadline = self.context.deadline();
        let retry_until = self.context.effects().after(self.context.retry_time());
        // An outdated catalogue would lack a new channel, or name a generation that is deleted already.
        while !self.context.catch_up_catalogue().await {
            self.context.open()?;
            if self.context.effects().has_passed(retry_until) {
                return Err(ProposeError::NoLeader { group: GroupId::META }.into());
            }
            self.context.effects().sleep(CATCH_UP_PAUSE).await;
        }

        let catalogue = self.context.open()?.catalogue();
        let found = wanted.iter().map(|(name, generation)| self.deletable(&catalogue, name, *generation));
        let mut found: Vec<_> = found.collect();
        let generations: Vec<Generation> = found.iter().flatten().copied().collect();
        if !generations.is_empty()
            && let Outcome::ChannelsDeleted(outcomes) =
                self.context.change_catalogue(MetaCommand::DeleteChannels(generations)).await?
        {
            for (result, outcome) in found.iter_mut().filter(|result| result.is_ok()).zip(outcomes) {
                if let Err(refusal @ Refusal::Mirror { .. }) = outcome {
                    *result = Err((&refusal).into());
                }
            }
        }

        let mut results = Vec::with_capacity(found.len());
        for generation in found {
            results.push(match generation {
                Ok(generation) => {
                    let is_gone = |now: &Catalogue| now.channel_of(generation).is_none();
                    self.context.until(deadline, is_gone).await.map(|()| generation)
                }
                Err(error) => Err(error),
            });
        }
        Ok(results)
    }

    /// The generation of the channel `name`, which must be `asked` if that is given. Fails if the client
    /// may not delete the channel.
    fn deletable(
        self,
        catalogue: &Catalogue,
        name: &str,
        asked: Option<Generation>,
    ) -> Result<Generation, BrokerError> {
        // Only a new audit log replaces a lost one. The permission to configure it is that of administrators.
        let is_lost_audit_log = catalogue.names_audit_log(name) && catalogue.has_lost_audit_log();
        let needed = if is_lost_audit_log { Operation::AlterConfigs } else { Operation::Delete };
        self.context.check_channel(needed, name)?;
        let unknown = || BrokerError::UnknownChannel { name: name.to_owned() };
        check_generation(asked, catalogue.channel(name).ok_or_else(unknown)?.generation)
    }

    /// Deletes the records of `log` before `to`, and returns the new log start. The log start never
    /// moves back.
    pub async fn trim(self, log: LogId, to: Offset) -> Result<Offset, BrokerError> {
        self.context.check_log(Operation::Delete, log)?;
        let handle = self.context.open()?;
        let group = self.context.led_group(handle, log)?;
        if let Err(mirrored) = crate::place::check_not_mirrored(&handle.catalogue(), log.generation) {
            return handle.log_start(log).filter(|start| to <= *start).ok_or(mirrored);
        }
        if handle.log_start(log).is_none_or(|start| to > start) {
            self.context.admit_changes(1).await?;
        }

        handle.wait_for_trim(log, to).await;
        let before = handle.log_start(log).unwrap_or_default();
        let command = Command::Log { log, command: LogCommand::SetLogStart { start: to } };
        let outcome = handle.submit(group, command, self.context.limits().request).await;
        if to > before && matches!(outcome, Err(ProposeError::MayHaveCommitted { .. })) {
            let text = format!("may have deleted the offsets {before}..{to} in {}", handle.describe_log(log));
            self.context.record_event(EventKind::Trim, text).await?;
        }

        match outcome? {
            Outcome::LogStartSet { start } => self.record_trim(log, before, to).await.map(|()| start),
            outcome => Err(BrokerError::of_outcome(log, &outcome)),
        }
    }

    /// Records a trim up to `to` of a log that began at `before`.
    async fn record_trim(self, log: LogId, before: Offset, to: Offset) -> Result<(), BrokerError> {
        let of = self.context.attached()?.describe_log(log);
        if to > before {
            let text = format!("deleted the offsets {before}..{to} in {of}");
            self.context.record_event(EventKind::Trim, text).await?;
        } else if !self.context.has_recorded_trim(log, to) {
            let text = format!("asked to delete the offsets before {to} in {of}, which were gone");
            self.context.record_repetition(EventKind::Trim, text).await?;
        }

        self.context.note_recorded_trim(log, to);
        Ok(())
    }

    /// Returns a new id for an idempotent producer, from any node. Its first epoch is 0. Does not wait for an
    /// election, because producers retry by themselves.
    ///
    /// # Errors
    /// [`BrokerError`]. An id that got lost on the way to its client is never given to another one.
    pub async fn init_producer(self) -> Result<ProducerId, BrokerError> {
        self.context.check_producer()?;
        match self.context.open()?.change_catalogue(MetaCommand::MintProducer, Duration::ZERO).await? {
            Outcome::ProducerMinted(producer) => Ok(producer),
            outcome => Err(BrokerError::of_refusal(&outcome)),
        }
    }
}

/// Returns the `current` generation of a channel, unless the client has `asked` for another one.
fn check_generation(asked: Option<Generation>, current: Generation) -> Result<Generation, BrokerError> {
    match asked.filter(|asked| *asked != current) {
        Some(asked) => Err(BrokerError::GenerationMismatch { asked, current }),
        None => Ok(current),
    }
}

fn is_active(channel: &Channel) -> bool {
    channel.state == ChannelState::Active
}

#[expect(clippy::wildcard_enum_match_arm, reason = "every other refusal keeps its own text")]
fn not_created(name: String, refusal: &Refusal) -> BrokerError {
    match refusal {
        Refusal::ChannelExists { .. } => BrokerError::ChannelExists { name },
        Refusal::ChannelBeingDeleted { .. } => {
            not_ready!("the name `{name}`, whose channel is being deleted,")
        }
        refusal => refusal.into(),
    }
}

/// The epoch base of a channel that is restored at `now`: the seconds since 2026. Nobody knows the last
/// leader epoch of a lost cluster, but it has had less than one election a second.
#[must_use]
pub fn epoch_base_at(now: TimestampMs) -> i32 {
    const YEAR_2026_MS: i64 = 1_767_225_600_000;
    /// Leaves space for 2^28 elections.
    const BASE_MAX: i32 = i32::MAX - (1 << 28);
    let seconds = now.get().saturating_sub(YEAR_2026_MS).max(0) / 1_000;
    i32::try_from(seconds).map_or(BASE_MAX, |seconds| seconds.min(BASE_MAX))
}

pub(crate) fn random_uuid(random: &dyn Random) -> Result<ChannelUuid, BrokerError> {
    const VERSION: u128 = 0xf << 76;
    const VARIANT: u128 = 0b11 << 62;
    let number = random
        .number()
        .map_err(|error| not_ready!("the random number generator of the operating system ({error})"))?;
    Ok(ChannelUuid((number & !VERSION & !VARIANT) | (4 << 76) | (0b10 << 62)))
}

// Cursors: durable named offsets of a log, stored by the raft group that carries the log.
//
// A cursor belongs to one generation of a channel. If the channel is created again, the cursors of
// its name are at the first offset of the new log.
impl Channels<'_> {
    /// Sets the cursor `name` of `log`, or deletes it if `offset` is `None`. Durable on a quorum on
    /// return.
    pub async fn set_cursor(
        self,
        log: LogId,
        name: String,
        offset: Option<Offset>,
    ) -> Result<(), BrokerError> {
        self.context.check_log(Operation::Read, log)?;
        let handle = self.context.open()?;
        let group = self.context.led_group(handle, log)?;
        // A raft entry cannot hold a longer text.
        if name.is_empty() || name.len() > TEXT_BYTES_MAX {
            return Err(invalid_request!("cursor name: 1 to 255 bytes are allowed"));
        }

        let existed = handle.readers().cursors_as_set(log).is_some_and(|all| all.contains_key(&name));
        let command = if let Some(offset) = offset {
            LogCommand::SetCursor { name: name.clone(), offset }
        } else {
            self.context.admit_changes(usize::from(existed)).await?;
            LogCommand::DeleteCursor { name: name.clone() }
        };

        match handle.submit(group, Command::Log { log, command }, self.context.limits().request).await? {
            Outcome::CursorSet { .. } => Ok(()),
            // The node's own cursors come and go with each batch that a mirror sends back.
            Outcome::CursorDeleted if self.context.actor().is_none() => Ok(()),
            Outcome::CursorDeleted => {
                let cursor = format!("cursor {} in {}", quoted(&name), handle.describe_log(log));
                if existed {
                    self.context.record_event(EventKind::Group, format!("deleted {cursor}")).await
                } else {
                    let text = format!("asked to delete {cursor}, which was gone");
                    self.context.record_repetition(EventKind::Group, text).await
                }
            }
            outcome => Err(BrokerError::of_outcome(log, &outcome)),
        }
    }

    /// Returns the cursors of `log`, or only the one called `name`. Includes every change that was
    /// acknowledged before the call.
    pub async fn cursors(self, log: LogId, name: Option<&str>) -> Result<Vec<CursorInfo>, BrokerError> {
        self.read_cursors(log, name, |handle| handle.readers().cursors(log)).await
    }

    /// As [`Channels::cursors`] for all names, but a cursor does not rise to the log start.
    ///
    /// # Errors
    /// As [`Channels::cursors`].
    pub async fn cursors_as_set(self, log: LogId) -> Result<Vec<CursorInfo>, BrokerError> {
        self.read_cursors(log, None, |handle| handle.readers().cursors_as_set(log)).await
    }

    /// As [`Channels::cursors`], with the positions that `read` returns.
    pub(crate) async fn read_cursors(
        self,
        log: LogId,
        name: Option<&str>,
        read: impl FnOnce(&NodeHandle) -> Option<BTreeMap<String, Offset>>,
    ) -> Result<Vec<CursorInfo>, BrokerError> {
        self.context.check_log(Operation::Describe, log)?;
        let handle = self.context.open()?;
        let group = self.context.led_group(handle, log)?;
        log_barrier(handle, group, log, self.context.limits().request).await?;
        let cursors = read(handle).ok_or_else(|| not_ready!("{log:#}"))?;
        let wanted = cursors.into_iter().filter(|(found, _)| name.is_none_or(|name| name == found));
        Ok(wanted.map(|(name, offset)| CursorInfo { name, offset }).collect())
    }
}

#[cfg(test)]
mod tests {
    use crate::test_node::TestNode;

    /// Regression: if the node was stopping, half of the completed changes were reported with an
    /// unknown outcome.
    #[tokio::test]
    async fn a_stopping_node_reports_a_completed_change() {
        let (_node, broker) = TestNode::start_with_broker().await;
        broker.begin_stop();
        for _ in 0..64 {
            assert_eq!(broker.until(broker.deadline(), |_| true).await, Ok(()));
        }
    }
}
