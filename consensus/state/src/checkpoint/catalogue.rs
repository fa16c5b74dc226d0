//! The encoding of the catalogue (the cluster's metadata) in a checkpoint of its raft group.
//!
//! Older releases must be able to read a catalogue that uses no newer feature. So the encoder writes the
//! oldest format version that has all of its content.
//!
//! Derived collections (names in use, number of logs on each raft group) are not stored, and decoding builds
//! them again. Decoding rejects an inconsistent catalogue.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidelog_messages::quotas::{Entity, QUOTAS_MAX, QuotaChange, Quotas, Rates};
use tidelog_wire::certificates::{REVOCATIONS_MAX, Revocation};
use tidelog_wire::encode_struct;
use tidelog_wire::fields::{Field, FieldReader, FieldWriter, MalformedField};
use tidelog_wire::ids::{GroupId, NodeId};
use tidelog_wire::limits::CHANNEL_NAME_BYTES_MAX;
use tidelog_wire::zones::ZONES_MAX;

use crate::access::{USERS_MAX, check_acl, check_user, read_acls, write_acls};
use crate::audit::is_audit_log;
use crate::channels::settings::Settings;
use crate::channels::{
    ALL_CHANNELS_MAX, Channel, ChannelState, DEFAULTS_MAX, ENDED_GENERATIONS_MAX, EndedGeneration,
    PARTITIONS_PER_CHANNEL_MAX, check_prefix,
};
use crate::cluster::events::FAILED_DRILLS_MAX;
use crate::cluster::{
    BalanceState, GROUPS_MAX, GroupPlacement, INCARNATIONS_RETIRED_MAX, MEMBERS_MAX, NODES_MAX, Node,
    Replica, ReportedMembers, UNBOUND,
};
use crate::command::items;
use crate::groups::CLAIMS_MAX;
use crate::machine::catalogue::Catalogue;
use crate::mirrors::Mirrors;
use crate::splits::Lineage;

/// Format version of a machine's state in a checkpoint.
pub(super) const STATE_VERSION: u16 = 1;
/// The version of a catalogue with quotas. A catalogue that needs neither this nor a later version has
/// version 1, which release 0.1 reads.
const WITH_QUOTAS: u16 = 2;
/// The version of a catalogue with share groups.
const WITH_SHARE_GROUPS: u16 = 3;
/// The version of a catalogue after a restore of access.
const WITH_TOMBSTONES: u16 = 4;
/// The version of a catalogue with an archive in a directory.
const WITH_ARCHIVES: u16 = 5;
/// The version of a catalogue with splits.
const WITH_SPLITS: u16 = 6;
/// The version of a catalogue with settings or decisions for the balance.
const WITH_BALANCE: u16 = 7;
/// The version of the catalogue of a cluster with a name, or with rules that deny, or name a role or a range.
const WITH_NAME: u16 = 8;
/// The version of a catalogue that has had a mirror, or has a channel that was not always writable.
const WITH_MIRRORS: u16 = 9;
/// The version of the catalogue of a cluster that encrypts.
const WITH_KEYS: u16 = 10;
/// The version of a catalogue that has had cluster settings, or a trial of them.
const WITH_SETTINGS: u16 = 11;
/// The version of the catalogue of a cluster with an audit log.
const WITH_AUDIT: u16 = 12;
/// The version of the catalogue of a cluster with a schedule of backups.
const WITH_SCHEDULE: u16 = 13;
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
    Channel {
        generation,
        name: text CHANNEL_NAME_BYTES_MAX,
        uuid,
        state,
        segment_bytes,
        epoch_base,
        last_epoch,
        inherits_below,
        groups: list items(PARTITIONS_PER_CHANNEL_MAX),
        pending_reports: set items(PARTITIONS_PER_CHANNEL_MAX),
        settings,
        ends,
        chains,
    }
}

