//! Restores a backup into a new cluster, and reads everything that this cluster then has.
//!
//! The new cluster has its own virtual time, and no faults. It runs no retention and no compaction, so each record that it
//! lacks is missing in the restore.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidelog_archive::{Archive, ArchiveId};
use tidelog_broker::{Broker, Isolation};
use tidelog_engine::storage::sim_disk::{Crash, SimDisk};
use tidelog_messages::kafka::{ErrorCode, OffsetFetchRequestGroup};
use tidelog_messages::protocol::{Answer, ArchiveInfo, Cluster as _, ConsumerRequest, FetchRequest, Request};
use tidelog_node::runtime::{Executor, NodeHandle, Start};
use tidelog_operations::restore::{self, Options, Scratch};
use tidelog_state::queues::{Queue, QueueKey};
use tidelog_state::versions::TEST_APPLY_VERSION;
use tidelog_wire::batch::{AnyBatch, BatchLimits};
use tidelog_wire::ids::{LogId, NodeId, Offset, TimestampMs};
use tidelog_wire::records::Record;

use super::Tool;
use crate::chance::Chance;
use crate::clients::serve::UnlimitedBudget;
use crate::environment::network::Links;
use crate::environment::processes::Processes;
use crate::environment::store::Store;
use crate::node::{Report, SimNode};
use crate::oracle::compaction::records;
use crate::settings::{EncryptionSettings, Settings};

/// Longest time for the start of the cluster, the restore, and reading it back.
const LIMIT_MICROS: u64 = 120_000_000;
/// Time between two checks of the connections.
const STEP_MICROS: u64 = 50_000;
/// Pause before a read is repeated.
const PAUSE: Duration = Duration::from_millis(20);
/// The incarnation of a node follows from the number of its starts. No node of the old cluster has had so many.
const SESSIONS: u64 = 1 << 20;

/// The new cluster after the restore.
#[derive(Debug)]
pub struct RestoredCluster {
    /// Its logs, by the ids of their originals.
    pub logs: BTreeMap<LogId, RestoredLog>,
    /// Why the restore has warned of torn transactions.
    pub may_be_torn: Option<&'static str>,
}

/// A log of the new cluster.
#[derive(Debug, Default)]
pub struct RestoredLog {
    /// The name of its channel.
    pub channel: String,
    /// From its start to its end.
    pub offsets: Range<Offset>,
    /// Its records, also those of aborted transactions.
    pub records: BTreeMap<Offset, Record>,
    /// Those that a reader of committed records gets.
    pub committed: BTreeSet<Offset>,
    /// Its cursors.
    pub cursors: BTreeMap<String, Offset>,
    /// The committed offset of each consumer group, with its metadata.
    pub commits: BTreeMap<String, (i64, String)>,
    /// The queue of each share group.
    pub queues: BTreeMap<String, Queue>,
}

