//! Measures the restart of a killed node with many GiB.

use fastrand::Rng;
use indicatif::ProgressBar;
use serde::Serialize;
use tokio::time::Instant;

use super::{create, fill, mib, resident, segments};
use crate::cluster::{Cluster, Layout, ProcessSignal, StartMode};
use crate::error::Result;
use crate::run::Place;

/// Number of channels that share the data.
const CHANNELS: u64 = 10;
/// The default settings of a node.
const SETTINGS: &str = "segment_bytes = \"128MiB\"\n";

/// Results of the measurement.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Restarts {
    /// Size of all segments on disk in bytes.
    pub(crate) segment_bytes: u64,
    pub(crate) segments: u64,
    /// Time from the start of the process until it is ready, for each round. Measured every 20 ms.
    pub(crate) ready_ms: Vec<u128>,
    /// Resident memory at that time, for each round.
    pub(crate) resident_bytes: Vec<u64>,
}

impl Restarts {
    pub(crate) fn text(&self) -> String {
        let resident: Vec<_> = self.resident_bytes.iter().map(|bytes| mib(*bytes)).collect();
        let (ready, held) = (&self.ready_ms, mib(self.segment_bytes));
        format!(
            "{held} MiB in {} segments; ready after {ready:?} ms, resident {resident:?} MiB",
            self.segments
        )
    }

    /// The slowest start in milliseconds.
    pub(crate) fn slowest_ms(&self) -> u128 {
        self.ready_ms.iter().copied().max().unwrap_or(u128::MAX)
    }
}

/// Measures a node with `bytes` bytes of data, which is killed `rounds` times.
pub(crate) async fn run(place: &Place, bytes: u64, rounds: u64, progress: &ProgressBar) -> Result<Restarts> {
    let layout = Layout::make(&place.dir, 1, 0, Some(SETTINGS), &mut Rng::with_seed(place.seed))?;
    let mut cluster = Cluster::new(layout, &place.server);
    cluster.start_all(&[0], StartMode::Bootstrap).await?;
    let client = cluster.client()?;
    for number in 0..CHANNELS {
        progress.set_message(format!("writing {} MiB: channel {number} of {CHANNELS}", mib(bytes)));
        let name = format!("held-{number}");
        create(&client, &name).await?;
        fill(&client, &name, bytes / CHANNELS, number + 1).await?;
    }
    let mut restarts = Restarts::default();
    for round in 0..rounds {
        progress.set_message(format!("restart after a kill, {round} of {}", rounds));
        // Write records that no checkpoint contains, so that the node has to find the end of the
        // log and replay entries.
        fill(&client, "held-0", 8 << 20, 100 + round).await?;
        cluster.end(&[0], ProcessSignal::Kill).await?;
        let began = Instant::now();
        cluster.start_all(&[0], StartMode::Resume).await?;
        restarts.ready_ms.push(began.elapsed().as_millis());
        restarts.resident_bytes.push(resident(cluster.process(0)));
    }
    let held = segments(&cluster.layout.data(0).join("logs"))?;
    restarts.segments = u64::try_from(held.len()).unwrap_or(u64::MAX);
    restarts.segment_bytes = held.values().copied().fold(0, u64::saturating_add);
    cluster.end(&[0], ProcessSignal::Kill).await?;
    Ok(restarts)
}
