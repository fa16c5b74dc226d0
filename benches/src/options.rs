//! The arguments of the benchmarks, behind `cargo bench -p tidelog-benches --`.
//!
//! cargo passes the same arguments to every benchmark. If they name benchmarks, the others do
//! nothing.

use std::time::Duration;

use clap::{Parser, ValueEnum};

use crate::rounds::Plan;

/// The benchmarks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Bench {
    /// The embedded engine beside the disk baseline.
    Engine,
    /// The verification of records for each codec, beside that of the checksum.
    Codecs,
    /// Durable appends to an embedded log, beside the disk baseline and other stores.
    Embedded,
    /// Single operations of an embedded log, measured by criterion.
    Micro,
    /// Opens large logs and many logs. Runs only if it is named: it writes 10 GiB.
    Open,
}

/// Rounds of a `--quick` run.
const SAMPLES_QUICK: u64 = 200;
/// Longest time for one batch size.
const TIME_MAX: Duration = Duration::from_secs(900);

/// Benchmarks, each with the hardware baseline of the machine in the same run.
#[derive(Clone, Debug, Parser)]
pub struct Options {
    /// The benchmarks to run. Default: all except `open`.
    named: Vec<Bench>,
    /// Rounds for each batch size.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    samples: Option<u64>,
    /// Measures a few rounds only.
    #[arg(long)]
    pub quick: bool,
    /// Size of the large log of `open` in GiB.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=64))]
    pub(crate) gib: u64,
    /// Prints one line of JSON instead of tables.
    #[arg(long)]
    pub(crate) json: bool,
    /// cargo adds it to every benchmark.
    #[arg(long, hide = true)]
    bench: bool,
}

impl Options {
    /// What to measure for one batch size. `samples` applies unless the arguments have another number.
    pub(crate) fn plan(&self, samples: u64) -> Plan {
        let samples = if self.quick { SAMPLES_QUICK } else { samples };
        Plan { samples: self.samples.unwrap_or(samples), time_max: TIME_MAX, pause: true }
    }

    /// Whether `bench` is to be run.
    #[must_use]
    pub fn selects(&self, bench: Bench) -> bool {
        (self.named.is_empty() && bench != Bench::Open) || self.named.contains(&bench)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Options, clap::Error> {
        Options::try_parse_from(["bench"].into_iter().chain(line.split_ascii_whitespace()))
    }

    #[test]
    fn a_name_selects_and_none_selects_all() {
        let all = parse("--bench").unwrap();
        assert!(all.selects(Bench::Engine) && all.selects(Bench::Codecs) && !all.selects(Bench::Open));
        assert!(parse("open --gib 2").unwrap().selects(Bench::Open));
        let engine = parse("engine --quick --json --bench").unwrap();
        assert!(engine.selects(Bench::Engine) && !engine.selects(Bench::Codecs) && engine.json);
        let samples = |options: Options| options.plan(20_000).samples;
        assert_eq!([all, engine].map(samples), [20_000, SAMPLES_QUICK]);
        assert_eq!(samples(parse("--samples 7 --quick").unwrap()), 7);
    }

    #[test]
    fn what_is_not_understood_is_named() {
        for line in ["motor", "--gib 65", "--samples", "--samples 0", "--samples many"] {
            let error = parse(line).unwrap_err().to_string();
            assert!(error.contains(line.split(' ').next().unwrap()), "{error}");
        }
    }
}
