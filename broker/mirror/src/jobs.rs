//! Runs the long parts of the commands `verify`, `copy-tail` and `failback` as *jobs* on this node. `verify`
//! compares a copy with its source. `copy-tail` sends the records that only this cluster has to another
//! cluster. `failback` prepares the return of the clients to the source.
//!
//! Reading a whole log takes longer than a request may take. So a job is a background task, and the command
//! polls it:
//!
//! 1. The first request for a job starts the task, unless too many jobs run, or another job works on the same
//!    log.
//! 2. Each request waits a moment for the result.
//! 3. The task ends when no request has asked for it for 15 s, or when the node stops. So an interrupted
//!    command leaves no task running.
//!
//! Not here: the command's loop that polls (`tidelog_operations::mirror`).

mod error;
mod found;
pub(crate) mod positions;
pub(crate) mod reader;
pub(crate) mod sides;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use futures_util::FutureExt as _;
use parking_lot::{Mutex, MutexGuard};
use tidelog_broker::Context;
use tidelog_messages::protocol::{
    ErrorReply, EventKind, JobOutcome, JobProgress, LogResult, MirrorJob, MirrorWork, OffsetSpec,
};
use tidelog_state::channels::Channel;
use tidelog_state::cluster::events::quoted;
use tidelog_state::mirrors::Mirror;
use tidelog_wire::ids::{LogId, Offset};
use tokio::sync::{OnceCell, watch};

use crate::{Mirrors, tail, verify};
pub(crate) use error::JobError;
pub(crate) use found::Findings;
use sides::RemoteCluster;

/// Longest wait of a request for the result.
const WAIT: Duration = Duration::from_secs(1);
/// A job and its result are dropped after this time without a request.
const IDLE_MAX: Duration = Duration::from_secs(15);
/// Most jobs that run on one node. This bounds their memory.
const RUNNING_MAX: usize = 4;

pub(crate) type Result<T, E = JobError> = std::result::Result<T, E>;
type Key = (String, MirrorJob);
type ResultReceiver = watch::Receiver<Option<Result<JobProgress, ErrorReply>>>;

/// The jobs of a node.
#[derive(Debug, Default)]
pub(crate) struct Jobs(Mutex<BTreeMap<Key, Entry>>);

#[derive(Debug)]
struct Entry {
    run: Arc<Run>,
    asked_at: Duration,
    finished: ResultReceiver,
}

/// What the jobs of one command share on this node.
#[derive(Debug)]
pub(crate) struct Run {
    pub(crate) name: String,
    pub(crate) source: RemoteCluster,
    /// Where `copy-tail` writes.
    pub(crate) destination: RemoteCluster,
    /// Whether a job has waited for the copy in vain, so that the others need not wait as long.
    pub(crate) has_waited: AtomicBool,
    /// The commits of this cluster's consumer groups and share groups.
    pub(crate) commits: OnceCell<tail::Commits>,
}

/// What a job works with.
#[derive(Clone, Copy)]
pub(crate) struct Job<'a> {
    pub(crate) mirrors: &'a Mirrors,
    pub(crate) run: &'a Run,
}

/// Removes its job from the table, also after a panic.
struct JobTableGuard(Arc<Mirrors>, Key);

impl Drop for JobTableGuard {
    fn drop(&mut self) {
        self.0.jobs.table().remove(&self.1);
    }
}

impl Jobs {
    fn table(&self) -> MutexGuard<'_, BTreeMap<Key, Entry>> {
        self.0.lock()
    }

    fn ask(&self, key: &Key, now: Duration) -> Option<ResultReceiver> {
        let mut table = self.table();
        let entry = table.get_mut(key)?;
        entry.asked_at = now;
        Some(entry.finished.clone())
    }
}

/// Starts a job if that is needed and possible, and waits a moment for its result.
pub(crate) async fn answer(
    mirrors: &Arc<Mirrors>,
    caller: Arc<Context>,
    name: String,
    job: MirrorJob,
) -> Result<JobProgress, ErrorReply> {
    let effects = mirrors.effects();
    let key = (name, job);
    if mirrors.jobs.ask(&key, effects.now()).is_none() {
        mirrors.current_catalogue().await?;
        if let Some(log) = log_of(&key.1.work) {
            // Only the leader answers this, and it has applied everything then.
            let end = mirrors.broker.records().offset_at(log, OffsetSpec::Latest, false).await;
            end.map_err(|error| error.reply())?;
        }
        start(mirrors, caller, &key).map_err(JobError::reply)?;
    }

    let running = Ok(JobProgress::Running(mirrors.broker.node()));
    let Some(mut finished) = mirrors.jobs.ask(&key, effects.now()) else {
        effects.sleep(WAIT / 10).await;
        return running;
    };
    let result = async { finished.wait_for(Option::is_some).await.ok().and_then(|result| result.clone()) };
    match effects.timeout(WAIT, result).await {
        Ok(result) => result.unwrap_or_else(|| Err(sides::not_ready("the result of a job").reply())),
        Err(_) => running,
    }
}

const fn log_of(work: &MirrorWork) -> Option<LogId> {
    match work {
        MirrorWork::VerifyLog(log) | MirrorWork::CopyTail(log, _) => Some(*log),
        MirrorWork::Channels
        | MirrorWork::VerifyRest
        | MirrorWork::PrepareTail(_)
        | MirrorWork::CheckFailback => None,
    }
}

