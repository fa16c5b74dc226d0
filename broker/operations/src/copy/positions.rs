//! Sets the positions of readers in copied logs, so that cursors, consumer groups and share groups continue
//! where they were.
//!
//! A cursor or commit is set at most to the end of the copy. A cursor or commit that exists already stays,
//! because a client may have moved it. So a repeated command sets only the missing positions.

use std::collections::BTreeMap;

use serde::Serialize;
use tidelog_archive::BackupLog;
use tidelog_messages::protocol::{Commit, ConsumerRequest, Request, RequestError, typed};
use tidelog_state::checkpoint::Positions;
use tidelog_state::groups::{CommittedLog, CommittedOffset, ConsumerGroup};
use tidelog_state::logs::Marks;
use tidelog_state::machine::Catalogue;

use super::queues::{CopiedQueues, Scope, set_queues};
use super::target::{CopiedLog, Copies};
use crate::client::AdminClient;
use crate::error::Result;

/// The cursors and groups that were set.
#[derive(Debug, Default, Serialize)]
pub struct CopiedPositions {
    /// Cursors that did not exist before.
    pub cursors: usize,
    /// Consumer groups that have a commit now for each copied log for which the source had one.
    pub consumer_groups: usize,
    /// The share groups.
    #[serde(flatten)]
    pub queues: CopiedQueues,
    /// Consumer groups and share groups that could not be set, with the reason.
    pub failed_groups: Vec<String>,
}

/// Sets the cursors and the commits of consumer groups of all copied logs, at most to their ends. Leaves each one
/// alone that exists already, because clients may have moved it. So a repeated call sets those that are missing.
/// Then it copies the share groups. `catalogue` is that of the source, and `backed_up` has its logs if it is a backup.
pub(crate) async fn set_positions(
    client: &AdminClient,
    catalogue: Option<&Catalogue>,
    positions: &[Positions],
    logs: &Copies,
    backed_up: &[BackupLog],
    scope: Scope,
) -> Result<CopiedPositions> {
    let mut set = CopiedPositions::default();
    for positions in positions {
        for (log, Marks { cursors, .. }) in
            positions.marks.iter().filter(|(_, marks)| !marks.cursors.is_empty())
        {
            let Some(CopiedLog { channel, log: here, offsets, .. }) = logs.get(log) else { continue };
            let known = client.call_leader(channel, *here, typed::cursors(*here, None)).await?;
            for (name, offset) in
                cursors.iter().filter(|(name, _)| !known.iter().any(|known| known.name == **name))
            {
                client
                    .call_leader(
                        channel,
                        *here,
                        typed::set_cursor(*here, name, Some((*offset).min(offsets.end))),
                    )
                    .await?;
                set.cursors += 1;
            }
        }
        for (name, group) in positions.consumers.groups() {
            let commits = commits_of(group, catalogue, logs);
            if commits.is_empty() {
                continue;
            }
            match add_commits(client, name, &commits).await {
                Ok(()) => set.consumer_groups += 1,
                Err(error) => set.failed_groups.push(format!("consumer group {name}: {error}")),
            }
        }
    }

    set.queues =
        set_queues(client, catalogue, positions, logs, backed_up, scope, &mut set.failed_groups).await?;
    Ok(set)
}

/// Gives a consumer group those `commits` for whose logs it has none.
async fn add_commits(client: &AdminClient, name: &str, commits: &[Commit]) -> Result<(), RequestError> {
    for commits in Commit::portions(commits) {
        client
            .change(Request::Consumers(ConsumerRequest::AddCommits { name: name.to_owned(), commits }))
            .await?;
    }
    Ok(())
}

/// The commits of a consumer group for the copies of its logs.
fn commits_of(group: &ConsumerGroup, catalogue: Option<&Catalogue>, logs: &Copies) -> Vec<Commit> {
    let mut commits = BTreeMap::new();
    // The offsets are ordered by generation, so the newest one of a partition wins.
    for (log, committed) in &group.offsets {
        let position = committed.offset.position();
        // The group has read an earlier channel of this name, so it continues with the first record of this one.
        let continued = catalogue.and_then(|catalogue| match catalogue.committed_log(*log) {
            CommittedLog::Continued(log) => Some((log, catalogue.first_offset(log)?)),
            CommittedLog::Current | CommittedLog::Deleted | CommittedLog::Forgotten => None,
        });
        for (log, offset) in continued.into_iter().chain([(*log, position.unwrap_or_default())]) {
            let Some(CopiedLog { log: here, offsets, .. }) = logs.get(&log) else { continue };
            // A negative number is no position in a log, so it stays as it is.
            let CommittedOffset(offset) =
                position.map_or(committed.offset, |_| offset.min(offsets.end).into());
            let metadata = committed.metadata.clone();
            commits.insert(*here, Commit { log: *here, offset, metadata });
        }
    }
    commits.into_values().collect()
}
