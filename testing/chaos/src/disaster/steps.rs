//! The steps of a history. Each changes the cluster and the model in the same way.
//!
//! A step repeats its request until it has taken effect, so the model never has to guess. A step
//! that finds nothing to act on does nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use fastrand::Rng;
use tidelog_client::{ChannelOptions, ChannelState, ClientError, NewChannel};
use tidelog_messages::access::{Acl, Effect, Operation, Principal, Resource, ResourceKind};
use tidelog_wire::ids::{LogId, Offset};

use super::check::check_running;
use super::kafka::retry;
use super::model::{BATCH_BYTES, Channel, Content, DIRTY_RATIO, Fact, GROUPS, PREFIXES, Reader};
use super::plan::{Feature, Plan, SETTINGS};
use super::world::{World, ensure_none};
use crate::cluster::ProcessSignal;
use crate::error::{ChaosError, Result};

/// So few names that channels are often created again.
const CHANNELS: [&str; 4] = ["orders", "payments", "positions", "visits"];
const USERS: [&str; 2] = ["shop", "audit"];
const CURSORS: [&str; 2] = ["mirror", "indexer"];
const PARTITIONS_MAX: usize = 3;
const PRODUCERS_MAX: usize = 3;
/// The timestamp of a record is this plus a unique number.
const FIRST_TIMESTAMP: i64 = 1_700_000_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Append,
    Create,
    Delete,
    AddPartition,
    Configure,
    SetDefault,
    Trim,
    Cursor,
    Commit,
    User,
    Permission,
    Read,
    Restart,
    Pause,
    Compact,
    Backup,
    DeleteBackup,
    Outage,
    Harm,
    WrongClock,
    ClockJump,
    MissingVolume,
    DamagedSegment,
    NodeDown,
    EnableKeys,
    RotateKeys,
}

/// The random steps with their weights, and the features that they need.
const WEIGHTS: [(Step, usize, Option<Feature>); 17] = [
    (Step::Append, 26, None),
    (Step::Create, 7, None),
    (Step::Delete, 3, Some(Feature::Deletions)),
    (Step::AddPartition, 3, None),
    (Step::Configure, 7, None),
    (Step::SetDefault, 5, Some(Feature::Defaults)),
    (Step::Trim, 3, Some(Feature::Trims)),
    (Step::Cursor, 6, Some(Feature::Cursors)),
    (Step::Commit, 7, Some(Feature::Commits)),
    (Step::User, 4, Some(Feature::Access)),
    (Step::Permission, 4, Some(Feature::Access)),
    (Step::Read, 3, None),
    (Step::Restart, 2, Some(Feature::Restart)),
    (Step::Backup, 8, None),
    (Step::DeleteBackup, 2, None),
    (Step::Outage, 2, Some(Feature::Outage)),
    (Step::Harm, 8, Some(Feature::Harm)),
];

impl Step {
    /// The steps that may run during a backup.
    pub(super) const CONCURRENT: [Self; 6] =
        [Self::Append, Self::Cursor, Self::Commit, Self::Create, Self::Delete, Self::AddPartition];

    fn is_in(self, plan: &Plan) -> bool {
        WEIGHTS
            .iter()
            .all(|(step, _, feature)| *step != self || feature.is_none_or(|feature| plan.has(feature)))
    }

    pub(super) fn random(rng: &mut Rng, plan: &Plan) -> Self {
        let allowed = WEIGHTS.iter().filter(|(step, ..)| step.is_in(plan));
        let lots: Vec<Self> =
            allowed.flat_map(|(step, weight, _)| std::iter::repeat_n(*step, *weight)).collect();
        rng.choice(lots).unwrap_or(Self::Append)
    }
}

