//! The handle of a running node.
//!
//! The handle owns nothing of the node but the right to stop it. So the node releases its data directory when it ends,
//! also while the handle exists.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::FutureExt as _;
use tidelog_broker::{AppendedRecords, Broker, ChannelAppend, NewRecord};
use tidelog_messages::protocol::{Search, SearchPage};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

use super::builder::Builder;
use super::error::ServerError;
use super::ports::Addresses;
use super::run::{self, Plan, Signals};
use super::start::released;
use crate::{Session, SessionError};

/// Time between two looks whether the node is ready.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// What a node does. No phase keeps a stopped node from releasing its data directory.
#[derive(Clone, Debug)]
pub enum Phase {
    /// It checks its files and opens its ports. It also returns here if it must rejoin its cluster.
    Starting,
    /// It recovers its data directory.
    Recovering(Weak<Broker>),
    /// It accepts clients. It may still wait for other machines, also to found a cluster.
    Running {
        /// The broker of the node, which may do everything.
        broker: Weak<Broker>,
        /// The session of the program.
        session: Weak<Session>,
        /// The open addresses.
        addresses: Addresses,
    },
    /// It was told to stop, or has failed.
    Stopping,
    /// It has written its last byte, or has given up the stop.
    Stopped,
}

/// A node in this process. Dropping the handle stops the node cleanly, as long as the runtime runs.
///
/// No acknowledged record is lost if the process ends without a stop.
#[derive(Debug)]
pub struct Server {
    data_dir: PathBuf,
    phase: watch::Receiver<Phase>,
    /// The node stops when this is dropped.
    stop: Option<oneshot::Sender<()>>,
    reload: watch::Sender<()>,
    /// `None` once the program has got the result.
    task: Option<JoinHandle<Result<(), ServerError>>>,
}

impl Server {
    /// Describes a node with its data in `data_dir`. It is a cluster of one node, unless [`Builder::member`] says otherwise.
    pub fn builder(data_dir: impl AsRef<Path>) -> Builder {
        Builder::new(data_dir.as_ref())
    }

    pub(super) fn spawn(plan: Plan) -> Self {
        let (phase, watched_phase) = watch::channel(Phase::Starting);
        let (stop, stopped) = oneshot::channel();
        let (reload, reloads) = watch::channel(());
        let data_dir = plan.configuration.settings.data_dir.clone();
        let task = tokio::spawn(run::run(plan, Signals { phase, reloads }, stopped).boxed());
        Self { data_dir, phase: watched_phase, stop: Some(stop), reload, task: Some(task) }
    }

    /// Follows what the node does.
    #[must_use]
    pub fn watch_phase(&self) -> watch::Receiver<Phase> {
        self.phase.clone()
    }

    /// The open addresses. `None` unless the node runs.
    #[must_use]
    pub fn addresses(&self) -> Option<Addresses> {
        let Phase::Running { addresses, .. } = &*self.phase.borrow() else { return None };
        Some(addresses.clone())
    }

    /// Waits until the node is a member of its cluster, each raft group has a leader, and the replicas here are current. It
    /// waits without a limit for the other nodes.
    ///
    /// # Errors
    /// [`SessionError::Stopped`].
    pub async fn ready(&self) -> Result<(), SessionError> {
        while !Box::pin(self.session().await?.broker().cluster().readiness()).await.ready {
            tokio::time::sleep(LOOK_EVERY).await;
        }
        Ok(())
    }

    /// The session of the program, which may do everything. It waits while the node starts.
    ///
    /// Do not keep the result: it belongs to one start of the node, and serves nothing after the node has rejoined its cluster.
    ///
    /// # Errors
    /// [`SessionError::Stopped`].
    pub async fn session(&self) -> Result<Arc<Session>, SessionError> {
        self.running().await.ok_or(SessionError::Stopped)
    }

    /// Waits until the node runs. `None` if it stops instead.
    pub(super) async fn running(&self) -> Option<Arc<Session>> {
        let mut phases = self.phase.clone();
        loop {
            match &*phases.borrow_and_update() {
                Phase::Running { session, .. } => return session.upgrade(),
                Phase::Stopping | Phase::Stopped => return None,
                Phase::Starting | Phase::Recovering(_) => {}
            }
            phases.changed().await.ok()?;
        }
    }

    /// As [`Session::create_channel`].
    ///
    /// # Errors
    /// The channel was not created, unless [`SessionError::may_have_committed`].
    pub async fn create_channel(&self, name: &str, partitions: u32) -> Result<(), SessionError> {
        self.session().await?.create_channel(name, partitions).await
    }

    /// As [`Session::append`]. On success a majority has stored all `records`.
    ///
    /// # Errors
    /// No record is stored, unless [`SessionError::may_have_committed`].
    pub async fn append(
        &self,
        channel: &str,
        records: &[NewRecord<'_>],
    ) -> Result<AppendedRecords, SessionError> {
        Box::pin(self.session().await?.append(ChannelAppend::of(channel, records))).await
    }

    /// As [`Session::search`].
    ///
    /// # Errors
    /// The channel does not exist, or this node cannot tell.
    pub async fn search(&self, channel: &str) -> Result<Search, SessionError> {
        self.session().await?.search(channel).await
    }

    /// As [`Session::read`].
    ///
    /// # Errors
    /// `search` is unchanged.
    pub async fn read(&self, search: &mut Search, wait: Duration) -> Result<SearchPage, SessionError> {
        self.session().await?.read(search, wait).await
    }

    /// Lets the node read its certificates and master keys again. `tidelogd` does that after SIGHUP.
    pub fn reload(&self) {
        self.reload.send_replace(());
    }

    /// Tells the node to stop, and returns at once.
    pub fn begin_stop(&mut self) {
        self.stop = None;
    }

    /// Stops the node: it transfers its leadership, answers the requests under way, and syncs its files. It then waits up to
    /// 15 s for the last user of the data directory, so that another node can open that.
    ///
    /// A client cannot delay the stop: a front-end that has not ended after [`STOP_WITHIN`](crate::STOP_WITHIN) is aborted, and
    /// that is no error. Its clients then do not learn the outcome of their last requests.
    ///
    /// # Errors
    /// As [`Server::ended`], or [`ServerError::StillInUse`].
    pub async fn stop(mut self) -> Result<(), ServerError> {
        self.begin_stop();
        let ended = self.ended().await;
        let released = released(&self.data_dir).await;
        ended.and(released)
    }

    /// Waits until the node has ended. Without a stop, that happens only after an error. Only the first result has it.
    ///
    /// # Errors
    /// Why the start has failed, the node has ended by itself, or the stop was cut short. No acknowledged record is lost.
    pub async fn ended(&mut self) -> Result<(), ServerError> {
        let Some(task) = &mut self.task else { return Ok(()) };
        let joined = task.await;
        self.task = None;
        joined.unwrap_or_else(|error| {
            Err(ServerError::Failed { reason: format!("its task has ended: {error}") })
        })
    }
}
