//! The way from the broker to the mirrors of its node.
//!
//! The broker checks the permission for a request, and passes it on. It knows no source. The service is a client of the
//! node's own broker, so the broker keeps only a weak reference to it.
//!
//! Not here: everything that a mirror does (`tidelog-mirror`).

use std::fmt;
use std::sync::{Arc, OnceLock, Weak};

use tidelog_messages::access::Operation;
use tidelog_messages::protocol::{ErrorReply, MirrorAnswer, MirrorRequest};

use crate::context::Context;
use crate::effects::Later;
use crate::error::{BrokerError, not_ready};

/// The mirrors of one node.
pub trait MirrorService: fmt::Debug + Send + Sync {
    /// Answers a request of a `caller` that has the permission on the cluster.
    fn answer(
        self: Arc<Self>,
        caller: Arc<Context>,
        request: MirrorRequest,
    ) -> Later<Result<MirrorAnswer, ErrorReply>>;
}

/// What all callers share.
#[derive(Debug, Default)]
pub(crate) struct Shared {
    service: OnceLock<Weak<dyn MirrorService>>,
}

impl Shared {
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
