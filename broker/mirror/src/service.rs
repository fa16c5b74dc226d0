//! The entry point of this crate on a node. It starts the background tasks of mirrors, which copy the topics of
//! other clusters, and passes each request to its module.
//!
//! This file also holds the state that all modules of the
//! crate share. The tasks own this state, and end when the broker begins to stop. They keep nothing that a
//! restart needs.

use std::fmt;
use std::sync::Arc;

use futures_util::future::select;
use tidelog_broker::{BoxedFuture, Broker, BrokerError, Context, Effects, MirrorService};
use tidelog_messages::protocol::{ErrorReply, MirrorAnswer, MirrorRequest};
use tidelog_node::runtime::NodeHandle;
use tidelog_state::machine::Catalogue;
use tidelog_state::mirrors::{Mirror, MirrorChange, MirrorRefusal};
use tidelog_state::outcome::Outcome;
use tidelog_wire::ids::GroupId;

use crate::source::{Client, KnownBrokers, Sources, printable};
use crate::{adoption, copier, copies, jobs, lifecycle, plan, promotion, status, sync, watch};

/// The mirrors of one node.
pub struct Mirrors {
    /// The broker of the node itself, which may do everything.
    pub(crate) broker: Arc<Broker>,
    pub(crate) handle: NodeHandle,
    pub(crate) sources: Arc<dyn Sources>,
    known_brokers: KnownBrokers,
    pub(crate) copier: copier::Copier,
    pub(crate) jobs: jobs::Jobs,
    pub(crate) sync: sync::RunningComparisons,
    pub(crate) status: status::StatusMemory,
    pub(crate) watch: watch::WatchRounds,
}

/// Starts the mirrors of a node whose own `broker` is attached to `handle`. They run until the broker begins to stop.
pub fn start(broker: Arc<Broker>, handle: NodeHandle, sources: Arc<dyn Sources>) -> Arc<Mirrors> {
    let mirrors = Mirrors::new(broker, handle, sources);
    mirrors.spawn(Box::pin(copier::run(Arc::clone(&mirrors))));
    mirrors.spawn(Box::pin(sync::run(Arc::clone(&mirrors))));
    mirrors.spawn(Box::pin(watch::run(Arc::clone(&mirrors))));
    mirrors.spawn(Box::pin(status::observe(Arc::clone(&mirrors))));
    mirrors.spawn(Box::pin(copies::report_halts(Arc::clone(&mirrors))));
    mirrors
}

impl fmt::Debug for Mirrors {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Mirrors").field("node", &self.broker.node()).finish_non_exhaustive()
    }
}

impl Mirrors {
    /// Answers requests, but has no tasks.
    pub(crate) fn new(broker: Arc<Broker>, handle: NodeHandle, sources: Arc<dyn Sources>) -> Arc<Self> {
        let mirrors = Arc::new(Self {
            known_brokers: KnownBrokers::default(),
            copier: copier::Copier::default(),
            jobs: jobs::Jobs::default(),
            sync: sync::RunningComparisons::default(),
            status: status::StatusMemory::default(),
            watch: watch::WatchRounds::default(),
            broker,
            handle,
            sources,
        });
        mirrors.broker.attach_mirrors(Arc::<Self>::downgrade(&mirrors));
        mirrors
    }

    /// Runs `task` until it ends, or the broker begins to stop.
    pub(crate) fn spawn(&self, task: BoxedFuture<()>) {
        let either = select(self.broker.stopped(), task);
        self.effects().executor.spawn(Box::pin(async move { drop(either.await) }));
    }

    pub(crate) fn effects(&self) -> &Effects {
        self.broker.effects()
    }

    /// The catalogue, as this node has applied it.
    pub(crate) fn catalogue(&self) -> Arc<Catalogue> {
        self.handle.catalogue()
    }

    /// The catalogue with all changes that were acknowledged before the call.
    pub(crate) async fn current_catalogue(&self) -> Result<Arc<Catalogue>, ErrorReply> {
        match self.broker.catch_up_catalogue().await {
            true => Ok(self.catalogue()),
            false => Err(BrokerError::NotReady { what: "the meta group".to_owned() }.reply()),
        }
    }

