//! Before an operator destroys a master key, the operator must know that nothing needs it. This module
//! reports what needs which master key, and what is not encrypted yet. It asks the catalogue (the replicated
//! metadata of the cluster), all members and the archive.
//!
//! A wrong answer could cost data. So this node first confirms with a majority that its catalogue is current.
//! The answer names each node, backup or archive that could not be examined.

use std::collections::BTreeMap;
use std::time::Duration;

use tidelog_messages::access::Operation;
use tidelog_messages::protocol::{
    DeletedChannel, KeyAnswer, KeyStatus, MasterKeyUse, PlainChannel, PlainRange, typed,
};
use tidelog_node::runtime::{ArchivedKeys, NodeHandle};
use tidelog_state::channels::Channel;
use tidelog_state::keys::PASSWORDS;
use tidelog_state::machine::Catalogue;
use tidelog_wire::ids::{LogId, Offset};
use tidelog_wire::keys::MasterKeyId;
use tidelog_wire::lengths::wide;
use tokio::sync::oneshot;

use super::{Keys, REPORTS_MAX, awaited};
use crate::effects::Deadline;
use crate::error::BrokerError;

/// After this time without a request, the client of an inventory is gone. The next client gets a new one.
const ABANDONED_AFTER: Duration = Duration::from_secs(3);

/// `None` if the node has no archive.
type ArchivedKeysResult = Result<Option<ArchivedKeys>, String>;

/// A task that reads the archive. That may take longer than one request. It ends if this value is dropped.
#[derive(Debug)]
pub(super) struct Inventory {
    result: oneshot::Receiver<ArchivedKeysResult>,
    abandoned_at: Deadline,
}

impl Keys<'_> {
    pub(super) async fn status(
        self,
        handle: &NodeHandle,
        with_archive: bool,
    ) -> Result<KeyAnswer, BrokerError> {
        let catalogue = self.context.confirmed_catalogue(Operation::Describe).await?;
        let mut status = of_catalogue(&catalogue);
        let mut doubt = None;
        if with_archive && status.current.is_some() {
            match self.refer_to_archive(handle).await {
                Ok(Some(referral)) => return Ok(referral),
                Ok(None) => {}
                Err(why) => doubt = Some(why),
            }
            match self.inventory(handle).await {
                None => return Ok(self.working(0, "the node reads the archive".to_owned())),
                Some(Ok(Some(archived))) => add_archive(&mut status, archived),
                Some(Ok(None)) => {}
                Some(Err(error)) => status.unknown.push(format!("the archive: {error}")),
            }
        }

        let (reports, finished, starts) = tokio::join!(
            Box::pin(handle.keyring().reports(REPORTS_MAX)),
            Box::pin(handle.keyring().finished(REPORTS_MAX)),
            Box::pin(self.shared.forwarding.own().ask_all(typed::plain_starts(), REPORTS_MAX)),
        );

        for (node, report) in reports {
            let Some(report) = report.filter(|_| starts.iter().any(|(other, _)| *other == node)) else {
                status.unknown.push(format!("node {node} does not answer"));
                continue;
            };
            report.given.iter().for_each(|id| note(&mut status, *id, |key| key.loaded_by.push(node)));
            report.needed.iter().for_each(|id| note(&mut status, *id, |key| key.nodes.push(node)));
        }

        // One line is enough for a silent node.
        if status.unknown.is_empty() {
            status.unknown.extend(doubt);
        }
        if status.current.is_some() {
            status.unfinished.extend(finished.as_ref().err().map(awaited));
            let forgotten = forgotten_rotations(&status, &handle.catalogue());
            status.unfinished.extend(forgotten);
            let answers = starts.into_iter().map(|(_, answer)| answer);
            status.plain_channels.extend(plain_channels(&catalogue, answers));
        }
        Ok(KeyAnswer::Status(Box::new(status)))
    }

    /// Begins or continues to read the archive. `None` while that goes on.
    async fn inventory(self, handle: &NodeHandle) -> Option<ArchivedKeysResult> {
        let effects = self.context.effects();
        let deadline = effects.after(REPORTS_MAX);
        let mut running = effects.by(deadline, self.shared.inventory.lock()).await?;
        let begin = || {
            let (mut sender, result) = oneshot::channel();
            let handle = handle.clone();
            let stopped = self.context.stopped();
            effects.executor.spawn(Box::pin(async move {
                let archived = tokio::select! {
                    biased;
                    () = stopped => return,
                    () = sender.closed() => return,
                    archived = Box::pin(handle.archived_keys()) => archived,
                };
                drop(sender.send(archived.map_err(|error| error.to_string())));
            }));
            result
        };

        let known = running.take().filter(|known| !effects.has_passed(known.abandoned_at));
        let mut result = known.map_or_else(begin, |known| known.result);
        let Some(ended) = effects.by(deadline, &mut result).await else {
            *running = Some(Inventory { result, abandoned_at: effects.after(ABANDONED_AFTER) });
            return None;
        };
        Some(ended.unwrap_or_else(|_| Err("the node stops".to_owned())))
    }
}

