//! Everything that can go wrong with brokers, and which steps are repeated.

use std::time::Duration;

use tidelog_kafka_client::{Fault as BrokerFault, RESPONSE_TIMEOUT};
use tokio::time::{Instant, sleep};

/// No attempt of [`retried`] starts later than this after the first.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Why a step has failed. It becomes the cause in an error with a code.
#[derive(Debug, thiserror::Error)]
pub(super) enum Fault {
    #[error(transparent)]
    Broker(#[from] BrokerFault),
    #[error("partition {partition} has no leader")]
    NoLeader { partition: i32 },
    #[error("partition {partition} has {found} replicas in sync, expected {expected}")]
    NotInSync { partition: i32, found: usize, expected: usize },
    #[error("the leader of partition {partition} changed from {before} to {after}")]
    LeaderChanged { partition: i32, before: String, after: String },
    #[error("partition {partition} ends at offset {found}, but {expected} records were acknowledged")]
    EndOffset { partition: i32, found: i64, expected: u64 },
    #[error("a consumer of partition {partition} got a batch at offset {found}, expected {expected}")]
    Gap { partition: i32, found: i64, expected: u64 },
    #[error("records were still missing {} s after the last one was due", RESPONSE_TIMEOUT.as_secs())]
    Unfinished,
}

impl Fault {
    fn is_transient(&self) -> bool {
        match self {
            Self::Broker(BrokerFault::Refused { code, .. }) => code.is_transient(),
            Self::Broker(BrokerFault::Connection { .. })
            | Self::NoLeader { .. }
            | Self::NotInSync { .. }
            | Self::LeaderChanged { .. } => true,
            Self::Broker(_) | Self::EndOffset { .. } | Self::Gap { .. } | Self::Unfinished => false,
        }
    }
}

/// Repeats `attempt` after faults that may pass. A measurement never retries.
pub(super) async fn retried<T, F>(attempt: impl Fn() -> F) -> Result<T, Fault>
where
    F: Future<Output = Result<T, Fault>>,
{
    let deadline = Instant::now() + RETRY_TIMEOUT;
    loop {
        match Box::pin(attempt()).await {
            Err(fault) if fault.is_transient() && Instant::now() < deadline => sleep(RETRY_PAUSE).await,
            done => return done,
        }
    }
}