/// Restores the backup `name` into a cluster like that of `settings`. If that has master keys, the new one encrypts.
///
/// # Errors
/// Why the restore has failed, or is not complete.
pub fn restore(archive: Archive, name: &str, settings: &Settings) -> Result<RestoredCluster, String> {
    let nodes = settings.backups.new_nodes;
    let zones = "-";
    let maintenance_micros = 2 * LIMIT_MICROS;
    let settings = Settings {
        nodes,
        zones,
        maintenance_micros,
        data_groups: 2,
        checkpoint_bytes: 1 << 20,
        little_memory: false,
        has_cluster_settings: false,
        encryption: EncryptionSettings {
            from_start: settings.encryption.is_used(),
            ..settings.encryption.clone()
        },
        ..settings.clone()
    };

    let mut chance = Chance::new(settings.seed).fork(574);
    let processes = Processes::new(chance.fork(1), 100);
    let links = Links::new(chance.fork(2), settings.network);
    let store = Arc::new(Store::new(chance.fork(3)));
    let tool = Tool::new(processes.begin(Arc::default()), chance.fork(4), 200);
    links.heal();
    store.calm_down();

    let voters: Vec<NodeId> = (0..nodes).map(NodeId).collect();
    let start = |id: &NodeId| {
        let mut node =
            SimNode::new(*id, SimDisk::new(chance.draw()), Start::Bootstrap { voters: voters.clone() });
        node.sessions = SESSIONS;
        node.start(&settings, &processes, &links, &store);
        tool.add(&node);
        node
    };

    let nodes: Vec<SimNode> = voters.iter().map(start).collect();
    let started = run_until(&processes, &links, |started| {
        let is_prepared = |node: &NodeHandle| {
            is_upgraded(node) && node.catalogue().master_key().is_some() == settings.encryption.is_used()
        };
        (started.len() == nodes.len() && started.iter().all(is_prepared)).then(|| started.to_vec())
    });

    let result = started.and_then(|handles| {
        let executor: &dyn Executor = &tool.process;
        let storage = store.scanner.watch("the tool", &SimDisk::new(0));
        let scratch = Scratch { storage, dir: PathBuf::from("/"), next_number: 0.into() };
        let work = restore_and_read(Arc::clone(&tool), handles, archive, name.to_owned(), scratch);
        let mut result = executor.start(Box::pin(work));
        run_until(&processes, &links, |_| result.try_recv().ok())?
    });

    drop(processes.kill(tool.process.number));
    for node in nodes {
        links.leave(node.id);
        let remains = node.running.as_ref().map(|running| processes.kill(running.process.number));
        node.disk.crash(Crash::ProcessOnly);
        drop(remains);
    }
    store.forbidden_write().map_or(result, Err)
}

/// Runs the nodes until there is a `result`. That gets the nodes that have started meanwhile.
fn run_until<T>(
    processes: &Processes<Report>,
    links: &Links,
    mut result: impl FnMut(&[NodeHandle]) -> Option<T>,
) -> Result<T, String> {
    let mut started = Vec::new();
    while processes.now().0 < LIMIT_MICROS {
        links.tend(processes.now());
        for (_, report) in processes.run(processes.now().after(STEP_MICROS)) {
            if let Report::Started(handle) = report {
                started.push(handle);
            } else if matches!(report, Report::NotStarted(_) | Report::Fatal(_)) {
                return Err(format!("a node of the new cluster: {report:?}"));
            }
        }
        if let Some(result) = result(&started) {
            return Ok(result);
        }
    }
    Err(format!("the new cluster has no result after {}", processes.now()))
}

async fn restore_and_read(
    tool: Arc<Tool>,
    nodes: Vec<NodeHandle>,
    archive: Archive,
    name: String,
    scratch: Scratch,
) -> Result<RestoredCluster, String> {
    let ArchiveInfo { cluster, origin, .. } = archive_of(&tool).await?;
    let options = Options { backup: Some(name.parse()?), ..Options::default() };
    let client = tool.client();
    let own = ArchiveId { cluster, origin };
    let restored = restore::run(&client, &archive, own, options, scratch, Arc::new(())).await;
    let restored = restored.map_err(|error| error.to_string())?;
    if !restored.complete {
        return Err(format!("{restored:?}"));
    }

    let mut logs = BTreeMap::new();
    let commits = read_commits(&tool).await?;
    for partition in &restored.partitions {
        let mut log = loop {
            if let Some(log) = read_log(&tool, &nodes, &partition.channel, partition.log).await {
                break log;
            }
            tool.process.sleep(PAUSE).await;
        };
        log.commits = commits
            .get(&(partition.channel.clone(), partition.partition.cast_signed()))
            .cloned()
            .unwrap_or_default();
        logs.insert(partition.from, log);
    }
    Ok(RestoredCluster { logs, may_be_torn: restored.transactions.and_then(|ended| ended.may_be_torn) })
}

async fn archive_of(tool: &Tool) -> Result<ArchiveInfo, String> {
    let answer = tool.call(Request::Archive, Bytes::new()).await;
    if let Ok(Answer::Archive(info)) = answer { Ok(info) } else { Err(format!("{answer:?}")) }
}

/// Whether all groups of a node have the newest rules, as those of the old cluster may have had.
fn is_upgraded(node: &NodeHandle) -> bool {
    let groups = node.groups();
    !groups.is_empty()
        && groups.into_iter().all(|group| node.readers().apply_version(group) == TEST_APPLY_VERSION)
}

