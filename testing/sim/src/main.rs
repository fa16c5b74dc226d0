//! Command line of the simulation. See `tidelog-sim --help`. Exit codes: 0 no violation; 1 a
//! violation, or a seeded defect that was not found; 2 wrong usage; 3 no violation, but an expected
//! event never occurred.

use std::io::{self, Write};
use std::ops::RangeInclusive;
use std::process::ExitCode;

use clap::Parser;
use tidelog_engine::defects::Defect;
use tidelog_sim::defects::{self, Catcher, SEEDS_MAX};
use tidelog_sim::run::{Summary, has_focus, parse_seeds, play, play_chosen, play_without_checkers};
use tidelog_sim::settings::{Focus, Settings};

/// In a run with this many seeds or more, every counted event must occur.
const FULL_RUN_SEEDS: u64 = 2_000;
/// Failing seeds for which to print the command that repeats them.
const COMMANDS_MAX: usize = 5;

/// Simulates a whole cluster with many kinds of faults. A seed determines each run.
#[derive(Debug, Parser)]
#[command(name = "tidelog-sim", version)]
struct Arguments {
    /// Seeds to simulate: `A..B`, both included. From 2000 seeds on, every counted event must
    /// occur.
    #[arg(long, value_parser = parse_seeds, default_value = "1..500", conflicts_with_all = ["seed", "defects"])]
    seeds: RangeInclusive<u64>,
    /// Simulate only this seed.
    #[arg(long)]
    seed: Option<u64>,
    /// Simulate only the seeds of the range that concentrate on this kind of trouble.
    #[arg(long, value_parser = focus, conflicts_with_all = ["seed", "defects"])]
    focus: Option<Focus>,
    /// Simulate only the seeds of the range that force splits.
    #[arg(long, conflicts_with_all = ["seed", "defects"])]
    splits: bool,
    /// Simulate only the seeds of the range that have an audit log.
    #[arg(long, conflicts_with_all = ["seed", "defects"])]
    audited: bool,
    /// Simulate only the seeds of the range in which a share group has a filter.
    #[arg(long, conflicts_with_all = ["seed", "defects"])]
    filters: bool,
    /// Simulate only the seeds of the range that encrypt.
    #[arg(long, conflicts_with_all = ["seed", "defects"])]
    encrypted: bool,
    /// Simulate only the seeds of the range that have conditional appends.
    #[arg(long, conflicts_with_all = ["seed", "defects"])]
    conditions: bool,
    /// Print all events of the seed.
    #[arg(long, requires = "seed")]
    trace: bool,
    /// Print the log lines of all nodes of the seed to standard error.
    #[arg(long, requires = "seed")]
    log: bool,
    /// Check that the simulation finds each seeded defect that is not left to a test.
    #[arg(long, conflicts_with_all = ["seed", "defect"])]
    defects: bool,
    /// Switch all checkers off, and search for a seed in which an assertion of the product catches `--defect`.
    #[arg(long, requires = "defect", conflicts_with_all = ["seed", "json"])]
    no_checkers: bool,
    /// Print the summary as JSON.
    #[arg(long)]
    json: bool,
    /// Number of threads.
    #[arg(long, default_value_t = 2)]
    threads: usize,
    /// Simulate with this seeded defect.
    #[arg(long, value_parser = defects::parse)]
    defect: Option<Defect>,
}

/// Result of a run.
enum End {
    Held,
    Broken,
    NotCovered,
}

fn focus(text: &str) -> Result<Focus, String> {
    let known = || Focus::ALL.map(|focus| format!("{focus:?}")).join(", ");
    let found = Focus::ALL.into_iter().find(|focus| format!("{focus:?}") == text);
    found.ok_or_else(|| format!("`{text}` is not a focus: choose one of {}", known()))
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let mut out = io::stdout().lock();
    let done = match arguments.seed {
        Some(seed) => one(seed, &arguments, &mut out),
        None if arguments.defects => find_defects(&arguments, &mut out),
        None if arguments.no_checkers => find_assertion(&arguments, &mut out),
        None => many(&arguments, &mut out),
    };

    match done {
        Ok(End::Held) => ExitCode::SUCCESS,
        Ok(End::Broken) | Err(_) => ExitCode::from(1),
        Ok(End::NotCovered) => ExitCode::from(3),
    }
}

