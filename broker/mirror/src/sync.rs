//! Copies everything but records from a source: topics, partitions, settings, the offsets of consumer groups
//! and share groups, and ACLs.
//!
//! Clients need all of these after a *promotion*, which makes the copies writable, and the source does not
//! announce changes. So the leader of the meta group compares both clusters every 5 s, in a *round*, and
//! proposes only the differences. A round stores no progress, so a new leader needs no hand-over.
//!
//! A problem with one topic, consumer group or share group stops only the copying of that topic or group. But
//! all offsets wait while the records of a topic lag. Any consumer may write its results to that topic, and
//! its offset must not arrive before these results. The offsets do not wait for a copy that is halted or has
//! never been complete, or for a transaction that stays open for 30 s. If its results are there, a consumer can
//! skip work after a failover (`positions`).
//!
//! | file | content |
//! |---|---|
//! | `visibility` | finds out whether the source hides topics or groups |
//! | `topics`, `settings` | new channels, more partitions, and their settings |
//! | `groups` | reads the consumer groups and share groups of the source |
//! | `positions` | decides when the offsets of groups may be stored, and stores the offsets of consumer groups |
//! | `queues` | stores the offsets and settings of share groups |
//! | `rules` | translates and copies ACLs |
//! | `problem` | what a round reports if it cannot copy something |
//!
//! Not here: copying records, and stopping a copy whose source differs (`copier`).

pub(crate) mod groups;
mod positions;
pub(crate) mod problem;
pub(crate) mod queues;
pub(crate) mod rules;
pub(crate) mod settings;
#[cfg(test)]
mod tests;
pub(crate) mod topics;
pub(crate) mod visibility;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use parking_lot::{Mutex, MutexGuard};
use tidelog_messages::protocol::{MirrorProblem, MirrorState, SyncInfo};
use tidelog_state::mirrors::Mirror;
use tidelog_wire::ids::{GroupId, Term, TimestampMs};

use crate::Mirrors;
use crate::protection::LocalGroups;
use crate::source::{Client, Metadata, SourceError};
pub(crate) use positions::yield_commits;
use problem::{Problem, Problems};

/// The pause between two rounds.
const ROUND_EVERY: Duration = Duration::from_secs(5);
/// Another node looks this often whether it has become the leader.
const LEADER_CHECK_EVERY: Duration = Duration::from_secs(1);
/// Once in this many rounds, a round relies on no earlier round. It finds hidden topics, and groups that an
/// operator has deleted here.
const THOROUGH_EVERY: u64 = 60;

/// The comparisons that this node runs, by mirror.
#[derive(Debug, Default)]
pub(crate) struct RunningComparisons(Mutex<BTreeMap<String, (Arc<Comparison>, SyncInfo)>>);

/// The comparison of one mirror in one term of the meta group.
#[derive(Debug)]
struct Comparison {
    /// The id of the mirror, the term, and the cluster id of the source.
    of: (u64, Term, String),
    client: Client,
    /// A promotion takes this lock too, so no older offset follows its last ones.
    memory: tokio::sync::Mutex<Memory>,
}

/// What a round leaves to the next one.
#[derive(Debug, Default)]
struct Memory {
    rounds: u64,
    hides_topics: bool,
    topics: topics::Memory,
    local_groups: LocalGroups,
    positions: positions::Memory,
}

/// What the steps of one round share.
struct Round<'a> {
    mirrors: &'a Mirrors,
    name: &'a str,
    mirror: &'a Mirror,
    client: &'a Client,
    metadata: Metadata,
    /// The topics of a promotion. `None` in a regular round.
    promoted: Option<&'a BTreeSet<String>>,
}

impl Round<'_> {
    fn has_topic(&self, name: &str) -> bool {
        self.promoted.is_none_or(|topics| topics.contains(name))
    }
}

impl RunningComparisons {
    /// The result of the last round, if this node compares the mirror.
    pub(crate) fn report(&self, name: &str) -> Option<SyncInfo> {
        self.all().get(name).map(|(_, info)| info.clone())
    }

    fn all(&self) -> MutexGuard<'_, BTreeMap<String, (Arc<Comparison>, SyncInfo)>> {
        self.0.lock()
    }
}

/// Compares all mirrors, each at its own pace, while this node leads the meta group.
pub(crate) async fn run(mirrors: Arc<Mirrors>) {
    let mut names = BTreeSet::new();
    let mut running = FuturesUnordered::new();
    let mut changes = mirrors.handle.watch_catalogue();
    loop {
        for (name, _) in mirrors.catalogue().mirrors() {
            if names.insert(name.to_owned()) {
                running.push(follow(Arc::clone(&mirrors), name.to_owned()).boxed());
            }
        }
        tokio::select! {
            biased;
            Some(name) = running.next() => drop(names.take(&name)),
            changed = changes.changed() => if changed.is_err() { return },
        }
    }
}