impl Catalogue {
    /// Encodes the catalogue, little-endian. Texts and lists are as in [`crate::command::encode`].
    ///
    /// | field             | size | meaning                                                       |
    /// |-------------------|-----:|---------------------------------------------------------------|
    /// | `version`         |    2 | 1, 2 if there are quotas, 3 if there are share groups, 4 after a restore of access, 5 with an archive in a directory, 6 with splits, 7 with a balance, 8 with a name, 9 with mirrors or read-only channels, 10 with encryption, 11 with cluster settings, 12 with an audit log, or 13 with scheduled backups; a reader refuses every value it does not know |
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
    /// | `channels`        | list | generation (8), text name, uuid (16), state (1), segment bytes (8), epoch base (4), last epoch (4), end of inherited producer ids (8), list of groups (8) by partition, list of groups with a pending report (8) ascending, settings, ends, list chains of: partition (4), chain (8); ascending by generation |
    /// | `ended`           | list | generation (8), text name, last epoch (4); ascending by generation, no current channel |
    /// | `ends`            | list | order (8), text name, ends; ascending by order |
    /// | `users`           | list | text name, keys as in entries; ascending by name |
    /// | `acls`            | list | rule as in entries; ascending by principal, then by resource |
    /// | `revoked`         | list | id of a certificate (16), time (8), text note; ascending by id |
    /// | `defaults`        | list | text name prefix, settings as in entries, not empty; ascending by prefix |
    /// | `zones`           | list | text name of a declared zone; ascending |
    /// | `last_claim`      |    8 | number of the newest claim |
    /// | `claims`          | list | text name of a consumer group, raft group (8), number (8); ascending by name |
    /// | `events`          | list | number (8), time (8), node (8), kind (1), optional text actor, text; ascending by number |
    /// | `senders`         | list | node (8), incarnation (16), boot epoch (8), number of its next note (8); ascending by node |
    /// | `losses`          | list | number (8), number of the first loss merged into it (8), text key, time (8), text, affected partitions as in entries, acknowledged (1); ascending by number |
    /// | `loss_keys`       | list | text key, number of its loss (8); ascending by key |
    /// | `failed_drills`   | list | generation (8), partition (4), time (8), first offset (8), end offset (8), text; ascending by log |
    /// | `quotas`          | list | from version 2 on, and not empty in that: entity as in entries, optional rates (8) for writing and for reading; ascending by entity |
    /// | `share_groups`    | list | from version 3 on, and not empty in that: text name, list of: text setting, text value; list of: text channel, number (8), active (1); all ascending by name |
    /// | `tombstones`      | list | from version 4 on, optional: hash of a removal (8); ascending |
    /// | `archives`        | list | from version 5 on, and not empty in that: text URL; ascending |
    /// | `planned`         | list | from version 6 on: parent (8), plan of a split as in entries; ascending by parent |
    /// | `parents`         | list | from version 6 on: child (8), parent (8), index (8) and term (8) of the split, next replica id at its report (8); ascending by child |
    /// | `balance`         | list | from version 7 on: paused (1), optional limit of copies (8), optional time until a rebuild (8), list of nodes without leaders (8); optional list of: group (8), leader (8); list of: group (8), moving replica (8); list of: generation (8), replicas (4); all ascending |
    /// | `name`            | text | from version 8 on, optional: the name of the cluster |
    /// | `last_mirror`     |    8 | from version 9 on, as all later fields: id of the newest mirror |
    /// | `mirrors`         | list | text name, id (8), specification as in entries, text cluster id, state (1), lists of text: promoted names, topics left behind; list of its rules, as `acls`; ascending by name |
    /// | `links`           | list | generation (8), text mirror, topic id (16), first revision (8), halted (1), optional promotion as in entries; ascending by generation |
    /// | `revisions`       | list | generation (8), revision of its mode (8); ascending |
    /// | `unsettled`       | list | generation (8), list of partitions (4) that have not reported this revision; ascending |
    /// | `detached`        | list | generation (8) of a channel whose mirror is deleted; ascending |
    /// | `keys`            | list | from version 10 on, optional: see `docs/formats/raft-log.md` |
    /// | `cluster_settings` | list | from version 11 on: see `docs/formats/raft-log.md` |
    /// | `audit`           | list | from version 12 on, optional: generation (8), last sequence number (8), list of: sequence number (8), event, optional text address; ascending |
    /// | `scheduled_backups` | list | from version 13 on, optional: see `docs/formats/raft-log.md` |
    ///
    /// `ends` are a list of: partition (4), offset (8), list of: text cursor name. `settings` are a list of:
    /// setting (1), value (8). Both are ascending.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = FieldWriter::new();
        out.put(&self.state_version()).put(&[KIND_CATALOGUE, 0]);
        out.put(&self.next_generation).put(&self.next_producer).put(&self.next_group).put(&self.next_replica);
        out.put(&self.epoch_floor).put(&self.origin.unwrap_or(UNBOUND));
        out.set(&self.retired, items(INCARNATIONS_RETIRED_MAX)).map(&self.nodes, items(NODES_MAX));
        out.map(&self.groups, items(GROUPS_MAX));
        out.each(self.channels.values(), items(ALL_CHANNELS_MAX), |out, channel| channel.write(out));
        out.each(self.ended.iter(), ENDED_GENERATIONS_MAX, write_pair);
        out.put(&self.ends).map(&self.users, items(USERS_MAX));
        write_acls(&mut out, &self.acls);
        out.map(&self.revoked, items(REVOCATIONS_MAX));
        out.map(&self.defaults, items(DEFAULTS_MAX));
        out.set(&self.zones, ZONES_MAX);
        out.put(&self.last_claim).each(self.claims.iter(), items(CLAIMS_MAX), write_pair);
        out.put(&self.events).put(&self.losses).each(
            self.failed_drills.iter(),
            FAILED_DRILLS_MAX,
            write_pair,
        );
        if self.state_version() >= WITH_QUOTAS {
            out.map(&self.quotas, items(QUOTAS_MAX));
        }

