//! Command line of the simulation with two clusters. Exit codes: 0 no violation; 1 a violation, or a seeded defect that was
//! not found; 2 wrong usage; 3 no violation, but an expected event never occurred.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::process::ExitCode;

use clap::Parser;
use tidelog_engine::defects::Defect;
use tidelog_sim::defects::{self, Catcher};
use tidelog_sim::run::parse_seeds;
use tidelog_sim_mirror::journal::CoverageEvent;
use tidelog_sim_mirror::run::{SeedReport, play, play_all};

/// In a run with this many seeds or more, each event must occur. The search for a defect ends after as many.
const FULL_RUN_SEEDS: u64 = 500;

/// Simulates two clusters and a mirror between them, with faults. A seed determines each run.
#[derive(Debug, Parser)]
#[command(name = "tidelog-sim-mirror", version)]
struct Arguments {
    /// Seeds to simulate: `A..B`, both included. From 500 seeds on, each counted event must occur.
    // A test plays seed 1.
    #[arg(long, value_parser = parse_seeds, default_value = "2..10", conflicts_with_all = ["seed", "defects"])]
    seeds: RangeInclusive<u64>,
    /// Simulate only this seed.
    #[arg(long)]
    seed: Option<u64>,
    /// Print all events of the seed.
    #[arg(long, requires = "seed")]
    trace: bool,
    /// Print the log lines of all nodes of the seed to standard error.
    #[arg(long, requires = "seed")]
    log: bool,
    /// Simulate with this seeded defect, up to the first violation.
    #[arg(long, value_parser = defects::parse)]
    defect: Option<Defect>,
    /// Check that the simulation finds each seeded defect of mirrors.
    #[arg(long, conflicts_with_all = ["seed", "defect"])]
    defects: bool,
    /// Number of threads.
    #[arg(long, default_value_t = 2)]
    threads: usize,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if arguments.log {
        tracing_subscriber::fmt().without_time().with_ansi(false).with_writer(std::io::stderr).init();
    } else {
        // Each violation is a panic, and is printed with its seed.
        std::panic::set_hook(Box::new(|_| {}));
    }
    if arguments.defects { find_defects(arguments.threads) } else { simulate(&arguments) }
}

fn simulate(arguments: &Arguments) -> ExitCode {
    let seeds = arguments.seed.map_or_else(|| arguments.seeds.clone(), |seed| seed..=seed);
    let mut counts: BTreeMap<CoverageEvent, (u64, u64)> =
        CoverageEvent::ALL.iter().map(|seen| (*seen, (0, 0))).collect();
    let mut played = 0;
    let mut broken = Vec::new();
    play_all(seeds, arguments.defect, arguments.threads, |SeedReport { seed, events, violation }| {
        played += 1;
        if arguments.trace {
            println!("{}", events.lines.join("\n"));
        }

        for (seen, count) in events.counts {
            let (times, seeds) = counts.entry(seen).or_default();
            *times += count;
            *seeds += 1;
        }

        if let Some(violation) = violation {
            println!("seed {seed}: BROKEN: {violation}");
            broken.push(seed);
        }
    });
    for (seen, (times, seeds)) in counts.iter().filter(|_| !arguments.trace) {
        println!("{:24} {times:7} times in {seeds:5} seeds", format!("{seen:?}"));
    }

    println!("{played} seeds simulated, violations: {}", broken.len());
    if let Some(seed) = broken.iter().min() {
        let defect = arguments.defect.map(|defect| format!(" --defect {defect:?}")).unwrap_or_default();
        println!("repeat it: cargo xtask mirror-simulation --seed {seed} --trace{defect}");
        return ExitCode::from(1);
    }

    counts.retain(|_, (times, _)| *times == 0);
    if played >= FULL_RUN_SEEDS && !counts.is_empty() {
        println!("these events never occurred: {:?}", counts.keys());
        return ExitCode::from(3);
    }
    ExitCode::SUCCESS
}

/// A seed counts only if it has no violation without the defect.
fn find_defects(threads: usize) -> ExitCode {
    let mut code = ExitCode::SUCCESS;
    for defect in
        Defect::ALL.iter().copied().filter(|defect| defects::catcher(*defect) == Catcher::TwoClusters)
    {
        let name = defects::name(defect);
        let mut found = BTreeMap::new();
        play_all(1..=FULL_RUN_SEEDS, Some(defect), threads, |report| {
            found.extend(report.violation.map(|violation| (report.seed, violation)));
        });

        match found.pop_first() {
            Some((seed, violation)) if play(seed, None).violation.is_none() => {
                println!(
                    "{name:28} found in seed {seed:5} by {}",
                    violation.split(':').next().unwrap_or_default()
                );
                continue;
            }
            Some((seed, _)) => println!("{name:28} NOT FOUND: seed {seed} also fails without it"),
            None => println!("{name:28} NOT FOUND within {FULL_RUN_SEEDS} seeds"),
        }
        code = ExitCode::from(1);
    }
    code
}