/// The commits of all consumer groups, by channel and partition.
async fn read_commits(
    tool: &Tool,
) -> Result<BTreeMap<(String, i32), BTreeMap<String, (i64, String)>>, String> {
    let mut names = Vec::new();
    let mut commits = BTreeMap::<_, BTreeMap<_, _>>::new();
    for stored_by in archive_of(tool).await?.groups {
        let listed = tool.call(Request::Consumers(ConsumerRequest::List { stored_by }), Bytes::new()).await;
        let Ok(Answer::ConsumerGroups(groups)) = listed else { return Err(format!("{listed:?}")) };
        names.extend(groups.into_iter().map(|group| group.name));
    }

    for name in names {
        // Only its coordinator answers.
        for broker in tool.brokers().into_iter().cycle() {
            let all =
                OffsetFetchRequestGroup { group_id: name.clone(), ..OffsetFetchRequestGroup::default() };
            let found = broker.consumer_groups().fetch_offsets(all).await;
            for topic in found.topics {
                for one in topic.partitions {
                    let commit = (one.committed_offset, one.metadata.unwrap_or_default());
                    commits
                        .entry((topic.name.clone(), one.partition_index))
                        .or_default()
                        .insert(name.clone(), commit);
                }
            }

            if found.error_code == ErrorCode::NONE {
                break;
            }
            tool.process.sleep(PAUSE).await;
        }
    }
    Ok(commits)
}

/// Reads a log from its leader, without the commits. `None` if that fails.
async fn read_log(tool: &Tool, nodes: &[NodeHandle], channel: &str, log: LogId) -> Option<RestoredLog> {
    let leader = tool.leader(channel, log)?;
    let broker = tool.brokers().into_iter().find(|broker| broker.node() == leader)?;
    let node = nodes.iter().find(|node| node.identity().node == leader)?;
    let catalogue = node.catalogue();
    let offsets = node.log_start(log)?..node.reader(log)?.end();
    let group = catalogue.channel_of(log.generation)?.group(log.partition)?;
    let share_groups = catalogue.share_groups();
    let queue_of = |queue| {
        let stored =
            node.readers().queues(group)?.read(|all| all.all().get(&QueueKey { log, queue }).cloned());
        let new = || Queue::at(Offset::ZERO, TimestampMs::ZERO);
        Some((share_groups.owner(queue)?.0.to_owned(), stored.unwrap_or_else(new)))
    };

    let queues = share_groups.of_channel(channel).filter_map(queue_of).collect();
    Some(RestoredLog {
        channel: catalogue.name_of(log.generation)?.to_owned(),
        records: fetch_all(&broker, log, &offsets, Isolation::Uncommitted).await?,
        committed: fetch_all(&broker, log, &offsets, Isolation::Committed).await?.into_keys().collect(),
        offsets,
        cursors: node.readers().cursors(log)?,
        commits: BTreeMap::new(),
        queues,
    })
}

/// The records that a consumer gets. A transaction that the restore has left open stops it early.
async fn fetch_all(
    broker: &Broker,
    log: LogId,
    offsets: &Range<Offset>,
    isolation: Isolation,
) -> Option<BTreeMap<Offset, Record>> {
    let mut offset = offsets.start;
    let mut all = BTreeMap::new();
    loop {
        let request = FetchRequest {
            log,
            offset,
            max_bytes: 1 << 20,
            min_bytes: 0,
            max_wait_ms: 0,
            any_replica: false,
            isolation,
        };

        let fetched = broker.records().fetch(&request, &mut UnlimitedBudget).await.ok()?;
        for mut batches in fetched.batches {
            while let Some(batch) = AnyBatch::take_first(&mut batches, BatchLimits::CAP).ok()? {
                let found = if batch.is_control() { Vec::new() } else { records(batch.bytes()) };
                all.extend(found.into_iter().map(|record| (record.offset, record)));
            }
        }

        if fetched.next_offset <= offset {
            return Some(all.split_off(&offsets.start));
        }
        offset = fetched.next_offset;
    }
}