    /// Whether this node leads `group`, and has applied all entries of earlier leaders.
    pub(crate) fn leads(&self, group: GroupId) -> bool {
        self.handle
            .status(group)
            .is_some_and(|status| status.serves && status.leader == Some(self.broker.node()))
    }

    /// A new client of the source `name`. Without `cluster_id`, it accepts the first cluster that it meets.
    pub(crate) fn client(&self, name: &str, cluster_id: Option<&str>) -> Client {
        Client::new(
            Arc::clone(&self.sources),
            self.effects().clone(),
            Arc::clone(&self.known_brokers),
            name,
            cluster_id,
        )
    }

    /// Changes a mirror in the name of the cluster itself.
    pub(crate) async fn change(
        &self,
        name: &str,
        mirror: &Mirror,
        change: MirrorChange,
    ) -> Result<Outcome, ErrorReply> {
        Ok(Box::pin(self.broker.change_mirror(name, mirror.id, change)).await?)
    }
}

/// The mirror that a request names.
pub(crate) fn named<'a>(catalogue: &'a Catalogue, name: &str) -> Result<&'a Mirror, ErrorReply> {
    catalogue.mirror(name).ok_or_else(|| crate::refused(MirrorRefusal::Unknown { name: printable(name) }))
}

impl MirrorService for Mirrors {
    fn answer(
        self: Arc<Self>,
        caller: Arc<Context>,
        request: MirrorRequest,
    ) -> BoxedFuture<Result<MirrorAnswer, ErrorReply>> {
        match request {
            MirrorRequest::Status { name, topics, partitions } => {
                Box::pin(async move { status::answer(&self, name, &topics, partitions).await })
            }
            MirrorRequest::Copies { name, confirmed } => {
                Box::pin(async move { Ok(copies::answer(&self, name.as_deref(), confirmed).await) })
            }
            MirrorRequest::Plan { name, spec, adopt } => {
                Box::pin(async move { lifecycle::plan(&self, &name, &spec, adopt).await })
            }
            MirrorRequest::Probe { name, cluster_id } => {
                Box::pin(async move { Ok(plan::probe(&self, &name, &cluster_id).await) })
            }
            MirrorRequest::Create { name, spec, adopt } => {
                Box::pin(async move { lifecycle::create(&self, &caller, &name, spec, adopt).await })
            }
            MirrorRequest::Compare { name, cluster_id, logs } => {
                Box::pin(async move { adoption::compare(&self, &name, &cluster_id, &logs).await })
            }
            MirrorRequest::Pause { name, paused } => {
                Box::pin(async move { lifecycle::pause(&self, &caller, &name, paused).await })
            }
            MirrorRequest::Job { name, job } => {
                Box::pin(async move { jobs::answer(&self, caller, name, job).await.map(MirrorAnswer::Job) })
            }
            MirrorRequest::Retry { name } => Box::pin(async move { copies::retry(&self, &name).await }),
            MirrorRequest::Recopy { name, topics, accept_loss } => {
                Box::pin(async move { lifecycle::recopy(&self, &caller, &name, &topics, accept_loss).await })
            }
            MirrorRequest::Delete { name } => {
                Box::pin(async move { lifecycle::delete(&self, &caller, &name).await })
            }
            MirrorRequest::Promote { name, topics, seen } => {
                Box::pin(async move { promotion::promote(&self, &caller, &name, &topics, seen).await })
            }
            MirrorRequest::Failover { name, topics, gap, accept_loss } => Box::pin(async move {
                promotion::fail_over(&self, &caller, &name, &topics, gap, accept_loss).await
            }),
            MirrorRequest::Restore { name, spec, cluster_id, channels, released, rules } => {
                Box::pin(async move {
                    let memory = MirrorChange::Remember { released, rules };
                    lifecycle::restore(&self, &caller, &name, spec, cluster_id, &channels, memory).await
                })
            }
            MirrorRequest::Tails { logs } => {
                Box::pin(async move { crate::tail::receipts::answer(&self, &logs).await })
            }
            MirrorRequest::RestoreCopy(copy) => {
                Box::pin(async move { Ok(copies::restore(&self, copy).await?) })
            }
        }
    }
}
