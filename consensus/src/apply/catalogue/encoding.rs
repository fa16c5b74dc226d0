//! The encoding of the catalogue in a checkpoint of the meta group.
//!
//! Derived collections (names in use, number of logs on each group) are not stored; decoding builds
//! them again. Decoding rejects an inconsistent catalogue.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidelog_wire::access::{Acl, Operations, Principal, Resource, UserKeys};
use tidelog_wire::encode_struct;
use tidelog_wire::fields::{Field, FieldReader, FieldWriter, MalformedField};
use tidelog_wire::ids::{Generation, GroupId, NodeId};
use tidelog_wire::limits::CHANNEL_NAME_BYTES_MAX;

use super::channel::{Channel, ChannelState};
use super::defaults::{DEFAULTS_MAX, check_beginning};
use super::group_placement::{GroupPlacement, Replica, ReportedMembers, UNBOUND};
use super::{
    ACLS_MAX, CHANNELS_MAX, Catalogue, ENDED_GENERATIONS_MAX, EndedGeneration, GROUPS_MAX,
    INCARNATIONS_RETIRED_MAX, NODES_MAX, Node, PARTITIONS_PER_CHANNEL_MAX, USERS_MAX, check_acl, check_user,
};
use crate::entry::{Ends, MEMBERS_MAX, Settings, items};

/// Format version of a machine's state in a checkpoint.
pub(in crate::apply) const STATE_VERSION: u16 = 1;
/// The format version of states that only apply version 3 and later produce. So an older release
/// never sees it.
pub(in crate::apply) const STATE_VERSION_ENDS: u16 = 2;
/// The same for apply version 4.
const STATE_VERSION_DEFAULTS: u16 = 3;
/// The same for apply version 5.
const STATE_VERSION_CHAINS: u16 = 4;
/// Maximum number of replicas of one group in a checkpoint, including those that are to leave.
const REPLICAS_MAX: usize = 4 * MEMBERS_MAX;

/// Marks the state in a checkpoint as a catalogue.
pub(super) const KIND_CATALOGUE: u8 = 1;

encode_struct! {
    Node { state, incarnation, record }
    GroupPlacement {
        replication,
        genesis_version,
        genesis: sorted MEMBERS_MAX,
        replicas: map REPLICAS_MAX,
        reported,
    }
    Replica { node, incarnation, want }
    ReportedMembers {
        index,
        voters: sorted MEMBERS_MAX,
        outgoing: sorted MEMBERS_MAX,
        learners: sorted MEMBERS_MAX,
    }
    EndedGeneration { name: text CHANNEL_NAME_BYTES_MAX, last_epoch }
}

