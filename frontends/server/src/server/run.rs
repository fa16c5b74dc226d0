//! The task that owns a node, from its start to its end.
//!
//! | event | the task |
//! |---|---|
//! | the program stops the node, or drops its handle | stops it |
//! | a front-end ends or panics | stops it, and returns [`ServerError::FrontEndEnded`] |
//! | the node no longer knows what is durable | abandons it without a further write, and returns [`ServerError::Failed`] |
//! | the node must rejoin its cluster | abandons it, and starts it again |
//!
//! A stop, within `stop_seconds`:
//! 1. Let front-ends append the records that they hold.
//! 2. Transfer leadership to other nodes.
//! 3. Refuse new requests, answer waiting fetches, and end the tasks of mirrors.
//! 4. Sync all files and write the last checkpoints.
//! 5. Answer the requests under way, and close the connections.
//!
//! No acknowledged record is lost, even if the stop is interrupted.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use tidelog_broker::{BoxedFuture, Broker};
use tidelog_node::runtime::{FatalHook, NodeHandle, Reformat, Start};
use tokio::sync::{oneshot, watch};
use tokio::task::{Id, JoinError, JoinSet};
use tokio::time::timeout;

use super::capacity::Capacity;
use super::error::ServerError;
use super::handle::Phase;
use super::start::start;
use crate::config::{Configuration, StartMode};
use crate::front_end::{Binder, StopSignals};
use crate::{STOP_WITHIN, Session};

/// The time that a front-end gets beyond [`STOP_WITHIN`], to close its sockets.
const CLOSE_WITHIN: Duration = Duration::from_millis(500);

/// Gets the reason why a node no longer knows what is durable.
pub(super) type FailureHook = Arc<dyn Fn(&str) + Send + Sync>;

/// What a program has asked for.
pub(super) struct Plan {
    pub(super) configuration: Arc<Configuration>,
    pub(super) capacity: Capacity,
    pub(super) mode: StartMode,
    pub(super) front_ends: Vec<Binder>,
    pub(super) on_failure: FailureHook,
}

/// The connections to the handle.
pub(super) struct Signals {
    pub(super) phase: watch::Sender<Phase>,
    /// Changes when the node must read its certificates and keys again.
    pub(super) reloads: watch::Receiver<()>,
}

impl Signals {
    /// A start that has outlasted its stop reports nothing.
    pub(super) fn enter(&self, next: Phase) {
        if !matches!(*self.phase.borrow(), Phase::Stopped) {
            self.phase.send_replace(next);
        }
    }
}

/// A running node with its front-ends.
pub(super) struct ServingNode {
    pub(super) broker: Arc<Broker>,
    pub(super) handle: NodeHandle,
    pub(super) front_ends: FrontEnds,
    /// The session of the program.
    pub(super) session: Option<Arc<Session>>,
    /// Tasks that would not end by themselves.
    pub(super) tasks: JoinSet<()>,
    #[cfg(feature = "otlp")]
    pub(super) traces: Option<super::traces::Traces>,
}

/// The tasks of the front-ends. Dropping this value aborts them.
#[derive(Default)]
pub(super) struct FrontEnds {
    pub(super) stop: StopSignals,
    tasks: JoinSet<()>,
    names: BTreeMap<Id, &'static str>,
}

/// Why a node stops serving.
enum Event {
    Stop,
    FrontEndEnded(ServerError),
    Failed(String),
    Rejoin(Reformat),
}

/// Runs a node until the sender of `stop` is dropped.
pub(super) async fn run(
    plan: Plan,
    signals: Signals,
    stop: oneshot::Receiver<()>,
) -> Result<(), ServerError> {
    tracing::info!("limits: {}", plan.capacity);
    for excess in plan.capacity.excesses(&plan.configuration.settings) {
        tracing::warn!("{excess}");
    }

    let signals = Arc::new(signals);
    let outcome = Box::pin(serve(&Arc::new(plan), &signals, stop)).await;
    signals.phase.send_replace(Phase::Stopped);
    outcome
}

