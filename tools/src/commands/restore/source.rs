//! The archive of a cluster, as a source: its channels, as the newest checkpoints describe them, and the
//! archived segments of their logs.

use std::collections::{BTreeMap, BTreeSet};

use tidelog_archive::{Archive, ArchivedSegment, remote};
use tidelog_consensus::apply::catalogue::channel::{Channel, ChannelState};
use tidelog_consensus::apply::{Catalogue, Positions};
use tidelog_engine::replica::{Checkpoint, LogState};
use tidelog_wire::ids::{Chain, ClusterId, Generation, GroupId, LogId, Offset, Partition};

use crate::commands::copying::Template;
use crate::error::{CliError, Result};
use crate::values::Until;

/// The archive of one cluster.
pub(super) struct Source {
    pub(super) archive: Archive,
    pub(super) catalogue: Catalogue,
    /// Cursors and consumer groups, of each data group.
    pub(super) positions: Vec<Positions>,
    /// The logs in the newest checkpoints.
    states: BTreeMap<LogId, LogState>,
    /// Where the restore ends.
    until: Option<Until>,
}

/// A channel in the archive.
pub(super) struct SavedChannel {
    pub(super) template: Template,
    /// By partition.
    pub(super) logs: Vec<SavedLog>,
}

/// A log in the archive.
pub(super) struct SavedLog {
    pub(super) log: LogId,
    pub(super) segments: Vec<ArchivedSegment>,
    /// First offset of the archived segments, and the chain before it.
    pub(super) begin: (Offset, Chain),
    /// The log start.
    pub(super) start: Offset,
    /// The first offset that the archive should keep, and the log end, in the newest checkpoint.
    pub(super) known: (Offset, Offset),
}

impl Source {
    pub(super) async fn open(url: &str, wanted: Option<ClusterId>, until: Option<Until>) -> Result<Self> {
        let objects = remote::open(url)?;
        let clusters = Archive::clusters(objects.as_ref()).await?;
        let refused = |why: String| CliError::BadArchive { url: url.to_owned(), why };
        let names: Vec<String> = clusters.iter().map(ToString::to_string).collect();
        let cluster = match (wanted, clusters.as_slice()) {
            (Some(wanted), found) if found.contains(&wanted) => wanted,
            (Some(wanted), _) => {
                return Err(refused(format!("it has no cluster {wanted}; it has: {}", names.join(", "))));
            }
            (None, [only]) => *only,
            (None, []) => return Err(refused("it is empty".to_owned())),
            (None, _) => {
                let names = names.join(", ");
                return Err(refused(format!("it has several clusters, name one with --cluster: {names}")));
            }
        };
        let archive = Archive::new(objects, cluster);
        let (mut catalogue, mut positions, mut states) = (None, Vec::new(), BTreeMap::new());
        for group in archive.groups().await? {
            let Some((_, bytes)) = archive.newest_checkpoint(group).await? else { continue };
            let unread = |why: String| refused(format!("the checkpoint of group {group}: {why}"));
            let checkpoint = Checkpoint::decode(&bytes).map_err(|fault| unread(fault.to_string()))?;
            if group == GroupId::META {
                let decoded = Catalogue::decode(&checkpoint.state);
                catalogue = Some(decoded.map_err(|fault| unread(fault.to_string()))?);
            } else {
                let decoded = Positions::decode(&checkpoint.state);
                positions.push(decoded.map_err(|fault| unread(fault.to_string()))?);
                states.extend(checkpoint.logs.into_iter().map(|log| (log.log, log.state)));
            }
        }
        let catalogue =
            catalogue.ok_or_else(|| refused("it has no checkpoint of the meta group".to_owned()))?;
        Ok(Self { archive, catalogue, positions, states, until })
    }

    /// The channels with these names, or all that existed. `generation` chooses between several that had
    /// the same name.
    pub(super) async fn channels(
        &self,
        wanted: &[String],
        generation: Option<Generation>,
    ) -> Result<Vec<SavedChannel>> {
        let active = |channel: &&Channel| channel.state == ChannelState::Active;
        let mut found: BTreeMap<Generation, (String, u32)> = BTreeMap::new();
        if wanted.is_empty() {
            found.extend(self.catalogue.channels().filter(active).map(described));
        }
        let archived: BTreeSet<LogId> = match wanted {
            [] => BTreeSet::new(),
            _ => self.archive.logs().await?.into_iter().collect(),
        };
        for name in wanted {
            // A deleted channel is known by its archived logs only.
            let of_name = |log: &&LogId| self.catalogue.name_of(log.generation) == Some(name.as_str());
            let mut named: BTreeMap<Generation, (String, u32)> = BTreeMap::new();
            for log in archived.iter().filter(of_name) {
                // The logs are in order, so the last partition remains.
                named.insert(log.generation, (name.clone(), log.partition.get().saturating_add(1)));
            }
            named.extend(self.catalogue.channel(name).filter(active).map(described));
            if let Some(generation) = generation {
                named.retain(|known, _| *known == generation);
            }
            match named.len() {
                0 => return Err(CliError::NotArchived { channel: name.clone() }),
                1 => found.extend(named),
                _ => {
                    let known: Vec<String> = named.keys().map(ToString::to_string).collect();
                    let (channel, generations) = (name.clone(), known.join(", "));
                    return Err(CliError::SeveralArchived { channel, generations });
                }
            }
        }
        let mut channels = Vec::new();
        for (generation, (name, partitions)) in found {
            channels.push(self.channel(generation, name, partitions).await?);
        }
        Ok(channels)
    }

    async fn channel(&self, generation: Generation, name: String, partitions: u32) -> Result<SavedChannel> {
        let mut logs = Vec::new();
        for partition in (0..partitions).map(Partition) {
            logs.push(self.log(LogId { generation, partition }).await?);
        }
        Ok(SavedChannel { template: Template::new(name, Some(&self.catalogue), generation), logs })
    }

    async fn log(&self, log: LogId) -> Result<SavedLog> {
        let segments = match self.until {
            Some(Until::Offset(offset)) => {
                self.archive.segments_since(log, |first| first.segment.base < offset).await?
            }
            Some(Until::Time(time)) => {
                self.archive.segments_since(log, |first| first.appended.first < time).await?
            }
            None => self.archive.segments(log).await?,
        };
        let state = self.states.get(&log).cloned().unwrap_or_default();
        // Without a segment, nothing can be restored, and the log continues at its end.
        let begin =
            segments.first().map_or((state.end, state.chain), |first| (first.base, first.chain_start));
        let kept_from = |of: &Positions| of.before_gap.get(&log).or(of.archived_from.get(&log)).copied();
        let start = self.positions.iter().find_map(kept_from).unwrap_or(state.start);
        Ok(SavedLog { log, segments, begin, start: start.max(begin.0), known: (start, state.end) })
    }
}

fn described(channel: &Channel) -> (Generation, (String, u32)) {
    let partitions = u32::try_from(channel.groups.len()).unwrap_or(u32::MAX);
    (channel.generation, (channel.name.clone(), partitions))
}
