//! Mirrors in the catalogue (the cluster's metadata): what each mirror copies, and which channels belong to
//! it. A *mirror* keeps read-only copies of the topics of another cluster, its *source*.
//!
//! Clients must not create, change or delete a channel that follows a source, and two mirrors must not copy
//! the same topic. The checks here refuse such commands. There are three exceptions. Clients may change the
//! number of replicas, and the settings for local retention and the archive. They may delete a channel whose
//! copy is *halted*, which means that it cannot continue. And a restore may create the channels of a paused
//! mirror.
//!
//! A [`Link`] ties a channel to its mirror, from the entry that creates the channel, or that takes over an
//! existing read-only channel. After a *promotion*, which makes the copy writable, the link stays, with the
//! result of the promotion, until somebody deletes the channel or the mirror.
//!
//! Not here: changes (`super::lifecycle`), and how the logs learn of them (`super::intent`).

use std::collections::BTreeSet;
use std::sync::Arc;

use rpds::{RedBlackTreeMapSync as PersistentMap, RedBlackTreeSetSync as PersistentSet};
use tidelog_messages::protocol::{MIRROR_PATTERNS_MAX, MirrorSpec, MirrorState, Promotion, matches_pattern};
use tidelog_wire::encode_struct;
use tidelog_wire::fields::{Field, FieldReader, FieldWriter, MalformedField, TEXT_BYTES_MAX};
use tidelog_wire::ids::{ChannelUuid, Generation, Partition};

use super::change::MirrorRefusal;
use crate::access::{Acls, read_acls, write_acls};
use crate::channels::settings::Setting;
use crate::channels::{CHANNELS_MAX, Channel, ChannelChange, ChannelStart, check_name};
use crate::command::items;
use crate::machine::catalogue::Catalogue;

/// Most mirrors in a cluster.
pub const MIRRORS_MAX: usize = 16;
/// Most names of promoted channels that a mirror remembers.
pub(super) const RELEASED_MAX: usize = 40_000;
/// Most names in [`Mirror::left_behind`].
pub const LEFT_BEHIND_MAX: usize = 100;
/// The settings of a mirrored channel that belong to this cluster.
const OWN_SETTINGS: [Setting; 4] =
    [Setting::LocalRetentionMs, Setting::LocalRetentionBytes, Setting::RemoteStorage, Setting::LastUsedMs];

/// A mirror. Its name is also that of its source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mirror {
    /// Tells it from earlier mirrors of the same name.
    pub id: u64,
    /// What it copies.
    pub spec: MirrorSpec,
    /// The cluster id that its source must have.
    pub cluster_id: String,
    /// What it does.
    pub state: MirrorState,
    /// The names of its promoted channels. It never copies them again, not even after their deletion.
    pub released: BTreeSet<String>,
    /// Topics that have records after a promotion, in partitions that it has never copied.
    pub left_behind: BTreeSet<String>,
    /// The permissions that it has granted, and may withdraw.
    pub rules: Arc<Acls>,
}

impl Mirror {
    /// Whether a topic of this name is to be copied, now or after a pause.
    #[must_use]
    pub fn follows(&self, topic: &str) -> bool {
        self.state != MirrorState::Promoted && self.spec.has_topic(topic) && !self.released.contains(topic)
    }
}

/// What ties a channel to the topic of the same name at a source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Link {
    /// The name of its mirror.
    pub mirror: String,
    /// The id of the topic. 0 if the source has no topic ids.
    pub topic: ChannelUuid,
    /// The revision of the channel's mode with which the link began.
    pub since: u64,
    /// Whether a leader has reported a halted log. Clients may delete the channel then.
    pub halted: bool,
    /// `None` while the channel follows the topic.
    pub promotion: Option<Promotion>,
}

impl Link {
    /// Whether a promotion is decided, and a log has not reported its end yet.
    #[must_use]
    pub fn is_promoting(&self) -> bool {
        self.promotion.iter().flat_map(|promotion| &promotion.logs).any(|log| log.first_new.is_none())
    }
}

/// The mirrors of a cluster, and the modes of its channels. It has no entry for a channel that somebody has deleted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Mirrors {
    pub(super) last_id: u64,
    pub(super) by_name: PersistentMap<String, Mirror>,
    pub(super) links: PersistentMap<Generation, Link>,
    /// The revision of the mode of each channel that was not always writable.
    pub(super) revisions: PersistentMap<Generation, u64>,
    /// The logs that have not reported this revision yet.
    pub(super) unsettled: PersistentMap<Generation, BTreeSet<Partition>>,
    /// The channels of deleted mirrors.
    pub(super) detached: PersistentSet<Generation>,
}

impl Mirrors {
    pub(crate) fn forget(&mut self, generation: Generation) {
        self.links.remove_mut(&generation);
        self.revisions.remove_mut(&generation);
        self.unsettled.remove_mut(&generation);
        self.detached.remove_mut(&generation);
    }

