//! `embedded`: durable appends of 100 bytes to a `Log`, by 1 and by 16 threads, beside the hardware
//! baseline and other embedded stores.
//!
//! The other stores are compiled with the cargo feature `peers` only: `cargo bench -p
//! tidelog-benches --features peers -- embedded`.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use tidelog_engine::{Log, Retention};
use tidelog_tools::payload::Payload;

use crate::baseline::{SYNC, SyncBaseline};
use crate::clock;
use crate::error::{Doing as _, Result};
use crate::options::Options;
use crate::peers::{self, Store};
use crate::report::{Report, Section, Shared, Target};
use crate::rounds::{Operation, Stop, measure};
use crate::writers::{self, Case};

/// Rounds by default.
const SAMPLES: u64 = 10_000;
const RECORD_BYTES: usize = 100;
/// Threads that append at once.
const WRITERS: usize = 16;
/// The time for each case of several threads, per sample of a single thread.
const SHARED_MICROSECONDS: u64 = 500;

/// A log, as its README shows it.
struct Tidelog {
    log: Log,
    record: Bytes,
}

impl Store for Tidelog {
    fn name(&self) -> &'static str {
        "tidelog"
    }

    fn append(&self) -> Result<()> {
        self.log.append([&self.record]).doing("append to tidelog")?;
        Ok(())
    }
}

/// Measures everything. Its data is in a new folder below `folder`, which it removes again.
pub(crate) fn run(options: &Options, folder: &Path) -> Result<Report> {
    let new = tempfile::Builder::new().prefix("bench-embedded-").tempdir_in(folder).doing("make a folder")?;
    let payload = Payload::new(1, RECORD_BYTES)?;
    let log = Log::open(new.path().join("tidelog"), Retention::All).doing("open a log")?;
    let mut stores: Vec<Box<dyn Store>> = vec![Box::new(Tidelog { log, record: payload.value.clone() })];
    stores.extend(peers::all(new.path(), &payload.value)?);

    let plan = options.plan(SAMPLES);
    let bytes = payload.batch.bytes();
    let mut baseline = SyncBaseline::prepare(new.path(), bytes.clone())?;
    let append = |store| move || clock::time_of(|| Store::append(store));
    let mut appends: Vec<_> = stores.iter().map(|store| append(store.as_ref())).collect();
    let mut sync = || baseline.once();
    let mut turns: Vec<Operation<'_>> = vec![(SYNC, &mut sync)];
    for (store, append) in stores.iter().zip(&mut appends) {
        turns.push((store.name(), append));
    }
    let measured = measure(&mut turns, &plan, &Stop::default())?;
    let mut report = Report::new("embedded");
    let section = report.add(RECORD_BYTES, bytes.len(), &measured, &[])?;

    let appends: Vec<_> = stores.iter().map(|store| move |_| store.append()).collect();
    let cases: Vec<Case<'_>> = stores
        .iter()
        .zip(&appends)
        .flat_map(|(store, append)| {
            [1, WRITERS].map(|writers| Case { name: store.name(), writers, append, syncs: None })
        })
        .collect();
    let length = Duration::from_micros(SHARED_MICROSECONDS.saturating_mul(plan.samples));
    section.shared = writers::measure(&cases, length, || Ok(()))?;
    aim(section);
    Ok(report)
}

fn aim(section: &mut Section) {
    let own = section.rows.iter().find(|row| row.name == "tidelog").and_then(|row| row.ratio_to_baseline);
    if let Some(ratio) = own {
        let name = "1 thread, time over that of a plain write and fdatasync (p50)";
        section.targets.push(Target::at_most(name, ratio.p50, 1.15));
    }
    let of = |shared: &&Shared| shared.writers == WRITERS;
    let rates: Vec<(&str, f64)> =
        section.shared.iter().filter(of).map(|shared| (shared.name, shared.appends_per_second)).collect();
    let Some(((_, own), others)) = rates.split_first() else { return };
    let best = others.iter().map(|(_, rate)| *rate).fold(0.0, f64::max);
    let redb = others.iter().find(|(name, _)| *name == "redb").map_or(0.0, |(_, rate)| *rate);
    let aims = [
        ("16 threads, appends over those of the best other store", best, 1.0),
        ("16 threads, appends over those of redb", redb, 2.0),
    ];
    let targets = aims.into_iter().filter(|(_, other, _)| *other > 0.0);
    let targets: Vec<Target> =
        targets.map(|(name, other, bound)| Target::at_least(name, own / other, bound)).collect();
    section.targets.extend(targets);
}