/// Does nothing if the job has to wait for others.
fn start(mirrors: &Arc<Mirrors>, caller: Arc<Context>, key: &Key) -> Result<()> {
    let (name, job) = key;
    let catalogue = mirrors.catalogue();
    let mirror = catalogue.mirror(name).ok_or_else(|| JobError::Gone { what: format!("mirror `{name}`") })?;
    let to = match &job.work {
        MirrorWork::PrepareTail(destination) | MirrorWork::CopyTail(_, destination) => &destination.to,
        MirrorWork::Channels
        | MirrorWork::VerifyLog(_)
        | MirrorWork::VerifyRest
        | MirrorWork::CheckFailback => name,
    };

    let mut table = mirrors.jobs.table();
    let running = table.iter().filter(|(_, entry)| entry.finished.borrow().is_none());
    let logs = Vec::from_iter(running.map(|((_, other), _)| log_of(&other.work)));
    let log = log_of(&job.work);
    if table.contains_key(key) || logs.len() >= RUNNING_MAX || log.is_some() && logs.contains(&log) {
        return Ok(());
    }

    let shared = table.iter().find(|((of, other), entry)| {
        of == name && other.run == job.run && entry.run.destination.client.name() == to
    });
    let run = shared.map(|(_, entry)| Arc::clone(&entry.run)).unwrap_or_else(|| {
        let remote = |source: &str| {
            RemoteCluster::new(mirrors, source, (source == name).then_some(mirror.cluster_id.as_str()))
        };
        Arc::new(Run {
            name: name.clone(),
            source: remote(name),
            destination: remote(to),
            has_waited: AtomicBool::new(false),
            commits: OnceCell::new(),
        })
    });

    let (result, finished) = watch::channel(None);
    table.insert(key.clone(), Entry { run: Arc::clone(&run), asked_at: mirrors.effects().now(), finished });
    drop(table);

    let listed = JobTableGuard(Arc::clone(mirrors), key.clone());
    mirrors.spawn(Box::pin(async move {
        let whole = listed;
        let JobTableGuard(mirrors, key) = &whole;
        let working = async {
            let done = match record_copy(mirrors, &caller, &key.1.work).await {
                Ok(()) => Job { mirrors, run: &run }.work(&key.1.work).await,
                Err(error) => Err(error),
            };
            result.send_replace(Some(done.map_err(JobError::reply)));
            std::future::pending::<()>().await;
        };

        tokio::select! {
            biased;
            () = abandoned(mirrors, key) => {}
            () = working => {}
        }
    }));
    Ok(())
}

/// A job runs as the node. So the audit log must know who has ordered a copy, before any record leaves the cluster.
async fn record_copy(mirrors: &Mirrors, caller: &Context, work: &MirrorWork) -> Result<()> {
    let MirrorWork::CopyTail(log, destination) = work else { return Ok(()) };
    let catalogue = mirrors.catalogue();
    let channel = catalogue.name_of(log.generation).unwrap_or_default();
    let text = format!(
        "asked to copy the tail of partition {} of channel {} to {}",
        log.partition,
        quoted(channel),
        quoted(&destination.to)
    );
    Ok(caller.record_event(EventKind::Channel, text).await?)
}

async fn abandoned(mirrors: &Mirrors, key: &Key) {
    let is_wanted = |entry: &Entry| mirrors.effects().now().saturating_sub(entry.asked_at) < IDLE_MAX;
    while mirrors.jobs.table().get(key).is_some_and(is_wanted) {
        mirrors.effects().sleep(WAIT).await;
    }
}

impl Job<'_> {
    async fn work(self, work: &MirrorWork) -> Result<JobProgress> {
        let mut result = LogResult {
            outcome: JobOutcome::Ok,
            start: Offset::ZERO,
            end: Offset::ZERO,
            records: 0,
            groups: 0,
            messages: Vec::new(),
        };

        let done = match work {
            MirrorWork::Channels => {
                // One error about the source is enough, instead of one for each partition.
                self.run.source.all_topics().boxed().await?;
                let catalogue = self.mirrors.catalogue();
                return Ok(listed(catalogue.linked(&self.run.name).map(|(channel, _)| channel)));
            }
            MirrorWork::VerifyRest => return Ok(JobProgress::Checks(verify::rest(self).boxed().await)),
            MirrorWork::CheckFailback => {
                return Ok(JobProgress::Checks(tail::failback::check(self).boxed().await?));
            }
            MirrorWork::PrepareTail(to) => {
                return Ok(listed(tail::prepare(self, &to.prefix).boxed().await?.iter()));
            }
            MirrorWork::VerifyLog(log) => verify::log(self, *log, &mut result).boxed().await,
            MirrorWork::CopyTail(log, to) => tail::copy(self, *log, &to.prefix, &mut result).boxed().await,
        };

        match done {
            Ok(()) => {}
            Err(error) if error.needs_another_node() => return Err(error),
            Err(error) => error.add_to(&mut result.outcome, &mut result.messages),
        }
        Ok(JobProgress::Log(result))
    }

    /// The mirror as it is now.
    pub(crate) fn mirror(self) -> Result<Mirror> {
        let name = &self.run.name;
        self.mirrors
            .catalogue()
            .mirror(name)
            .cloned()
            .ok_or_else(|| JobError::Gone { what: format!("mirror `{name}`") })
    }
}

fn listed<'a>(channels: impl Iterator<Item = &'a Channel>) -> JobProgress {
    JobProgress::Channels(
        channels
            .map(|channel| (channel.name.clone(), channel.logs().map(|(log, _)| log).collect()))
            .collect(),
    )
}