impl Catalogue {
    /// Encodes the catalogue, little-endian. Texts and lists are as in [`crate::entry::encode`].
    ///
    /// | field             | size | meaning                                                       |
    /// |-------------------|-----:|---------------------------------------------------------------|
    /// | `version`         |    2 | 4 with all fields, 3 without `chains`, 2 also without `defaults`, 1 without the last seven; a reader refuses every value it does not know |
    /// | `kind`            |    1 | 1, a catalogue                                                |
    /// | reserved          |    1 | zero, enforced                                                |
    /// | `next_generation` |    8 | never decreases                                               |
    /// | `next_producer`   |    8 | never decreases                                               |
    /// | `next_group`      |    8 | never decreases                                               |
    /// | `next_replica`    |    8 | never decreases                                               |
    /// | `epoch_floor`     |    4 | highest last leader epoch of the ended generations that are no longer listed |
    /// | `origin`        |   16 | incarnation of the first registered node; 0 before            |
    /// | `retired`         | list | incarnation (16), ascending                                   |
    /// | `nodes`           | list | node (8), state (1), incarnation (16), optional node record as in entries; ascending by node |
    /// | `groups`          | list | group (8), replication (4), first apply version (2), list genesis of: replica (8), node (8); list replicas of: replica (8), node (8), incarnation (16), want (1); optional report: index (8), lists of replica (8): voters, outgoing, learners; all ascending, the meta group first |
    /// | `channels`        | list | generation (8), text name, uuid (16), state (1), segment bytes (8), epoch base (4), last epoch (4), end of inherited producer ids (8), list of groups (8) by partition, list owing of groups (8) ascending; ascending by generation |
    /// | `ended`           | list | generation (8), text name, last epoch (4); ascending by generation, no current channel |
    /// | `channel_ends`    | list | since version 2: generation (8), list of: partition (4), end as in entries; ascending by generation |
    /// | `ends`            | list | since version 2: order (8), text name, list of: partition (4), end as in entries; ascending by order |
    /// | `settings`        | list | since version 2: generation (8), settings as in entries; ascending by generation |
    /// | `users`           | list | since version 2: text name, keys as in entries; ascending by name |
    /// | `acls`            | list | since version 2: rule as in entries; ascending by principal, then by resource |
    /// | `defaults`        | list | since version 3: text beginning of names, settings as in entries, not empty; ascending by beginning |
    /// | `chains`          | list | since version 4: generation (8), list of: partition (4), chain (8), not empty; ascending by generation |
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = FieldWriter::new();
        let version = self.state_version();
        out.put(&version).put(&[KIND_CATALOGUE, 0]);
        out.put(&self.next_generation).put(&self.next_producer).put(&self.next_group).put(&self.next_replica);
        out.put(&self.epoch_floor).put(&self.origin.unwrap_or(UNBOUND));
        out.set(&self.retired, items(INCARNATIONS_RETIRED_MAX)).map(&self.nodes, items(NODES_MAX));
        out.map(&self.groups, items(GROUPS_MAX));
        out.each(self.channels.values(), items(CHANNELS_MAX), |out, channel| channel.write(out));
        out.map(&self.ended, ENDED_GENERATIONS_MAX);
        if version >= STATE_VERSION_ENDS {
            self.write_of_channels(&mut out, |channel| &channel.ends, Ends::is_empty);
            out.put(self.ends.as_ref());
            self.write_of_channels(&mut out, |channel| &channel.settings, Settings::is_empty);
            out.map(&self.users, items(USERS_MAX));
            out.map(&self.acls, items(ACLS_MAX));
        }
        if version >= STATE_VERSION_DEFAULTS {
            out.map(&self.defaults, items(DEFAULTS_MAX));
        }
        if version >= STATE_VERSION_CHAINS {
            self.write_of_channels(&mut out, |channel| &channel.chains, BTreeMap::is_empty);
        }
        out.into_bytes()
    }

    /// Writes one part of each channel that has it.
    fn write_of_channels<T: Field>(
        &self,
        out: &mut FieldWriter,
        part: impl Fn(&Channel) -> &T,
        is_empty: impl Fn(&T) -> bool,
    ) {
        let all: Vec<_> = self.channels.values().filter(|channel| !is_empty(part(channel))).collect();
        out.each(all.into_iter(), items(CHANNELS_MAX), |out, channel| {
            out.put(&channel.generation).put(part(channel));
        });
    }

    /// The oldest version that has all fields of this state.
    fn state_version(&self) -> u16 {
        if self.channels.values().any(|channel| !channel.chains.is_empty()) {
            return STATE_VERSION_CHAINS;
        }
        if !self.defaults.is_empty() {
            return STATE_VERSION_DEFAULTS;
        }
        let is_new = |channel: &Channel| {
            !channel.ends.is_empty() || !channel.settings.is_empty() || channel.is_growing()
        };
        let has_access = !self.users.is_empty() || !self.acls.is_empty();
        let newer = has_access || !self.ends.is_empty() || self.channels.values().any(is_new);
        if newer { STATE_VERSION_ENDS } else { STATE_VERSION }
    }

    /// Decodes the bytes of [`Catalogue::encode`].
    ///
    /// # Errors
    /// The invalid field. An unknown version is one.
    pub fn decode(bytes: &[u8]) -> Result<Self, MalformedField> {
        let mut from = FieldReader::new(bytes);
        let version: u16 = from.get("version")?;
        if !(STATE_VERSION..=STATE_VERSION_CHAINS).contains(&version) {
            return Err(MalformedField { field: "version", problem: "not one that this release reads" });
        }
        from.only("kind", [KIND_CATALOGUE, 0])?;
        let mut catalogue = Self::genesis(&[], &[]);
        catalogue.next_generation = from.get("next_generation")?;
        catalogue.next_producer = from.get("next_producer")?;
        catalogue.next_group = from.get("next_group")?;
        catalogue.next_replica = from.get("next_replica")?;
        catalogue.epoch_floor = from.get("epoch_floor")?;
        catalogue.origin = Some(from.get("origin")?).filter(|origin| *origin != UNBOUND);
        catalogue.retired = from.set("retired", items(INCARNATIONS_RETIRED_MAX))?;
        catalogue.nodes = from.map("nodes", items(NODES_MAX))?;
        catalogue.groups = from.map("groups", items(GROUPS_MAX))?;
        catalogue.check_placement()?;
        let channels: Vec<Channel> = from.list("channels", items(CHANNELS_MAX))?;
        if !channels.is_sorted_by(|before, after| before.generation < after.generation) {
            return Err(MalformedField { field: "channels", problem: "not in ascending order" });
        }
        for channel in channels {
            catalogue.admit(channel)?;
        }
        for (generation, channel) in from.map("ended", ENDED_GENERATIONS_MAX)? {
            if !catalogue.was_minted(generation) || catalogue.channels.contains_key(&generation) {
                return Err(MalformedField { field: "ended", problem: "a generation that has not ended" });
            }
            catalogue.remember(generation, channel);
        }
        if version >= STATE_VERSION_ENDS {
            catalogue.read_of_channels(
                &mut from,
                "channel_ends",
                |channel| &mut channel.ends,
                Ends::is_empty,
            )?;
            catalogue.ends = Arc::new(from.get("ends")?);
            catalogue.read_of_channels(
                &mut from,
                "settings",
                |channel| &mut channel.settings,
                Settings::is_empty,
            )?;
            catalogue.read_access(&mut from)?;
        }
        if version >= STATE_VERSION_DEFAULTS {
            catalogue.read_defaults(&mut from)?;
        }
        if version >= STATE_VERSION_CHAINS {
            catalogue.read_of_channels(
                &mut from,
                "chains",
                |channel| &mut channel.chains,
                BTreeMap::is_empty,
            )?;
        }
        from.end()?;
        if version != catalogue.state_version() {
            return Err(MalformedField { field: "version", problem: "not the one that its fields need" });
        }
        Ok(catalogue)
    }

    fn check_placement(&mut self) -> Result<(), MalformedField> {
        let is_other = |(id, node): (&NodeId, &Node)| {
            let record = node.record.as_ref();
            record.is_some_and(|record| record.node != *id || record.incarnation != node.incarnation)
        };
        if self.nodes.iter().any(is_other) {
            return Err(MalformedField { field: "record", problem: "of another node or data directory" });
        }
        let wrong = |problem| Err(MalformedField { field: "groups", problem });
        if !self.groups.contains_key(&GroupId::META) {
            return wrong("the meta group is not among them");
        }
        for (group, placement) in &self.groups {
            let members =
                placement.replicas.keys().chain(placement.genesis.iter().map(|(replica, _)| replica));
            if *group >= self.next_group || members.into_iter().any(|id| *id >= self.next_replica) {
                return wrong("an id that was never assigned");
            }
            if placement.replicas.values().any(|replica| !self.nodes.contains_key(&replica.node)) {
                return wrong("a replica on an unknown node");
            }
        }
        self.load = self.data_groups().map(|group| (group, 0)).collect();
        Ok(())
    }

    /// Reads one part of each channel that has it.
    fn read_of_channels<T: Field>(
        &mut self,
        from: &mut FieldReader<'_>,
        field: &'static str,
        part: impl Fn(&mut Channel) -> &mut T,
        is_empty: impl Fn(&T) -> bool,
    ) -> Result<(), MalformedField> {
        let channels = Arc::make_mut(&mut self.channels);
        for (generation, value) in from.map::<Generation, T>(field, items(CHANNELS_MAX))? {
            match channels.get_mut(&generation).filter(|_| !is_empty(&value)) {
                Some(channel) => *part(channel) = value,
                None => return Err(MalformedField { field, problem: "of an unknown channel, or empty" }),
            }
        }
        Ok(())
    }

    fn read_access(&mut self, from: &mut FieldReader<'_>) -> Result<(), MalformedField> {
        let users: BTreeMap<String, UserKeys> = from.map("users", items(USERS_MAX))?;
        let acls: BTreeMap<(Principal, Resource), _> = from.map("acls", items(ACLS_MAX))?;
        let rule = |((principal, resource), operations): (&(Principal, Resource), &Operations)| Acl {
            principal: principal.clone(),
            resource: resource.clone(),
            operations: operations.clone(),
        };
        let is_valid = users.iter().all(|(name, keys)| check_user(name, keys).is_ok())
            && acls.iter().all(|acl| check_acl(&rule(acl)).is_ok());
        if !is_valid {
            return Err(MalformedField { field: "acls", problem: "a user or a rule that is not allowed" });
        }
        (self.users, self.acls) = (Arc::new(users), Arc::new(acls));
        Ok(())
    }

    fn read_defaults(&mut self, from: &mut FieldReader<'_>) -> Result<(), MalformedField> {
        let defaults: BTreeMap<String, Settings> = from.map("defaults", items(DEFAULTS_MAX))?;
        let is_valid = |(beginning, settings): (&String, &Settings)| {
            !settings.is_empty() && check_beginning(beginning).is_ok()
        };
        if !defaults.iter().all(is_valid) {
            return Err(MalformedField { field: "defaults", problem: "empty, or not for a channel name" });
        }
        self.defaults = Arc::new(defaults);
        Ok(())
    }

    fn admit(&mut self, channel: Channel) -> Result<(), MalformedField> {
        let wrong = |problem| Err(MalformedField { field: "channels", problem });
        if !self.was_minted(channel.generation) {
            return wrong("a generation that was never assigned");
        }
        if self.names.contains_key(&channel.name) {
            return wrong("two channels with the same name");
        }
        if self.uuids.contains_key(&channel.uuid) {
            return wrong("two channels with the same UUID");
        }
        if channel.groups.is_empty() || channel.groups.iter().any(|group| !self.load.contains_key(group)) {
            return wrong("a log on an unknown group");
        }
        if channel.owing.iter().any(|group| !channel.groups.contains(group)) {
            return wrong("a missing report from a group that has none of its logs");
        }
        if channel.state == ChannelState::Deleted {
            return wrong("a deleted channel");
        }
        if channel.owing.is_empty() && channel.state != ChannelState::Active {
            return wrong("no missing report, but not active");
        }
        self.insert(channel);
        Ok(())
    }
}