        if self.state_version() >= WITH_SHARE_GROUPS {
            out.put(&self.share_groups);
        }
        if self.state_version() >= WITH_TOMBSTONES {
            out.put(&self.tombstones);
        }
        if self.state_version() >= WITH_ARCHIVES {
            out.set(&self.archives, items(NODES_MAX));
        }
        if self.state_version() >= WITH_SPLITS {
            out.put(&self.lineage);
        }

        if self.state_version() >= WITH_BALANCE {
            out.put(&self.balance);
        }
        if self.state_version() >= WITH_NAME {
            out.put(&self.name);
        }
        if self.state_version() >= WITH_MIRRORS {
            out.put(&self.mirrors);
        }
        if self.state_version() >= WITH_KEYS {
            out.put(&self.keys);
        }

        if self.state_version() >= WITH_SETTINGS {
            out.put(&*self.cluster_settings);
        }
        if self.state_version() >= WITH_AUDIT {
            out.put(&self.audit);
        }
        if self.state_version() >= WITH_SCHEDULE {
            out.put(&self.scheduled_backups);
        }
        out.into_bytes()
    }

    /// The oldest version that has all of this catalogue.
    fn state_version(&self) -> u16 {
        if self.scheduled_backups.is_some() {
            WITH_SCHEDULE
        } else if self.audit.is_some() {
            WITH_AUDIT
        } else if self.cluster_settings.revision() > 0 {
            WITH_SETTINGS
        } else if self.keys.is_some() {
            WITH_KEYS
        } else if self.mirrors != Mirrors::default() {
            WITH_MIRRORS
        } else if self.name.is_some() || self.acls.keys().any(|key| !key.is_plain()) {
            WITH_NAME
        } else if self.balance != BalanceState::default() {
            WITH_BALANCE
        } else if self.lineage != Lineage::default() {
            WITH_SPLITS
        } else if !self.archives.is_empty() {
            WITH_ARCHIVES
        } else if self.tombstones.is_some() {
            WITH_TOMBSTONES
        } else if self.share_groups.iter().len() > 0 {
            WITH_SHARE_GROUPS
        } else if self.quotas.is_empty() {
            STATE_VERSION
        } else {
            WITH_QUOTAS
        }
    }

    /// Decodes the bytes of [`Catalogue::encode`].
    ///
    /// # Errors
    /// The invalid field. An unknown version is one.
    pub fn decode(bytes: &[u8]) -> Result<Self, MalformedField> {
        let mut from = FieldReader::new(bytes);
        let version: u16 = from.get("version")?;
        if !(STATE_VERSION..=WITH_SCHEDULE).contains(&version) {
            return Err(MalformedField { field: "version", problem: "not the value that it must have" });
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

        let channels: Vec<Channel> = from.list("channels", items(ALL_CHANNELS_MAX))?;
        if !channels.is_sorted_by(|before, after| before.generation < after.generation) {
            return Err(MalformedField { field: "channels", problem: "not in ascending order" });
        }

        for channel in channels {
            catalogue.admit(channel)?;
        }

        for (generation, channel) in from.map("ended", ENDED_GENERATIONS_MAX)? {
            let may_be_minted = catalogue.was_minted(generation) || is_audit_log(generation);
            if !may_be_minted || catalogue.channels.contains_key(&generation) {
                return Err(MalformedField { field: "ended", problem: "a generation that has not ended" });
            }
            catalogue.remember(generation, channel);
        }

        catalogue.ends = from.get("ends")?;
        catalogue.read_access(&mut from)?;
        catalogue.read_defaults(&mut from)?;
        catalogue.zones = from.set("zones", ZONES_MAX)?;
        catalogue.last_claim = from.get("last_claim")?;
        catalogue.claims = from.map("claims", items(CLAIMS_MAX))?.into_iter().collect();
        catalogue.events = from.get("events")?;
        catalogue.losses = from.get("losses")?;
        catalogue.failed_drills = from.map("failed_drills", FAILED_DRILLS_MAX)?.into_iter().collect();
        catalogue.read_additions(version, &mut from)?;
        if version != catalogue.state_version() {
            return Err(MalformedField { field: "version", problem: "newer than the state needs" });
        }

        from.end()?;
        Ok(catalogue)
    }

    /// Reads the fields that release 0.1 does not have.
    fn read_additions(&mut self, version: u16, from: &mut FieldReader<'_>) -> Result<(), MalformedField> {
        if version >= WITH_QUOTAS {
            self.read_quotas(from)?;
        }
        if version >= WITH_SHARE_GROUPS {
            self.share_groups = from.get("share_groups")?;
        }
        if version >= WITH_TOMBSTONES {
            self.tombstones = from.get("tombstones")?;
        }
        if version >= WITH_ARCHIVES {
            self.archives = from.set("archives", items(NODES_MAX))?;
        }

        if version >= WITH_SPLITS {
            self.lineage = from.get("lineage")?;
        }
        if version >= WITH_BALANCE {
            self.balance = from.get("balance")?;
        }
        if version >= WITH_NAME {
            self.name = from.get("name")?;
        }
        if version >= WITH_MIRRORS {
            self.mirrors = from.get("mirrors")?;
        }

        if version >= WITH_KEYS {
            self.keys = from.get("keys")?;
        }
        if version >= WITH_SETTINGS {
            self.cluster_settings = Arc::new(from.get("cluster_settings")?);
        }
        if version >= WITH_AUDIT {
            self.audit = from.get("audit")?;
        }
        if version >= WITH_SCHEDULE {
            self.scheduled_backups = from.get("scheduled_backups")?;
        }

        if !self.has_minted_subscriptions() {
            let problem = "negative, or not above the number of each subscription";
            return Err(MalformedField { field: "next_producer", problem });
        }

        // Only a live channel gets a link, and the entry that begins its deletion removes the link.
        if self.channels().any(|channel| !channel.is_live() && self.mirrors.was_linked(channel.generation)) {
            return Err(MalformedField { field: "links", problem: "of a channel that is being deleted" });
        }
        if self.has_report_of_unknown_log() {
            return Err(MalformedField { field: "keys", problem: "a report of a log that no channel has" });
        }

        // The field that knows the generations of audit logs comes after the channels.
        if self.channels.keys().chain(self.ended.keys()).any(|generation| !self.was_minted(*generation)) {
            return Err(MalformedField {
                field: "channels",
                problem: "a generation that was never assigned",
            });
        }
        Ok(())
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

    fn read_access(&mut self, from: &mut FieldReader<'_>) -> Result<(), MalformedField> {
        self.users = Arc::new(from.map("users", items(USERS_MAX))?);
        self.acls = Arc::new(read_acls(from, "acls")?);
        let is_valid = self.user_keys().all(|(name, keys)| check_user(name, keys).is_ok())
            && self.rules().all(|acl| check_acl(&acl).is_ok());
        if !is_valid {
            return Err(MalformedField { field: "acls", problem: "a user or a rule that is not allowed" });
        }

        self.revoked = Arc::new(from.map("revoked", items(REVOCATIONS_MAX))?);
        if !self.revoked.values().all(Revocation::is_valid) {
            return Err(MalformedField { field: "revoked", problem: "a note that is not one line" });
        }
        Ok(())
    }

    fn read_quotas(&mut self, from: &mut FieldReader<'_>) -> Result<(), MalformedField> {
        let quotas: Quotas = from.map("quotas", items(QUOTAS_MAX))?;
        let is_valid = |(entity, rates): (&Entity, &Rates)| {
            !rates.is_empty() && QuotaChange::set(entity.clone(), *rates).check().is_ok()
        };
        if !quotas.iter().all(is_valid) {
            return Err(MalformedField { field: "quotas", problem: "one that is not allowed" });
        }
        self.quotas = Arc::new(quotas);
        Ok(())
    }

    fn read_defaults(&mut self, from: &mut FieldReader<'_>) -> Result<(), MalformedField> {
        let defaults: BTreeMap<String, Settings> = from.map("defaults", items(DEFAULTS_MAX))?;
        let is_valid =
            |(prefix, settings): (&String, &Settings)| !settings.is_empty() && check_prefix(prefix).is_ok();
        if !defaults.iter().all(is_valid) {
            return Err(MalformedField { field: "defaults", problem: "empty, or not for a channel name" });
        }
        self.defaults = Arc::new(defaults);
        Ok(())
    }

    fn admit(&mut self, channel: Channel) -> Result<(), MalformedField> {
        let wrong = |problem| Err(MalformedField { field: "channels", problem });
        if !self.was_minted(channel.generation) && !is_audit_log(channel.generation) {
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
        if channel.pending_reports.iter().any(|group| !channel.groups.contains(group)) {
            return wrong("a missing report from a group that has none of its logs");
        }
        if channel.state == ChannelState::Deleted {
            return wrong("a deleted channel");
        }
        if channel.pending_reports.is_empty() && channel.state != ChannelState::Active {
            return wrong("no missing report, but not active");
        }

        self.insert(channel);
        Ok(())
    }
}

/// Writes one item of a map.
fn write_pair(out: &mut FieldWriter, (key, value): (&impl Field, &impl Field)) {
    out.put(key).put(value);
}