/// Runs the rounds of one mirror. Returns its name once it is deleted.
async fn follow(mirrors: Arc<Mirrors>, name: String) -> String {
    while let Some(state) = mirrors.catalogue().mirror(&name).map(|mirror| mirror.state) {
        let comparison = comparison(&mirrors, &name).filter(|_| state == MirrorState::Following);
        let Some(comparison) = comparison else {
            mirrors.effects().sleep(LEADER_CHECK_EVERY).await;
            continue;
        };
        let mut problems = Problems::default();
        let read_at = compare(&mirrors, &name, &comparison, &mut problems).await;
        let read_at = problems.check(read_at).flatten().filter(|_| problems.failures.is_empty());

        if let Some((_, info)) = mirrors.sync.all().get_mut(&name) {
            *info = SyncInfo { synced_at: read_at.or(info.synced_at), problems: problems.into_list() };
        }
        mirrors.effects().sleep(ROUND_EVERY).await;
    }
    mirrors.sync.all().remove(&name);
    name
}

/// The comparison of a mirror, if this node leads the meta group. Another leader may have changed anything, so each
/// term has a new one.
fn comparison(mirrors: &Mirrors, name: &str) -> Option<Arc<Comparison>> {
    let catalogue = mirrors.catalogue();
    let mut all = mirrors.sync.all();
    let known = all.remove(name);
    let term = mirrors.handle.status(GroupId::META).filter(|_| mirrors.leads(GroupId::META))?.term;
    let mirror = catalogue.mirror(name).filter(|mirror| mirror.state != MirrorState::Promoted)?;
    let of = (mirror.id, term, mirror.cluster_id.clone());
    let (comparison, info) = known.filter(|(known, _)| known.of == of).unwrap_or_else(|| {
        let client = mirrors.client(name, Some(&mirror.cluster_id));
        (Arc::new(Comparison { of, client, memory: tokio::sync::Mutex::default() }), SyncInfo::default())
    });
    all.insert(name.to_owned(), (Arc::clone(&comparison), info));
    Some(comparison)
}

/// One round. Returns the time at which the source had the group offsets that this cluster has now.
async fn compare(
    mirrors: &Mirrors,
    name: &str,
    comparison: &Comparison,
    problems: &mut Problems,
) -> Result<Option<TimestampMs>, SourceError> {
    let client = &comparison.client;
    let memory = &mut *comparison.memory.lock().await;
    let metadata = client.metadata(None).await?;
    let catalogue = mirrors.catalogue();
    let mirror = catalogue.mirror(name).filter(|mirror| mirror.id == comparison.of.0);
    let Some(mirror) = mirror.filter(|mirror| mirror.state == MirrorState::Following) else {
        return Ok(None);
    };
    let round = Round { mirrors, name, mirror, client, metadata, promoted: None };
    let is_thorough = memory.rounds.is_multiple_of(THOROUGH_EVERY);

    memory.rounds += 1;
    if is_thorough {
        memory.positions.forget();
        memory.local_groups = LocalGroups::default();
    }

    Box::pin(topics::sync(&round, &mut memory.topics, problems)).await;
    Box::pin(rules::sync(&round, &mut memory.local_groups, problems)).await;
    let may_describe = problems.check(visibility::check_cluster(client).await) == Some(true);
    if may_describe && (is_thorough || memory.hides_topics) {
        let hidden = visibility::search(client, &round.metadata, mirror).await;
        memory.hides_topics = !hidden.as_ref().is_ok_and(Vec::is_empty);
        for topic in problems.check(hidden).unwrap_or_default() {
            problems.fail(Problem::Hidden { topic });
        }
    }
    Ok(Box::pin(positions::sync(&round, &mut memory.positions, problems)).await)
}

/// The consumer groups and share groups that have offsets in the topics of a promotion.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct LastOffsets {
    /// A hash of these offsets.
    pub(crate) hash: u64,
    /// The consumer groups and share groups that have members at the source, and so may commit again.
    pub(crate) members: Vec<MirrorProblem>,
}

/// The last round for `topics` before their promotion. On success, this cluster has their settings, the ACLs and their
/// stable group offsets.
pub(crate) async fn finish(
    mirrors: &Mirrors,
    name: &str,
    topics: &BTreeSet<String>,
) -> Result<LastOffsets, Vec<MirrorProblem>> {
    let changed = || {
        let cause = "the mirror or the leader of the meta group has changed; repeat the command";
        vec![MirrorProblem::of(Problem::not_stored("the last group offsets", cause))]
    };
    let comparison = comparison(mirrors, name).ok_or_else(changed)?;
    let client = &comparison.client;
    let mut problems = Problems::default();
    let memory = &mut *comparison.memory.lock().await;
    let metadata = client.metadata(None).await.map_err(|error| vec![MirrorProblem::of(error)])?;
    let catalogue = mirrors.catalogue();
    let mirror = catalogue.mirror(name).filter(|mirror| mirror.id == comparison.of.0).ok_or_else(changed)?;
    let round = Round { mirrors, name, mirror, client, metadata, promoted: Some(topics) };

    problems.check(visibility::check_cluster(client).await);
    Box::pin(topics::sync(&round, &mut topics::Memory::default(), &mut problems)).await;
    Box::pin(rules::sync(&round, &mut LocalGroups::default(), &mut problems)).await;
    memory.positions = positions::Memory::default();

    let hash = Box::pin(positions::finish(&round, &mut problems)).await;
    if problems.failures.iter().all(|problem| problem.code == Some(Problem::MEMBERS)) {
        return Ok(LastOffsets { hash, members: problems.failures });
    }
    Err(problems.failures)
}
