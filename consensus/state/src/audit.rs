//! The audit log in the catalogue (the cluster's metadata): its channel, and the changes that wait for it.
//!
//! The audit log is a channel that says who did what. If somebody changes a channel, a permission, a member
//! or the like, the change needs a record there. But the change and its record belong to different raft
//! groups, so no entry can have both. The solution is the transactional outbox pattern:
//! 1. The entry that makes a change also makes its *event*, a line that describes it. It puts the event into
//!    the [`outbox`], a list in the catalogue.
//! 2. The leader of the meta group (the raft group of the catalogue) appends the oldest changes to the
//!    channel.
//! 3. The leader then removes them with [`AuditCommand::Written`]. After a failover in between, the next
//!    leader repeats step 2.
//!
//! The audit log is an ordinary channel, but its generation (the unique number of a channel) comes from a
//! range of its own. So it takes no number from the channels of clients, and its generation alone identifies
//! it.
//!
//! Not here: who may use the channel, its records, and logins, refusals and accesses (`tidelog-broker`).

mod outbox;
#[cfg(test)]
mod tests;

use tidelog_wire::encode_enum;
use tidelog_wire::ids::{ChannelUuid, Generation, Partition};

use crate::channels::settings::{Setting, Settings};
use crate::channels::{Channel, ChannelStart, NewChannel};
use crate::machine::catalogue::Catalogue;
use crate::outcome::{Outcome, Refusal};
use crate::versions::AUDIT_VERSION;
pub(crate) use outbox::Outbox;
pub use outbox::{WAITING_CHANGES_MAX, WaitingChange};

/// The name of the channel.
pub const AUDIT_CHANNEL: &str = "__tidelog_audit";
/// Its partition for changes.
pub const CHANGES: Partition = Partition(0);
/// Its partition for logins, refusals and accesses.
pub const ACTIVITY: Partition = Partition(1);
/// The number of these partitions.
pub(crate) const AUDIT_PARTITIONS: u32 = 2;
/// The generations of audit logs are above this number. They stay below 2^53, so JSON has them exactly.
const GENERATIONS_ABOVE: u64 = 1_000_000_000_000_000;
/// 90 days.
const RETENTION_MS: i64 = 90 * 86_400_000;
const SEGMENT_BYTES: u64 = 16 << 20;

encode_enum! {
    /// A step of the audit log.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    #[expect(missing_docs, reason = "the comments of the commands explain the fields")]
    pub enum AuditCommand {
        /// Creates the channel, unless it exists. From the first such command on, changes wait in the outbox.
        1 = Create { uuid: ChannelUuid },
        /// The channel has all changes up to this sequence number.
        2 = Written { last: u64 },
    }
}

/// Whether this is the generation of an audit log.
#[must_use]
pub const fn is_audit_log(generation: Generation) -> bool {
    generation.get() > GENERATIONS_ABOVE
}

impl Catalogue {
    /// Whether changes get a record in the audit log. That never ends.
    #[must_use]
    pub const fn audits(&self) -> bool {
        self.audit.is_some()
    }

    /// Whether commands may have the address of their client.
    #[must_use]
    pub fn takes_addresses(&self) -> bool {
        self.audits() && self.version_known() >= AUDIT_VERSION
    }

    /// The channel of the audit log, in any state.
    #[must_use]
    pub fn audit_log(&self) -> Option<&Channel> {
        self.channel_of(self.audit.as_ref()?.generation)
    }

    /// All channels but the audit log, by generation.
    pub fn channels_of_clients(&self) -> impl Iterator<Item = &Channel> {
        self.channels().filter(|channel| !is_audit_log(channel.generation))
    }

    /// Whether `name` stands for the audit log. A client of an older release may have given that name to its own channel.
    #[must_use]
    pub fn names_audit_log(&self, name: &str) -> bool {
        name == AUDIT_CHANNEL && self.channel(name).is_none_or(|channel| is_audit_log(channel.generation))
    }

    /// Whether a partition of the audit log has no replica left. Only a new channel takes records then.
    #[must_use]
    pub fn has_lost_audit_log(&self) -> bool {
        self.audit_log().is_some_and(|channel| channel.groups.iter().any(|group| self.is_group_lost(*group)))
    }

    /// The changes that the audit log may lack, the oldest first.
    pub fn waiting_changes(&self) -> impl Iterator<Item = &WaitingChange> {
        self.audit.iter().flat_map(|outbox| outbox.changes.values())
    }

    /// The number of [`Catalogue::waiting_changes`].
    #[must_use]
    pub fn waiting_change_count(&self) -> usize {
        self.audit.as_ref().map_or(0, |outbox| outbox.changes.size())
    }

    pub(crate) fn has_minted_audit_log(&self, generation: Generation) -> bool {
        is_audit_log(generation) && self.audit.as_ref().is_some_and(|outbox| generation <= outbox.generation)
    }

    pub(crate) fn change_audit(&mut self, command: AuditCommand) -> Result<Outcome, Refusal> {
        match command {
            AuditCommand::Create { uuid } => self.create_audit_log(uuid).map(|()| Outcome::Noted),
            AuditCommand::Written { last } => {
                self.audit.iter_mut().for_each(|outbox| outbox.remove_up_to(last));
                Ok(Outcome::Recorded)
            }
        }
    }

    fn create_audit_log(&mut self, uuid: ChannelUuid) -> Result<(), Refusal> {
        if self.audit_log().is_some() {
            return Ok(());
        }

        // An unsafe recovery raises the counter. So the generation is new, even if the catalogue has forgotten an audit log.
        let by_counter = GENERATIONS_ABOVE.saturating_add(self.next_generation.get());
        let after_last = self.audit.as_ref().map_or(0, |outbox| outbox.generation.get().saturating_add(1));
        let generation = Generation(by_counter.max(after_last));
        let new = NewChannel {
            name: AUDIT_CHANNEL.to_owned(),
            uuid,
            partitions: AUDIT_PARTITIONS,
            replicas: None,
            segment_bytes: SEGMENT_BYTES,
        };

        let settings = Settings::from([(Setting::RetentionMs, RETENTION_MS)]);
        self.create_generation(generation, new, &ChannelStart::Continue, settings)?;
        match &mut self.audit {
            Some(outbox) => outbox.generation = generation,
            None => self.audit = Some(self.first_outbox(generation)),
        }
        Ok(())
    }

    /// Clients may have changed something before: in the first moments of the cluster, or with an older release.
    fn first_outbox(&self, generation: Generation) -> Outbox {
        let mut outbox = Outbox::new(generation);
        let (events, _) = self.events(Some(0), usize::MAX);
        events.into_iter().filter(|event| event.actor.is_some()).for_each(|event| outbox.push(event, None));
        outbox
    }
}
