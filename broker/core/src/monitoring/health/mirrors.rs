//! A *mirror* copies the topics of another cluster. The health check and the metrics need the state of all
//! mirrors, and a mirror that does not answer must not look healthy. So if the request for the state fails, the
//! health check still reports the problems in the last answer. After 5 minutes it also reports the silence. The
//! metrics of mirrors have no samples meanwhile.
//!
//! The mirrors judge their own copies, so `tidelog mirror status` and the health check agree.

use std::sync::Arc;
use std::time::Duration;

use tidelog_messages::protocol::{MirrorStatus, typed};

use crate::monitoring::Monitoring;

/// Longest wait for the state. It includes the wait for a node that hangs.
const STATUS_WITHIN: Duration = Duration::from_millis(1_200);

/// What this node has last learned about the mirrors.
#[derive(Clone, Debug, Default)]
pub(super) struct KnownMirrors {
    /// The last answer.
    pub(super) all: Arc<Vec<MirrorStatus>>,
    /// The first and the last request since then, by the monotonic clock. They have all failed.
    pub(super) failures: Option<(Duration, Duration)>,
}

impl Monitoring<'_> {
    /// Asks for the state of all mirrors, and remembers it.
    pub(super) async fn survey_mirrors(self) -> KnownMirrors {
        let answer = self.ask_mirrors().await;
        let now = self.context.effects().now();
        let mut known = self.shared.health.mirrors.lock();
        match answer {
            Some(all) => *known = KnownMirrors { all: Arc::new(all), failures: None },
            None => known.failures = Some((known.failures.map_or(now, |(first, _)| first), now)),
        }
        known.clone()
    }

    /// The mirrors as the newest verdict has seen them. `None` if it has not.
    pub(in crate::monitoring) fn surveyed_mirrors(self) -> Option<Arc<Vec<MirrorStatus>>> {
        let known = self.shared.health.mirrors.lock();
        known.failures.is_none().then(|| Arc::clone(&known.all))
    }

    async fn ask_mirrors(self) -> Option<Vec<MirrorStatus>> {
        if self.context.attached().ok()?.catalogue().mirrors().next().is_none() {
            return Some(Vec::new());
        }

        let request = typed::mirror_status(None, Vec::new(), false);
        let asked = self.forwarder().ask_at_once(self.context.node(), request);
        self.context.effects().timeout(STATUS_WITHIN, asked).await.ok()?.ok()
    }
}
