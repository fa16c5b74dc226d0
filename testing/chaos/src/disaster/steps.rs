//! The steps of a history. Each changes the cluster and the model in the same way.
//!
//! A step repeats its request until it has taken effect, so the model never has to guess. A step
//! that finds nothing to act on does nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use fastrand::Rng;
use tidelog_client::{ChannelOptions, ChannelState, ClientError, NewChannel};
use tidelog_wire::access::{Acl, Operation, Principal, Resource, ResourceKind};
use tidelog_wire::ids::{LogId, Offset};

use super::check::check_running;
use super::kafka::patiently;
use super::model::{
    BATCH_BYTES, Channel, Content, DEFAULTS, DIRTY_RATIO, Fact, GROUPS, LOCAL_RETENTION_MS, POLICY,
    RETENTION_MS, RETENTION_RECORDS, Reader,
};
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
}

/// The random steps with their weights.
const WEIGHTS: [(Step, usize); 17] = [
    (Step::Append, 26),
    (Step::Create, 7),
    (Step::Delete, 3),
    (Step::AddPartition, 3),
    (Step::Configure, 7),
    (Step::SetDefault, 2),
    (Step::Trim, 3),
    (Step::Cursor, 6),
    (Step::Commit, 7),
    (Step::User, 4),
    (Step::Permission, 4),
    (Step::Read, 3),
    (Step::Restart, 2),
    (Step::Backup, 8),
    (Step::DeleteBackup, 2),
    (Step::Outage, 2),
    (Step::Harm, 8),
];

impl Step {
    /// The steps that may run during a backup.
    pub(super) const CONCURRENT: [Self; 6] =
        [Self::Append, Self::Cursor, Self::Commit, Self::Create, Self::Delete, Self::AddPartition];

    /// `has_faults`: the step may be a fault of the store.
    pub(super) fn random(rng: &mut Rng, has_faults: bool) -> Self {
        let allowed =
            WEIGHTS.iter().filter(|(step, _)| has_faults || !matches!(step, Self::Outage | Self::Harm));
        let lots: Vec<Self> =
            allowed.flat_map(|(step, weight)| std::iter::repeat_n(*step, *weight)).collect();
        rng.choice(lots).unwrap_or(Self::Append)
    }
}

