//! A *mirror* keeps read-only copies of the topics of another cluster. Requests about mirrors arrive at the
//! broker, but the mirror service is a client of the broker and lives in a higher crate. So the broker knows
//! the service only as a trait.
//!
//! The broker checks the permission for a request, and passes the request on. It knows no source cluster. The
//! service holds the node's broker, so the broker keeps only a weak reference to the service, which avoids a
//! cycle.
//!
//! Not here: everything that a mirror does (`tidelog-mirror`).

use std::fmt;
use std::sync::{Arc, OnceLock, Weak};

use tidelog_messages::access::Operation;
use tidelog_messages::protocol::{ErrorReply, MirrorAnswer, MirrorRequest};

use crate::context::Context;
use crate::effects::BoxedFuture;
use crate::error::{BrokerError, not_ready};

/// The mirrors of one node.
pub trait MirrorService: fmt::Debug + Send + Sync {
    /// Answers a request of a `caller` that has the permission on the cluster.
    fn answer(
        self: Arc<Self>,
        caller: Arc<Context>,
        request: MirrorRequest,
    ) -> BoxedFuture<Result<MirrorAnswer, ErrorReply>>;
}

/// The state of mirrors on this node, which all callers share.
#[derive(Debug, Default)]
pub(crate) struct MirrorsState {
    service: OnceLock<Weak<dyn MirrorService>>,
}

impl MirrorsState {
    pub(crate) fn attach(&self, service: Weak<dyn MirrorService>) {
        self.service.get_or_init(|| service);
    }

    /// `None` before the service has started, and after it has stopped.
    pub(crate) fn service(&self) -> Option<Arc<dyn MirrorService>> {
        self.service.get()?.upgrade()
    }

    pub(crate) async fn answer(
        &self,
        caller: &Arc<Context>,
        request: MirrorRequest,
    ) -> Result<MirrorAnswer, BrokerError> {
        caller.check_cluster(if request.only_describes() {
            Operation::Describe
        } else {
            Operation::Alter
        })?;
        caller.open()?;
        let service = self.service().ok_or_else(|| not_ready!("node {}", caller.node()))?;
        service.answer(Arc::clone(caller), request).await.map_err(BrokerError::Mirror)
    }
}
