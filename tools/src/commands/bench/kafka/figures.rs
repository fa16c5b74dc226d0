//! The figures of a round, and the clocks that measure it.

use std::time::Duration;

use tokio::time::Instant;

use super::producer::Tally;
use super::schedule::Timeline;
use super::topic::Leader;
use crate::measure::usage::cpu_time;

/// The figures of a round, without its warm-up.
#[derive(Debug)]
pub(super) struct Figures {
    pub(super) tally: Tally,
    pub(super) took: Duration,
    /// Processor time of this program.
    pub(super) cpu: Option<Duration>,
    /// Processor time of the processes of `--pid`.
    pub(super) server_cpu: Option<Duration>,
    /// A broker may choose more than the request asked for.
    pub(super) replicas: usize,
    /// Only a load with a fixed rate has one.
    pub(super) timeline: Option<Timeline>,
}

impl Figures {
    pub(super) fn records_per_s(&self) -> u64 {
        let rate = u128::from(self.tally.records) * 1_000_000_000 / self.took.as_nanos().max(1);
        u64::try_from(rate).unwrap_or(u64::MAX)
    }
}

/// The clocks at the start of a measurement.
pub(super) struct Meter {
    servers: Vec<u32>,
    cpu: Option<Duration>,
    server_cpu: Option<Duration>,
    started: Instant,
}

impl Meter {
    pub(super) fn start(servers: Vec<u32>) -> Self {
        Self {
            cpu: used(&[std::process::id()]),
            server_cpu: used(&servers),
            servers,
            started: Instant::now(),
        }
    }

    pub(super) fn stop(self, tally: Tally, leaders: &[Leader]) -> Figures {
        let since = |before: Option<Duration>, pids: &[u32]| Some(used(pids)?.saturating_sub(before?));
        Figures {
            tally,
            took: self.started.elapsed(),
            cpu: since(self.cpu, &[std::process::id()]),
            server_cpu: since(self.server_cpu, &self.servers),
            replicas: leaders.first().map_or(0, |leader| leader.replicas),
            timeline: None,
        }
    }
}

/// The processor time of all `pids` so far. `None` without any, or if one of them does not run.
fn used(pids: &[u32]) -> Option<Duration> {
    if pids.is_empty() {
        return None;
    }
    pids.iter().map(|&pid| cpu_time(pid).ok()).sum()
}