fn one(seed: u64, arguments: &Arguments, out: &mut impl Write) -> io::Result<End> {
    if arguments.log {
        tracing_subscriber::fmt().without_time().with_ansi(false).with_writer(io::stderr).init();
    }

    writeln!(out, "{:?}", Settings::of(seed))?;
    let report = play(seed, arguments.defect, arguments.trace);
    for line in &report.lines {
        writeln!(out, "{line}")?;
    }

    let counts = &report.counts;
    for (name, count) in counts.coverage.by_name().into_iter().filter(|(_, count)| *count > 0) {
        writeln!(out, "{name:32} {count}")?;
    }

    let hash = report.trace_hash;
    writeln!(out, "seed {seed}: trace {hash:016x}, {} events, {} crashes", counts.events, counts.crashes)?;
    match &report.violation {
        None => writeln!(out, "seed {seed}: no violation")?,
        Some(violation) => writeln!(out, "seed {seed}: BROKEN: {violation}")?,
    }
    Ok(if report.violation.is_none() { End::Held } else { End::Broken })
}

fn many(arguments: &Arguments, out: &mut impl Write) -> io::Result<End> {
    let began = now();
    let chosen = |seed| {
        has_focus(seed, arguments.focus)
            && (!arguments.splits || Settings::of(seed).scaling.has_splits())
            && (!arguments.audited || Settings::of(seed).audits)
            && (!arguments.conditions || Settings::of(seed).has_conditions())
            && (!arguments.filters || Settings::of(seed).queues.has_filters())
            && (!arguments.encrypted || Settings::of(seed).encryption.is_used())
    };

    let summary = play_chosen(&arguments.seeds, &chosen, arguments.defect, arguments.threads);
    let seconds = now().duration_since(began).as_secs_f64();
    if arguments.json {
        writeln!(out, "{}", summary.json(seconds))?;
    } else {
        print(&summary, seconds, out)?;
    }

    for seed in summary.violations.keys().take(COMMANDS_MAX).filter(|_| !arguments.json) {
        let defect =
            arguments.defect.map(|defect| format!(" --defect {}", defects::name(defect))).unwrap_or_default();
        writeln!(out, "repeat it: cargo run -p tidelog-sim --release -- --seed {seed} --trace{defect}")?;
    }

    let never = summary.coverage.never();
    if !summary.violations.is_empty() {
        return Ok(End::Broken);
    }
    if summary.played >= FULL_RUN_SEEDS && !never.is_empty() {
        if !arguments.json {
            writeln!(out, "in {} seeds these events never occurred: {}", summary.played, never.join(", "))?;
        }
        return Ok(End::NotCovered);
    }
    Ok(End::Held)
}

fn print(summary: &Summary, seconds: f64, out: &mut impl Write) -> io::Result<()> {
    for (name, count) in summary.coverage.by_name() {
        writeln!(out, "{name:32} {count}")?;
    }

    write!(out, "{}", summary.pairs)?;
    let Summary { first, last, played, encrypted, events, crashes, .. } = summary;
    let rate = summary.rate(seconds);
    write!(
        out,
        "seeds {first}..{last}: {played} simulated in {seconds:.1} s, {encrypted} of them encrypted, "
    )?;
    writeln!(out, "{rate:.1} seeds per second")?;
    writeln!(out, "{events} events, {crashes} crashes, traces {:016x}", summary.trace_hash)?;
    writeln!(out, "violations: {}", summary.violations.len())?;
    for (seed, violation) in &summary.violations {
        writeln!(out, "seed {seed}: BROKEN: {violation}")?;
    }
    Ok(())
}

fn find_assertion(arguments: &Arguments, out: &mut impl Write) -> io::Result<End> {
    let Some(defect) = arguments.defect else { return Ok(End::Broken) };
    let name = defects::name(defect);
    for seed in arguments.seeds.clone().filter(|seed| has_focus(*seed, arguments.focus)) {
        if let Some(panic) = play_without_checkers(seed, defect) {
            writeln!(out, "{name} caught in seed {seed} at {panic}")?;
            return Ok(End::Held);
        }
    }
    writeln!(out, "{name} NOT CAUGHT by an assertion")?;
    Ok(End::Broken)
}

fn find_defects(arguments: &Arguments, out: &mut impl Write) -> io::Result<End> {
    let mut detections = Vec::new();
    for defect in Defect::ALL.iter().copied() {
        let Catcher::Search(focus) = defects::catcher(defect) else { continue };
        let detection = defects::detect(defect, focus, arguments.threads);
        if !arguments.json {
            let name = &detection.defect;
            match detection.seed.zip(detection.checker) {
                Some((seed, checker)) => writeln!(out, "{name:28} found in seed {seed:5} by {checker}")?,
                None => writeln!(out, "{name:28} NOT FOUND within {SEEDS_MAX} seeds")?,
            }
            out.flush()?;
        }
        detections.push(detection);
    }

    if arguments.json {
        writeln!(out, "{}", serde_json::to_string(&detections)?)?;
    }
    Ok(if detections.iter().all(|detection| detection.seed.is_some()) { End::Held } else { End::Broken })
}

#[expect(
    clippy::disallowed_methods,
    reason = "measures only the number of seeds per second; the simulation has virtual time"
)]
fn now() -> std::time::Instant {
    std::time::Instant::now()
}
