//! Measures the restart of a killed node with many GiB.

use indicatif::ProgressBar;
use tidelog_tools::measure::figures::milliseconds;
use tidelog_tools::measure::report::Report;
use tokio::time::Instant;

use super::{create, fill, mib, resident_mib, segments, start};
use crate::cluster::{ProcessSignal, StartMode};
use crate::error::Result;
use crate::run::RunFlags;

/// Number of channels that share the data.
const CHANNELS: u64 = 10;
/// Limit for the restart of a killed node.
const READY_MS_MAX: f64 = 2_000.0;

/// Measures a node with `bytes` bytes of data and the default settings, which is killed `rounds` times.
/// Also returns whether every restart was within the limit.
pub(crate) async fn run(
    place: &RunFlags,
    bytes: u64,
    rounds: u64,
    progress: &ProgressBar,
) -> Result<(Report, bool)> {
    let mut cluster = start(place, &[0], &[]).await?;
    let client = cluster.client()?;
    for number in 0..CHANNELS {
        progress.set_message(format!("writing {} MiB: channel {number} of {CHANNELS}", mib(bytes)));
        let name = format!("held-{number}");
        create(&client, &name).await?;
        fill(&client, &name, bytes / CHANNELS, number + 1).await?;
    }

    let mut ready_ms = Vec::new();
    let mut resident = Vec::new();
    for round in 0..rounds {
        progress.set_message(format!("restart after a kill, {round} of {}", rounds));
        // Write records that no checkpoint contains, so that the node has to find the end of the
        // log and replay entries.
        fill(&client, "held-0", 8 << 20, 100 + round).await?;
        cluster.end(&[0], ProcessSignal::Kill).await?;
        let began = Instant::now();
        cluster.start_all(&[0], StartMode::Resume).await?;
        ready_ms.push(milliseconds(began.elapsed()));
        resident.push(resident_mib(cluster.process(0)));
    }

    let held = segments(&cluster.layout.data_dir(0).join("logs"))?;
    cluster.end(&[0], ProcessSignal::Kill).await?;
    let is_good = rounds > 0 && ready_ms.iter().all(|ms| *ms <= READY_MS_MAX);
    let report = Report::of("segments", held.len())
        .with("segments_mib", mib(held.values().sum()))
        // For each round: the time from the start of the process until it is ready, measured every 20 ms,
        // and its memory at that time.
        .with("ready_ms", ready_ms)
        .with("resident_mib", resident);
    Ok((report, is_good))
}