impl World<'_> {
    pub(super) async fn take(&mut self, step: Step) -> Result<()> {
        if !self.site.store.is_available() && self.rng.u8(..5) == 0 {
            self.history.note("the store is available again");
            self.site.store.set_available(true)?;
        }
        Box::pin(self.dispatch(step)).await?;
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
                self.history.note("pause");
                tokio::time::sleep(Duration::from_millis(self.rng.u64(1000..6000))).await;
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
                self.history.count("outages of the store");
                self.site.store.set_available(false)
            }
            (Step::Harm, _) => self.harm(),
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
        for _ in 0..self.rng.u8(1..=3) {
            let records: Vec<Content> = (0..self.rng.u8(1..=25)).map(|_| self.new_record(channel)).collect();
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
        let batch = producer.batch(channel, log.partition, records)?;
        self.site.kafka.produce(channel, log.partition, batch).await
    }

    /// A record with one of a few keys. One in twelve is a tombstone.
    fn new_record(&mut self, channel: &str) -> Content {
        let number = self.unique();
        let key = Some(Bytes::from(format!("key-{}", self.rng.u8(..12))));
        let value = format!("{channel}-{number:06} ").repeat(self.rng.usize(1..140));
        let value = (self.rng.u8(..12) > 0).then(|| value.into());
        Content { timestamp: FIRST_TIMESTAMP + i64::from(number), key, value }
    }

    async fn create_random(&mut self) -> Result<()> {
        let free: Vec<_> =
            CHANNELS.iter().filter(|name| !self.model.now.channels.contains_key(**name)).collect();
        let Some(name) = self.rng.choice(free) else { return Ok(()) };
        let settings: &[(&str, &str)] = match self.rng.u8(..8) {
            0 => &[(POLICY, "compact"), (DIRTY_RATIO, "0.01")],
            1 => &[(POLICY, "compact,delete"), (DIRTY_RATIO, "0.01")],
            2 => &[(RETENTION_RECORDS, "40")],
            3 => &[(LOCAL_RETENTION_MS, "500")],
            _ => &[],
        };
        let partitions = self.rng.u32(1..=2);
        self.create(name, partitions, settings).await
    }

    pub(super) async fn create(
        &mut self,
        name: &str,
        partitions: u32,
        settings: &[(&str, &str)],
    ) -> Result<()> {
        self.history.note(&format!("create {name} with {partitions} partitions and {settings:?}"));
        let settings: Vec<(String, String)> =
            settings.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        let (client, known) = (&self.site.client, self.model.logs.keys().map(|log| log.generation).max());
        let generation = patiently("creates a channel", async || {
            let new = NewChannel { name: name.to_owned(), partitions, replicas: None, segment_bytes: None };
            let options = ChannelOptions { settings: settings.clone(), ..ChannelOptions::default() };
            match client.create_channel_with(new, options).await {
                Ok((generation, _)) => Ok(generation),
                // An earlier attempt may have created it.
                Err(error) => client
                    .channel(name)
                    .await
                    .ok()
                    .map(|it| it.generation)
                    .filter(|it| Some(*it) > known)
                    .ok_or(error),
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
        let info = patiently("opens new logs", async || {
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
        self.history.note(&format!("delete {name}"));
        let client = &self.site.client;
        patiently("deletes a channel", async || {
            match client.delete_channel(name, Some(channel.generation)).await {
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
        let (client, partitions) = (&self.site.client, u32::try_from(count).unwrap_or_default());
        patiently("adds a partition", async || {
            match client.configure_channel(name, Some(partitions), Vec::new(), Vec::new()).await {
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
        let (setting, value) = match self.rng.u8(..7) {
            0 | 1 if !channel.is_compacted() => (RETENTION_RECORDS, self.rng.u32(10..80)),
            2 if !channel.is_compacted() => (RETENTION_MS, 5000),
            3 | 4 => (LOCAL_RETENTION_MS, 500),
            _ => (BATCH_BYTES, self.rng.u32(500_000..1_000_000)),
        };
        let value = channel.settings.remove(setting).is_none().then(|| value.to_string());
        channel.settings.extend(value.clone().map(|value| (setting.to_owned(), value)));
        self.set(name, setting, value).await
    }

    async fn set_default(&mut self) -> Result<()> {
        let value = self.rng.u32(500_000..1_000_000).to_string();
        self.model.now.facts.insert(Fact::Default(BATCH_BYTES.to_owned()), value.clone());
        self.set(DEFAULTS, BATCH_BYTES, Some(value)).await
    }

    async fn set(&mut self, name: &str, setting: &str, value: Option<String>) -> Result<()> {
        self.history.note(&format!("set {setting} of {name} to {value:?}"));
        let reset = Vec::from_iter(value.is_none().then(|| setting.to_owned()));
        let set = Vec::from_iter(value.map(|value| (setting.to_owned(), value)));
        let client = &self.site.client;
        patiently("changes a setting", async || {
            client.configure_channel(name, None, set.clone(), reset.clone()).await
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
        if self.model.now.channels.get(channel).is_some_and(Channel::is_compacted) {
            return Ok(());
        }
        let to = self.random_offset(log).min(self.random_offset(log));
        self.history.note(&format!("trim {channel} ({log}) to {to}"));
        patiently("trims a log", async || self.site.client.trim(channel, log, Offset(to)).await).await?;
        if let Some(log) = self.model.log_mut(log) {
            log.start = to;
        }
        Ok(())
    }

    async fn move_cursor(&mut self, channel: &str, log: LogId) -> Result<()> {
        let name = self.rng.choice(CURSORS).unwrap_or_default();
        let offset = Some(self.random_offset(log)).filter(|_| self.rng.u8(..5) > 0);
        self.history.note(&format!("set the cursor {name} of {channel} ({log}) to {offset:?}"));
        let client = &self.site.client;
        patiently("sets a cursor", async || match offset {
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
        let commit = (self.random_offset(log), format!("note-{}", self.unique()));
        self.history.note(&format!("commit {commit:?} for {group} in {channel} ({log})"));
        self.site.kafka.commit(group, (channel, log.partition), commit.clone()).await?;
        if let Some(log) = self.model.log_mut(log) {
            log.positions.insert(Reader::Group(group.to_owned()), commit);
        }
        Ok(())
    }

    async fn change_user(&mut self) -> Result<()> {
        let user = self.rng.choice(USERS).unwrap_or_default();
        let fact = Fact::Password(user.to_owned());
        if self.model.now.facts.contains_key(&fact) && self.rng.u8(..3) == 0 {
            self.history.note(&format!("remove the user {user}"));
            let principal = Principal::User(user.to_owned()).to_string();
            let is_of_user =
                |it: &Fact| *it == fact || matches!(it, Fact::Permission(of, _) if *of == principal);
            self.model.now.facts.retain(|fact, _| !is_of_user(fact));
            return patiently("removes a user", async || self.site.client.remove_user(user).await).await;
        }
        let password = format!("password-{}", self.unique());
        self.history.note(&format!("give the user {user} the {password}"));
        self.passwords.insert(0, (user.to_owned(), password.clone()));
        self.model.now.facts.insert(fact, password.clone());
        self.site.set_password(user, &password).await
    }

    /// Adds a permission, or withdraws it if it exists.
    async fn change_permission(&mut self) -> Result<()> {
        let principal = Principal::User(self.rng.choice(USERS).unwrap_or_default().to_owned());
        let name = self.rng.choice(["orders", "p*"]).unwrap_or_default().to_owned();
        let resource = Resource { kind: ResourceKind::Channel, name };
        let fact = Fact::Permission(principal.to_string(), resource.to_string());
        let acl = Acl { principal, resource, operations: [Operation::Read].into() };
        let is_new = self.model.now.facts.remove(&fact).is_none();
        self.history.note(&format!("{} {fact:?}", if is_new { "add" } else { "withdraw" }));
        self.model.now.facts.extend(is_new.then(|| (fact, Operation::list_text(&acl.operations))));
        let client = &self.site.client;
        patiently("changes a permission", async || {
            if is_new { client.allow(acl.clone()).await } else { client.withdraw(acl.clone()).await }
        })
        .await
    }

    /// Reads a log, unless its only copy may be out of reach.
    pub(super) async fn read(&mut self, channel: &str, id: LogId) -> Result<()> {
        if self.model.may_lack_records(id) || !self.site.store.is_available() {
            return Ok(());
        }
        self.history.note(&format!("read {channel} ({id})"));
        let (log, records) = self.site.read_log(channel, id).await?;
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
        self.history.count("restarts of a node");
        self.site.restart(node, how).await
    }
}