impl Field for Channel {
    fn write(&self, out: &mut FieldWriter) {
        let partitions = items(PARTITIONS_PER_CHANNEL_MAX);
        out.put(&self.generation).text(&self.name, CHANNEL_NAME_BYTES_MAX).put(&self.uuid).put(&self.state);
        out.put(&self.segment_bytes).put(&self.epoch_base).put(&self.last_epoch).put(&self.inherits_below);
        out.list(&self.groups, partitions).set(&self.owing, partitions);
    }

    fn read(from: &mut FieldReader<'_>, _: &'static str) -> Result<Self, MalformedField> {
        let partitions = items(PARTITIONS_PER_CHANNEL_MAX);
        Ok(Self {
            generation: from.get("generation")?,
            name: from.text("name", CHANNEL_NAME_BYTES_MAX)?,
            uuid: from.get("uuid")?,
            state: from.get("state")?,
            segment_bytes: from.get("segment_bytes")?,
            epoch_base: from.get("epoch_base")?,
            last_epoch: from.get("last_epoch")?,
            inherits_below: from.get("inherits_below")?,
            groups: from.list("groups", partitions)?,
            owing: from.set("owing", partitions)?,
            settings: Settings::new(),
            ends: Ends::new(),
            chains: BTreeMap::new(),
        })
    }
}