/// The rotations that only the archive remembers, because an unsafe recovery has continued with an older disk.
fn forgotten_rotations(status: &KeyStatus, catalogue: &Catalogue) -> Vec<String> {
    let known = catalogue.known_master_keys();
    let mut lines = Vec::new();
    for MasterKeyUse { id, loaded_by, backups, deleted_channels, .. } in &status.keys {
        let is_archived = !(backups.is_empty() && deleted_channels.is_empty());
        if is_archived && !loaded_by.is_empty() && !known.contains(id) {
            lines.push(format!(
                "a recovery has undone the rotation to master key {id}, so a retired key may be in use: run \
                 `tidelog keys rotate --to {id}`"
            ));
        }
    }
    lines
}

/// Changes the entry of a master key, which it adds if necessary.
fn note(status: &mut KeyStatus, id: MasterKeyId, change: impl FnOnce(&mut MasterKeyUse)) {
    let place = status.keys.binary_search_by_key(&id, |key| key.id).unwrap_or_else(|place| {
        let retired = Default::default();
        let loaded_by = Default::default();
        let nodes = Default::default();
        let channels = Default::default();
        let deleted_channels = Default::default();
        let backups = Default::default();
        status.keys.insert(
            place,
            MasterKeyUse { id, retired, loaded_by, nodes, channels, deleted_channels, backups },
        );
        place
    });
    if let Some(key) = status.keys.get_mut(place) {
        change(key);
    }
}

fn of_catalogue(catalogue: &Catalogue) -> KeyStatus {
    let mut status = KeyStatus { current: catalogue.master_key(), ..KeyStatus::default() };
    for id in catalogue.known_master_keys() {
        note(&mut status, id, |key| {
            key.retired = catalogue.is_master_retired(id);
            key.channels =
                wide(catalogue.channels_needing(id).iter().filter(|one| **one != PASSWORDS).count());
            for (generation, name) in catalogue.deleted_needing(id) {
                key.deleted_channels.push(DeletedChannel { generation, name: Some(name.to_owned()) });
            }
        });
    }
    status
}

fn add_archive(status: &mut KeyStatus, archived: ArchivedKeys) {
    if archived.missing > 0 {
        status.unfinished.push(format!("the archive lacks {} key files", archived.missing));
    }

    status.plain_channels.extend(archived.plain_deleted);
    for (generation, name, masters) in archived.deleted {
        for id in masters {
            note(status, id, |key| {
                if key.deleted_channels.iter().all(|known| known.generation != generation) {
                    key.deleted_channels.push(DeletedChannel { generation, name: name.clone() });
                }
            });
        }
    }

    for backup in archived.backups {
        backup.masters.iter().for_each(|id| note(status, *id, |key| key.backups.push(backup.name.clone())));
        status.unknown.extend(backup.unknown.map(|why| format!("backup {}: {why}", backup.name)));
        status.plain_backups.extend(backup.has_plain.then_some(backup.name));
    }
}

/// The starts of this node's logs that have ever had plain records. They count archived records.
pub(super) fn plain_starts(handle: &NodeHandle) -> Vec<(LogId, Offset)> {
    let catalogue = handle.catalogue();
    let logs = catalogue.channels().flat_map(Channel::logs).map(|(log, _)| log);
    let logs = logs.filter(|log| catalogue.plain_end(*log) != Some(Offset(0)));
    logs.filter_map(|log| Some((log, handle.log_start(log)?))).collect()
}

/// Records count until the last replica has removed them.
fn plain_channels(
    catalogue: &Catalogue,
    answers: impl Iterator<Item = Vec<(LogId, Offset)>>,
) -> Vec<PlainChannel> {
    let mut starts: BTreeMap<LogId, Offset> = BTreeMap::new();
    for of_node in answers {
        for (log, start) in of_node {
            starts.entry(log).and_modify(|lowest| *lowest = start.min(*lowest)).or_insert(start);
        }
    }

    let range = |log: LogId| {
        let start = starts.get(&log).copied().unwrap_or(Offset(0));
        let end = catalogue.plain_end(log);
        end.is_none_or(|end| start < end).then_some(PlainRange { partition: log.partition, start, end })
    };
    let of_channel = |channel: &Channel| {
        let partitions: Vec<_> = channel.logs().filter_map(|(log, _)| range(log)).collect();
        (!partitions.is_empty()).then(|| PlainChannel { name: channel.name.clone(), partitions })
    };
    catalogue.channels().filter(|channel| channel.is_live()).filter_map(of_channel).collect()
}