    /// Whether the channel has ever belonged to a mirror.
    pub(crate) fn was_linked(&self, generation: Generation) -> bool {
        self.links.contains_key(&generation) || self.detached.contains(&generation)
    }
}

impl Catalogue {
    /// All mirrors, by name.
    pub fn mirrors(&self) -> impl Iterator<Item = (&str, &Mirror)> {
        self.mirrors.by_name.iter().map(|(name, mirror)| (name.as_str(), mirror))
    }

    /// The mirror of this name.
    #[must_use]
    pub fn mirror(&self, name: &str) -> Option<&Mirror> {
        self.mirrors.by_name.get(name)
    }

    /// The link of a channel, also of a promoted one.
    #[must_use]
    pub fn link(&self, generation: Generation) -> Option<&Link> {
        self.mirrors.links.get(&generation)
    }

    /// The name of the mirror that a channel belongs to, until its promotion is decided.
    #[must_use]
    pub fn mirrored_by(&self, generation: Generation) -> Option<&str> {
        self.link(generation).filter(|link| link.promotion.is_none()).map(|link| link.mirror.as_str())
    }

    /// The channels of a mirror, also the promoted ones, by generation.
    pub fn linked<'a>(&'a self, name: &'a str) -> impl Iterator<Item = (&'a Channel, &'a Link)> {
        let links = self.mirrors.links.iter().filter(move |(_, link)| link.mirror == name);
        links.filter_map(|(generation, link)| Some((self.channel_of(*generation)?, link)))
    }

    /// The channels of a mirror that are not promoted, by generation.
    pub fn mirrored<'a>(&'a self, name: &'a str) -> impl Iterator<Item = (&'a Channel, &'a Link)> {
        self.linked(name).filter(|(_, link)| link.promotion.is_none())
    }

    /// The mirror that keeps clients from creating a channel of this name.
    #[must_use]
    pub fn reserved_by(&self, channel: &str) -> Option<&str> {
        self.mirrors().find(|(_, mirror)| mirror.follows(channel)).map(|(name, _)| name)
    }

    /// Whether `other` certainly has the same mirrors, links and channels.
    #[must_use]
    pub fn shares_mirrors(&self, other: &Self) -> bool {
        let own = &self.mirrors;
        let others = &other.mirrors;
        own.by_name.ptr_eq(&others.by_name) && own.links.ptr_eq(&others.links) && self.shares_channels(other)
    }

    /// Checks that the mirror `name` may have this specification, whether it exists or not.
    ///
    /// # Errors
    /// The first rule that it breaks.
    pub fn check_new_mirror(&self, name: &str, spec: &MirrorSpec) -> Result<(), MirrorRefusal> {
        let is_topic = |pattern: &String| check_name(&pattern.replace('*', "x")).is_ok();
        let is_valid = check_name(name).is_ok()
            && (1..=MIRROR_PATTERNS_MAX).contains(&spec.topics.len())
            && spec.topics.iter().all(is_topic)
            && spec.groups.len() <= MIRROR_PATTERNS_MAX
            && spec.groups.iter().all(|pattern| (1..=TEXT_BYTES_MAX).contains(&pattern.len()))
            && spec.rate != Some(0);

        if !is_valid {
            return Err(MirrorRefusal::Invalid);
        }

        match self.mirror(name) {
            None if self.mirrors.by_name.size() >= MIRRORS_MAX => return Err(MirrorRefusal::TooMany),
            Some(known) if known.state == MirrorState::Promoted => {
                return Err(MirrorRefusal::Promoted { name: name.to_owned() });
            }
            None | Some(_) => {}
        }

        if self.mirrored(name).any(|(channel, _)| !spec.has_topic(&channel.name)) {
            return Err(MirrorRefusal::Exists { name: name.to_owned() });
        }

        for (other, mirror) in self.mirrors() {
            let shared =
                mirror.spec.topics.iter().find(|used| spec.topics.iter().any(|new| overlap(used, new)));
            if let Some(pattern) = shared.filter(|_| other != name && mirror.state != MirrorState::Promoted) {
                return Err(MirrorRefusal::Overlap { other: other.to_owned(), pattern: pattern.clone() });
            }
        }
        Ok(())
    }

    /// Checks that a client may create this channel. A restore may bring back the channels of a paused mirror.
    pub(crate) fn check_not_reserved(
        &self,
        channel: &str,
        start: &ChannelStart,
    ) -> Result<(), MirrorRefusal> {
        let Some(mirror) = self.reserved_by(channel).filter(|_| self.channel(channel).is_none()) else {
            return Ok(());
        };
        let is_paused = self.mirror(mirror).is_some_and(|mirror| mirror.state == MirrorState::Paused);
        if is_paused && matches!(start, ChannelStart::Restored { .. }) {
            return Ok(());
        }
        Err(MirrorRefusal::Reserved { channel: channel.to_owned(), mirror: mirror.to_owned() })
    }

    /// Checks that a mirror lets a client make this change.
    ///
    /// # Errors
    /// The source decides about it, or a promotion of the channel is not finished.
    pub fn check_client_change(
        &self,
        generation: Generation,
        change: &ChannelChange,
    ) -> Result<(), MirrorRefusal> {
        let Some((channel, link)) = self.channel_of(generation).zip(self.link(generation)) else {
            return Ok(());
        };
        let is_own = match change {
            ChannelChange::Settings { set, reset } => {
                let mut after = channel.settings.clone();
                after.change(set.clone(), reset);
                let mut copied = Setting::ALL.iter().filter(|setting| !OWN_SETTINGS.contains(setting));
                copied.all(|setting| after.get(*setting) == channel.settings.get(*setting))
            }
            ChannelChange::Partitions { count } => *count == channel.partitions(),
            ChannelChange::Replicas { .. } => true,
        };
        match &link.promotion {
            None if !is_own => Err(mirrored(channel, link)),
            Some(_) if !is_own && link.is_promoting() => {
                Err(MirrorRefusal::Promoting { channel: channel.name.clone() })
            }
            None | Some(_) => Ok(()),
        }
    }

    /// Checks that a mirror lets a client delete this channel.
    pub(crate) fn check_client_deletion(&self, generation: Generation) -> Result<(), MirrorRefusal> {
        let link = self.link(generation).filter(|link| link.promotion.is_none() && !link.halted);
        self.channel_of(generation).zip(link).map_or(Ok(()), |(channel, link)| Err(mirrored(channel, link)))
    }
}