async fn serve(
    plan: &Arc<Plan>,
    signals: &Arc<Signals>,
    mut stop: oneshot::Receiver<()>,
) -> Result<(), ServerError> {
    let (fatal, mut failures) = fatal(&plan.on_failure);
    let mut again = None;
    loop {
        let mut starting = starting(plan, signals, again.take(), &fatal);
        let (mut serving, opened) = tokio::select! {
            started = &mut starting => started?,
            _ = &mut stop => return end_start(plan, starting, &failures).await,
        };
        let event = match opened {
            Err(error) => Event::FrontEndEnded(error),
            Ok(()) => tokio::select! {
                biased;
                reason = failure(&mut failures) => Event::Failed(reason),
                _ = &mut stop => Event::Stop,
                error = serving.front_ends.ended() => Event::FrontEndEnded(error),
                reformat = must_rejoin(&serving.handle) => Event::Rejoin(reformat),
            },
        };

        let is_rejoin = matches!(event, Event::Rejoin(_));
        signals.phase.send_replace(if is_rejoin { Phase::Starting } else { Phase::Stopping });
        match event {
            Event::Stop => return stop_in_time(plan, serving, &mut failures).await,
            Event::FrontEndEnded(error) => {
                // The program must learn the cause of the stop, unless the node has failed too.
                let Err(failed @ ServerError::Failed { .. }) =
                    stop_in_time(plan, serving, &mut failures).await
                else {
                    return Err(error);
                };
                tracing::error!("{error}");
                return Err(failed);
            }
            Event::Failed(reason) => return Err(abandon_in_time(plan, serving, reason).await),
            Event::Rejoin(reformat) => {
                // The next start gives up all replicas, so there is nothing to transfer or to sync.
                serving.abandon().await?;
                again = Some(Start::Rejoin { given_up: reformat.given_up });
            }
        }
    }
}

/// A node that has recovered, and the result of the steps after that.
type StartResult = Result<(ServingNode, Result<(), ServerError>), ServerError>;

fn starting(
    plan: &Arc<Plan>,
    signals: &Arc<Signals>,
    again: Option<Start>,
    fatal: &FatalHook,
) -> BoxedFuture<StartResult> {
    let plan = Arc::clone(plan);
    let signals = Arc::clone(signals);
    let fatal = fatal.clone();
    Box::pin(async move { Box::pin(start(&plan, &signals, again, fatal)).await })
}

/// Ends a node that is still starting. A recovery cannot be interrupted within the process, so it may outlast `stop_seconds`.
/// The stop does not hide an error of the start.
async fn end_start(
    plan: &Plan,
    starting: BoxedFuture<StartResult>,
    failures: &watch::Receiver<Option<String>>,
) -> Result<(), ServerError> {
    let ending = async {
        let (serving, opened) = starting.await?;
        let abandoned = serving.abandon().await;
        opened.and(abandoned)
    };
    let seconds = plan.configuration.settings.stop_seconds;
    let ended = timeout(Duration::from_secs(seconds), tokio::spawn(ending.boxed())).await;
    if let Some(reason) = failures.borrow().clone() {
        return Err(ServerError::Failed { reason });
    }

    match ended {
        Ok(Ok(result)) => result,
        Ok(Err(panic)) => Err(ServerError::Failed { reason: format!("its start has ended: {panic}") }),
        Err(_late) => Err(ServerError::StopCutShort { seconds }),
    }
}

/// The hook of the node, and the first reason that it has got.
fn fatal(hook: &FailureHook) -> (FatalHook, watch::Receiver<Option<String>>) {
    let hook = Arc::clone(hook);
    let (sender, receiver) = watch::channel(None);
    let fatal = FatalHook::new(move |reason| {
        if catch_unwind(AssertUnwindSafe(|| hook(reason))).is_err() {
            tracing::error!("the hook for failures has panicked");
        }
        sender.send_modify(|first| {
            first.get_or_insert_with(|| reason.to_owned());
        });
    });
    (fatal, receiver)
}

async fn failure(failures: &mut watch::Receiver<Option<String>>) -> String {
    let first = failures.wait_for(Option::is_some).await.ok().and_then(|reason| reason.clone());
    match first {
        Some(reason) => reason,
        None => std::future::pending().await,
    }
}

/// Completes when the node has found that it must rejoin the cluster with a new identity.
async fn must_rejoin(handle: &NodeHandle) -> Reformat {
    let mut demanded = handle.watch_reformat();
    match demanded.wait_for(Option::is_some).await.map(|demanded| demanded.clone()) {
        Ok(Some(reset)) => reset,
        // The node has stopped.
        Ok(None) | Err(_) => std::future::pending().await,
    }
}