impl World<'_> {
    pub(super) async fn take(&mut self, step: Step) -> Result<()> {
        if !self.site.store.is_available() && self.rng.u8(..5) == 0 {
            self.history.note("the store is available again");
            self.site.store.set_available(true)?;
        }
        if step.is_in(&self.plan) {
            Box::pin(self.dispatch(step)).await?;
        }
        self.model.record_moment();
        Ok(())
    }

    async fn dispatch(&mut self, step: Step) -> Result<()> {
        match (step, self.rng.choice(self.model.current_logs())) {
            (Step::Create, _) => self.create_random().await,
            (Step::SetDefault, _) => self.set_default().await,
            (Step::User, _) => self.change_user().await,
            (Step::Permission, _) => self.change_permission().await,
            (Step::Restart, _) => self.restart().await,
            (Step::Pause, _) => {
                self.pause().await;
                Ok(())
            }
            (Step::Backup, _) => {
                let count = if self.rng.u8(..4) == 0 { 4 } else { 0 };
                let during: Vec<Step> =
                    (0..count).filter_map(|_| self.rng.choice(Step::CONCURRENT)).collect();
                self.back_up(&during).await
            }
            (Step::Compact, _) => self.compact().await,
            (Step::DeleteBackup, _) => self.delete_backup().await,
            (Step::Outage, _) => {
                self.history.note("the store is unavailable");
                self.history.used(Feature::Outage);
                self.history.count("outages of the store");
                self.site.store.set_available(false)
            }
            (Step::Harm, _) => self.harm(),
            (Step::WrongClock, _) => Box::pin(self.wrong_clock()).await,
            (Step::ClockJump, _) => Box::pin(self.clock_jump()).await,
            (Step::MissingVolume, _) => Box::pin(self.missing_volume()).await,
            (Step::DamagedSegment, _) => Box::pin(self.damaged_segment()).await,
            (Step::NodeDown, _) => Box::pin(self.node_down()).await,
            (Step::EnableKeys, _) => Box::pin(self.begin_encryption()).await,
            (Step::RotateKeys, _) => Box::pin(self.rotate_keys()).await,
            (Step::Append, Some((channel, log))) => self.append_to(&channel, log).await,
            (Step::Delete, Some((channel, _))) => self.delete(&channel).await,
            (Step::AddPartition, Some((channel, _))) => self.add_partition(&channel).await,
            (Step::Configure, Some((channel, _))) => self.configure(&channel).await,
            (Step::Trim, Some((channel, log))) => self.trim(&channel, log).await,
            (Step::Cursor, Some((channel, log))) => self.move_cursor(&channel, log).await,
            (Step::Commit, Some((channel, log))) => self.commit(&channel, log).await,
            (Step::Read, Some((channel, log))) => self.read(&channel, log).await,
            (_, None) => Ok(()),
        }
    }

    /// The time in which retention and compaction make a pass.
    pub(super) fn maintenance_time(&self) -> Duration {
        Duration::from_secs(if self.plan.has(Feature::FrequentMaintenance) { 2 } else { 6 })
    }

    pub(super) async fn pause(&mut self) {
        self.history.note("pause");
        tokio::time::sleep(self.maintenance_time() * self.rng.u32(20..100) / 100).await;
    }

    /// Adds a producer, in place of the oldest one if there are enough.
    pub(super) async fn add_producer(&mut self) -> Result<()> {
        let producer = self.site.kafka.new_producer().await?;
        if !self.producer_ids.insert(producer.id) {
            return Err(ChaosError::broken(format!("two producers got the id and epoch {:?}", producer.id)));
        }
        self.producers.insert(0, producer);
        self.producers.truncate(PRODUCERS_MAX);
        Ok(())
    }

    /// Appends one to three batches. Together they have up to one and a half segments.
    pub(super) async fn append_to(&mut self, channel: &str, log: LogId) -> Result<()> {
        let settings = self.model.now.settings_of(channel);
        let count_max = if settings.contains_key(BATCH_BYTES) { 1 } else { 25 };
        for _ in 0..self.rng.u8(1..=3) {
            let count = self.rng.u8(1..=count_max);
            self.append_batch(channel, log, count).await?;
        }
        Ok(())
    }

    /// Notes the settings that count for a channel with records.
    fn note_settings(&mut self, channel: &str) {
        let settings = self.model.now.settings_of(channel);
        let used = SETTINGS.iter().filter(|(_, name, _)| *name != DIRTY_RATIO && settings.contains_key(name));
        self.history.features.extend(used.map(|(feature, ..)| *feature));
        if self.model.now.channels.get(channel).is_some_and(|own| own.settings.len() < settings.len()) {
            self.history.used(Feature::Defaults);
        }
    }

    pub(super) async fn append_batch(&mut self, channel: &str, log: LogId, count: u8) -> Result<()> {
        self.note_settings(channel);
        let records: Vec<Content> = (0..count).map(|_| self.new_record(channel)).collect();
        if self.producers.is_empty() {
            self.add_producer().await?;
        }

        // The model comes first, because the loss of the nodes may interrupt the request.
        let base = self.model.append(log, &records);
        self.history.note(&format!("append {} records to {channel} ({log}) at {base}", records.len()));

        let chosen = self.rng.usize(..self.producers.len());
        let mut acknowledged = self.send(chosen, channel, log, &records).await?;
        if acknowledged.is_none() {
            self.history.count("producers that needed a new id");
            self.producers.remove(chosen);
            self.add_producer().await?;
            acknowledged = self.send(0, channel, log, &records).await?;
        }
        if acknowledged != Some(base.cast_signed()) {
            let violation =
                format!("{channel} ends at {base}, but a new batch got the offset {acknowledged:?}");
            return Err(ChaosError::broken(violation));
        }
        Ok(())
    }

    async fn send(
        &mut self,
        producer: usize,
        channel: &str,
        log: LogId,
        records: &[Content],
    ) -> Result<Option<i64>> {
        let Some(producer) = self.producers.get_mut(producer) else { return Ok(None) };
        self.site.kafka.produce(producer, channel, log.partition, records).await
    }

    /// A record with one of a few keys. One in twelve is a tombstone.
    pub(super) fn new_record(&mut self, channel: &str) -> Content {
        let number = self.unique();
        let key = self.rng.u8(..12);
        let marker = self.site.kafka.marker;
        // Most keys have no marker, so encrypted records replace plain ones.
        let key = Some(Bytes::from(format!("key-{key}{}", if key < 3 { marker } else { "" })));
        let value = format!("{channel}-{number:06} ").repeat(self.rng.usize(1..140)) + marker;
        let value = (self.rng.u8(..12) > 0).then(|| value.into());
        Content { timestamp: FIRST_TIMESTAMP + i64::from(number), key, value }
    }

    async fn create_random(&mut self) -> Result<()> {
        let free: Vec<_> =
            CHANNELS.iter().filter(|name| !self.model.now.channels.contains_key(**name)).collect();
        let Some(name) = self.rng.choice(free) else { return Ok(()) };
        let mut settings = self.plan.settings(&mut self.rng);
        settings.retain(|(name, _)| *name == DIRTY_RATIO || self.rng.u8(..4) == 0);
        let replicas =
            (self.rng.bool() && self.site.nodes.len() > 1 && self.uses(Feature::OneReplica)).then_some(1);
        let partitions = self.rng.u32(1..=2);
        self.create_with(name, partitions, replicas, &settings).await
    }

    pub(super) async fn create(
        &mut self,
        name: &str,
        partitions: u32,
        settings: &[(&str, &str)],
    ) -> Result<()> {
        self.create_with(name, partitions, None, settings).await
    }

    pub(super) async fn create_with(
        &mut self,
        name: &str,
        partitions: u32,
        replicas: Option<u32>,
        settings: &[(&str, &str)],
    ) -> Result<()> {
        self.history.note(&format!(
            "create {name} with {partitions} partitions, {replicas:?} replicas and {settings:?}"
        ));

        let settings: Vec<(String, String)> =
            settings.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        let client = &self.site.client;
        let known = self.model.logs.keys().map(|log| log.generation).max();
        let generation = retry("creates a channel", async || {
            let new = NewChannel { name: name.to_owned(), partitions, replicas, segment_bytes: None };
            let options = ChannelOptions { settings: settings.clone(), ..ChannelOptions::default() };
            match client.admin().create_channel_with(new, options).await {
                Ok((generation, _)) => Ok(generation),
                // An earlier attempt may have created it.
                Err(error) => match client.channel(name).await {
                    Ok(info) if Some(info.generation) > known => Ok(info.generation),
                    Ok(_) | Err(_) => Err(error),
                },
            }
        })
        .await?;

        let channel = Channel { generation, settings: settings.into_iter().collect(), logs: BTreeMap::new() };
        self.model.now.channels.insert(name.to_owned(), channel);
        self.learn_logs(name, partitions).await
    }

    /// Adds the new logs of a channel to the model. They continue the offsets and the cursors of an
    /// earlier channel with this name.
    async fn learn_logs(&mut self, name: &str, partitions: u32) -> Result<()> {
        let Some(channel) = self.model.now.channels.get_mut(name) else { return Ok(()) };
        let info = retry("opens new logs", async || {
            let info = self.site.client.channel(name).await.map_err(|error| error.to_string())?;
            let is_new =
                info.generation == channel.generation && info.partitions.len().try_into() == Ok(partitions);
            if is_new && info.state == ChannelState::Active { Ok(info) } else { Err(format!("{info:?}")) }
        })
        .await?;

        for id in info.partitions.iter().map(|partition| partition.log).skip(channel.logs.len()) {
            let (log, records) = self.site.read_log(name, id).await?;
            if !records.is_empty() {
                return Err(ChaosError::broken(format!("the new log {id} of {name} has records")));
            }
            channel.logs.insert(id.partition, log);
        }

        self.model.record_moment();
        Ok(())
    }

    pub(super) async fn delete(&mut self, name: &str) -> Result<()> {
        let Some(channel) = self.model.now.channels.remove(name) else { return Ok(()) };
        self.history.used(Feature::Deletions);
        self.history.note(&format!("delete {name}"));

        let client = &self.site.client;
        retry("deletes a channel", async || {
            match client.admin().delete_channel(name, Some(channel.generation)).await {
                Ok(_) => Ok(()),
                // An earlier attempt may have deleted it.
                Err(_) if matches!(client.channel(name).await, Err(ClientError::UnknownChannel { .. })) => {
                    Ok(())
                }
                Err(error) => Err(error),
            }
        })
        .await?;
        self.model.record_moment();
        Ok(())
    }

    async fn add_partition(&mut self, name: &str) -> Result<()> {
        let count = self.model.now.channels.get(name).map(|channel| channel.logs.len() + 1);
        let Some(count) = count.filter(|count| *count <= PARTITIONS_MAX) else { return Ok(()) };
        self.history.note(&format!("give {name} {count} partitions"));

        let client = &self.site.client;
        let partitions = u32::try_from(count).unwrap_or_default();
        retry("adds a partition", async || {
            match client.admin().configure_channel(name, Some(partitions), Vec::new(), Vec::new()).await {
                Err(_) if client.channel(name).await.is_ok_and(|it| it.partitions.len() == count) => Ok(()),
                done => done,
            }
        })
        .await?;
        self.learn_logs(name, partitions).await
    }

    /// Sets a setting, or resets it if the channel has it.
    async fn configure(&mut self, name: &str) -> Result<()> {
        let Some(channel) = self.model.now.channels.get_mut(name) else { return Ok(()) };
        let settings = self.plan.settings(&mut self.rng);
        let Some((setting, value)) = self.rng.choice(settings) else { return Ok(()) };
        let value = channel.settings.remove(setting).is_none().then(|| value.to_owned());
        channel.settings.extend(value.clone().map(|value| (setting.to_owned(), value)));
        self.set(name, setting, value).await
    }

    /// Sets a default, or resets it if the prefix has it.
    async fn set_default(&mut self) -> Result<()> {
        let prefix = self.rng.choice(PREFIXES).unwrap_or_default();
        let settings = self.plan.settings(&mut self.rng);
        let Some((setting, value)) = self.rng.choice(settings) else { return Ok(()) };
        let facts = &mut self.model.now.facts;
        let fact = Fact::Default(prefix, setting.to_owned());
        let value = facts.remove(&fact).is_none().then(|| value.to_owned());
        facts.extend(value.clone().map(|value| (fact, value)));
        self.set(&format!("{prefix}*"), setting, value).await
    }

    async fn set(&mut self, name: &str, setting: &str, value: Option<String>) -> Result<()> {
        self.history.note(&format!("set {setting} of {name} to {value:?}"));
        let reset = Vec::from_iter(value.is_none().then(|| setting.to_owned()));
        let set = Vec::from_iter(value.map(|value| (setting.to_owned(), value)));
        let client = &self.site.client;
        retry("changes a setting", async || {
            client.admin().configure_channel(name, None, set.clone(), reset.clone()).await
        })
        .await
    }

    /// A random offset that retention cannot have removed, up to the end of the log.
    fn random_offset(&mut self, log: LogId) -> u64 {
        let first = self.model.logs.get(&log).map_or(0, |written| written.removable);
        let end = self.model.log_mut(log).map_or(first, |log| log.end);
        if self.rng.bool() { end } else { self.rng.u64(first.min(end)..=end) }
    }

    async fn trim(&mut self, channel: &str, log: LogId) -> Result<()> {
        if self.model.logs.get(&log).is_some_and(|written| written.is_compacted) {
            return Ok(());
        }

        let to = self.random_offset(log).min(self.random_offset(log));
        self.history.used(Feature::Trims);
        self.history.note(&format!("trim {channel} ({log}) to {to}"));
        retry("trims a log", async || self.site.client.admin().trim(channel, log, Offset(to)).await).await?;
        if let Some(log) = self.model.log_mut(log) {
            log.start = to;
        }
        Ok(())
    }

    async fn move_cursor(&mut self, channel: &str, log: LogId) -> Result<()> {
        let name = self.rng.choice(CURSORS).unwrap_or_default();
        let offset = self.random_offset(log);
        let offset = (self.rng.u8(..5) > 0).then_some(offset);
        self.history.used(Feature::Cursors);
        self.history.note(&format!("set the cursor {name} of {channel} ({log}) to {offset:?}"));

        let client = &self.site.client;
        retry("sets a cursor", async || match offset {
            Some(offset) => client.set_cursor(channel, log, name, Offset(offset)).await,
            None => client.delete_cursor(channel, log, name).await,
        })
        .await?;

        if let Some(log) = self.model.log_mut(log) {
            let reader = Reader::Cursor(name.to_owned());
            log.positions.remove(&reader);
            log.positions.extend(offset.map(|offset| (reader, (offset, String::new()))));
        }
        Ok(())
    }

    async fn commit(&mut self, channel: &str, log: LogId) -> Result<()> {
        let group = self.rng.choice(GROUPS).unwrap_or_default();
        let offset = self.random_offset(log);
        let metadata = format!("note-{}", self.unique());
        self.history.used(Feature::Commits);
        self.history.note(&format!("commit ({offset}, {metadata:?}) for {group} in {channel} ({log})"));
        self.site.kafka.commit(group, channel, log.partition, offset, metadata.clone()).await?;
        if let Some(log) = self.model.log_mut(log) {
            log.positions.insert(Reader::Group(group.to_owned()), (offset, metadata));
        }
        Ok(())
    }

    async fn change_user(&mut self) -> Result<()> {
        let user = self.rng.choice(USERS).unwrap_or_default();
        let fact = Fact::Password(user.to_owned());
        if self.model.now.facts.contains_key(&fact) && self.rng.u8(..3) == 0 {
            self.history.note(&format!("remove the user {user}"));
            let principal = Principal::User(user.to_owned()).to_string();
            let is_of_user = |it: &Fact| {
                *it == fact
                    || matches!(it, Fact::Rule(key) if key.effect == Effect::Allow && key.principal.to_string() == principal)
            };
            self.model.now.facts.retain(|fact, _| !is_of_user(fact));
            return retry("removes a user", async || self.site.client.admin().remove_user(user).await).await;
        }

        let password = format!("password-{}", self.unique());
        self.history.used(Feature::Access);
        self.history.note(&format!("give the user {user} the {password}"));
        self.passwords.insert(0, (user.to_owned(), password.clone()));
        self.model.now.facts.insert(fact, password.clone());
        self.site.set_password(user, &password).await
    }

    /// Adds a permission or a denial, or withdraws it if it exists.
    async fn change_permission(&mut self) -> Result<()> {
        let principal = Principal::User(self.rng.choice(USERS).unwrap_or_default().to_owned());
        let name = self.rng.choice(["orders", "p*"]).unwrap_or_default().to_owned();
        let resource = Resource { kind: ResourceKind::Channel, name };
        let rule = if self.rng.bool() { Acl::allow } else { Acl::deny };
        let acl = rule(principal, resource, [Operation::Read].into());
        let fact = Fact::Rule(acl.key());
        let is_new = self.model.now.facts.remove(&fact).is_none();
        self.history.note(&format!("{} {fact:?}", if is_new { "add" } else { "withdraw" }));
        self.model.now.facts.extend(is_new.then(|| (fact, Operation::list_text(&acl.operations))));

        let client = &self.site.client;
        retry("changes a permission", async || {
            if is_new {
                client.admin().add_rule(acl.clone()).await
            } else {
                client.admin().withdraw(acl.clone()).await
            }
        })
        .await
    }

    pub(super) async fn read_all(&mut self) -> Result<()> {
        for (channel, log) in self.model.current_logs() {
            self.read(&channel, log).await?;
        }
        Ok(())
    }

    /// Reads a log, unless its only copy may be out of reach.
    pub(super) async fn read(&mut self, channel: &str, id: LogId) -> Result<()> {
        if self.model.may_lack_records(id) || !self.site.store.is_available() {
            return Ok(());
        }

        self.history.note(&format!("read {channel} ({id})"));
        let (log, records) = self.site.read_log(channel, id).await?;
        self.model.record_moment();

        let written =
            self.model.logs.get(&id).map_or(0, |written| written.records.range(log.start..).count());
        if records.len() < written {
            self.history.count("reads of a log that compaction has shortened");
        }
        ensure_none(check_running(&self.model, channel, id, &log, &records))
    }

    async fn restart(&mut self) -> Result<()> {
        let node = self.rng.choice(&self.site.nodes).copied().unwrap_or_default();
        let how = if self.rng.bool() { ProcessSignal::Kill } else { ProcessSignal::Terminate };
        self.history.note(&format!("restart node {node} ({how:?})"));
        self.history.used(Feature::Restart);
        self.history.count("restarts of a node");
        self.site.cluster.end(&[node], how).await?;
        self.site.resume(&[node]).await
    }
}