fn mirrored(channel: &Channel, link: &Link) -> MirrorRefusal {
    MirrorRefusal::Mirrored { channel: channel.name.clone(), mirror: link.mirror.clone() }
}

/// Whether some name matches both patterns. Between the first and the last `*`, a name can have the parts of both.
fn overlap(one: &str, other: &str) -> bool {
    fn ends(pattern: &str) -> Option<(&str, &str)> {
        Some((pattern.split_once('*')?.0, pattern.rsplit_once('*')?.1))
    }

    let Some(((first, last), (other_first, other_last))) = ends(one).zip(ends(other)) else {
        return matches_pattern(one, other) || matches_pattern(other, one);
    };
    (first.starts_with(other_first) || other_first.starts_with(first))
        && (last.ends_with(other_last) || other_last.ends_with(last))
}

encode_struct!(Link { mirror, topic, since, halted, promotion });

impl Field for Mirror {
    fn write(&self, out: &mut FieldWriter) {
        out.put(&self.id).put(&self.spec).put(&self.cluster_id).put(&self.state);
        out.set(&self.released, RELEASED_MAX).set(&self.left_behind, LEFT_BEHIND_MAX);
        write_acls(out, &self.rules);
    }

    fn read(from: &mut FieldReader<'_>, _: &'static str) -> Result<Self, MalformedField> {
        Ok(Self {
            id: from.get("id")?,
            spec: from.get("spec")?,
            cluster_id: from.get("cluster_id")?,
            state: from.get("state")?,
            released: from.set("released", RELEASED_MAX)?,
            left_behind: from.set("left_behind", LEFT_BEHIND_MAX)?,
            rules: Arc::new(read_acls(from, "rules")?),
        })
    }
}

impl Field for Mirrors {
    fn write(&self, out: &mut FieldWriter) {
        fn pair(out: &mut FieldWriter, (key, value): (&impl Field, &impl Field)) {
            out.put(key).put(value);
        }
        out.put(&self.last_id).each(self.by_name.iter(), MIRRORS_MAX, pair);
        out.each(self.links.iter(), items(CHANNELS_MAX), pair);
        out.each(self.revisions.iter(), items(CHANNELS_MAX), pair);
        out.each(self.unsettled.iter(), items(CHANNELS_MAX), pair);
        out.each(self.detached.iter(), items(CHANNELS_MAX), |out, generation| generation.write(out));
    }

    fn read(from: &mut FieldReader<'_>, _: &'static str) -> Result<Self, MalformedField> {
        Ok(Self {
            last_id: from.get("last_mirror")?,
            by_name: from.map("mirrors", MIRRORS_MAX)?.into_iter().collect(),
            links: from.map("links", items(CHANNELS_MAX))?.into_iter().collect(),
            revisions: from.map("revisions", items(CHANNELS_MAX))?.into_iter().collect(),
            unsettled: from.map("unsettled", items(CHANNELS_MAX))?.into_iter().collect(),
            detached: from.set("detached", items(CHANNELS_MAX))?.into_iter().collect(),
        })
    }
}