/// Stops the node. Abandons it after `stop_seconds`, or if it fails meanwhile.
async fn stop_in_time(
    plan: &Plan,
    mut serving: ServingNode,
    failures: &mut watch::Receiver<Option<String>>,
) -> Result<(), ServerError> {
    let seconds = plan.configuration.settings.stop_seconds;
    let stopped = tokio::select! {
        biased;
        reason = failure(failures) => Err(reason),
        stopped = timeout(Duration::from_secs(seconds), Box::pin(serving.stop())) => Ok(stopped),
    };
    let failed = failures.borrow().clone();

    match failed.map_or(stopped, Err) {
        Ok(Ok(stopped)) => stopped,
        Ok(Err(_late)) => {
            // A thread may hang on a broken disk.
            tokio::spawn(serving.abandon().boxed());
            Err(ServerError::StopCutShort { seconds })
        }
        Err(reason) => Err(abandon_in_time(plan, serving, reason).await),
    }
}

/// Ends a node that has failed. Its threads continue to end in the background after `stop_seconds`.
async fn abandon_in_time(plan: &Plan, serving: ServingNode, reason: String) -> ServerError {
    let within = Duration::from_secs(plan.configuration.settings.stop_seconds);
    drop(timeout(within, tokio::spawn(serving.abandon().boxed())).await);
    ServerError::Failed { reason }
}

impl ServingNode {
    /// The error is that of a front-end that has panicked meanwhile.
    async fn stop(&mut self) -> Result<(), ServerError> {
        self.tasks.abort_all();
        self.front_ends.announce_stop().await;
        self.broker.flush_audit_log().await;

        let mut stopping = self.handle.watch_stopping();
        let refusing = async {
            // The node serves until it has transferred its leadership, so that clients learn the name
            // of the next leader.
            drop(stopping.wait_for(|stopping| *stopping).await);
            self.broker.begin_stop();
        };
        tokio::join!(self.handle.stop(), refusing);
        self.front_ends.finish().await
    }

    /// Ends the node as if its process had been killed, and then its front-ends.
    async fn abandon(mut self) -> Result<(), ServerError> {
        self.broker.begin_stop();
        self.handle.abandon().await;
        self.front_ends.stop.announced.send_replace(true);
        self.front_ends.finish().await
    }
}

impl FrontEnds {
    pub(super) fn spawn(&mut self, name: &'static str, task: BoxedFuture<()>) {
        self.names.insert(self.tasks.spawn(task).id(), name);
    }

    /// Completes when a task has ended.
    async fn ended(&mut self) -> ServerError {
        match self.tasks.join_next_with_id().await {
            Some(joined) => self.error_of(joined),
            None => std::future::pending().await,
        }
    }

    /// Fails if a task has ended.
    pub(super) fn check(&mut self) -> Result<(), ServerError> {
        self.tasks.try_join_next_with_id().map_or(Ok(()), |joined| Err(self.error_of(joined)))
    }

    fn error_of(&self, joined: Result<(Id, ()), JoinError>) -> ServerError {
        let (id, how) = match joined {
            Ok((id, ())) => (id, "its task has returned".to_owned()),
            Err(error) => (error.id(), error.to_string()),
        };
        ServerError::FrontEndEnded { front_end: self.names.get(&id).copied().unwrap_or_default(), how }
    }

    /// Completes when no front-end delays the stop.
    async fn announce_stop(&self) {
        self.stop.announced.send_replace(true);
        self.stop.announced.closed().await;
    }

    /// Lets the front-ends answer their last requests. Fails if one of them panics.
    async fn finish(&mut self) -> Result<(), ServerError> {
        self.stop.finishing.send_replace(true);
        let mut first_panic = None;
        let ended = async {
            while let Some(joined) = self.tasks.join_next().await {
                first_panic = first_panic.take().or(joined.err());
            }
        };
        if timeout(STOP_WITHIN + CLOSE_WITHIN, ended).await.is_err() {
            tracing::warn!("the stop interrupts a front-end, because it took too long");
            self.tasks.shutdown().await;
        }
        first_panic.map_or(Ok(()), |panic| Err(self.error_of(Err(panic))))
    }
}
