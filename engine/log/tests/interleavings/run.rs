//! Selects the scenarios, the number of runs and the scheduler.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;

use shuttle::scheduler::{PctScheduler, RandomScheduler, ReplayScheduler};
use shuttle::{Config, Runner};

use crate::{appends, opening, reading, record_log, sessions};

/// Default number of orders for each scenario and scheduler.
const ITERATIONS: usize = 100;

/// Number of preemptions in PCT.
const PREEMPTIONS: usize = 3;

/// All scenarios by name.
const SCENARIOS: &[(&str, fn())] = &[
    ("group-commit", appends::group_commit),
    ("group-commit-whose-sync-fails", appends::group_commit_whose_sync_fails),
    ("sync-jobs-and-rolls", appends::sync_jobs_and_rolls),
    ("trims-and-checkpoints", appends::trims_and_checkpoints),
    ("tailing-readers", reading::tailing_readers),
    ("readers-and-trims", reading::readers_and_trims),
    ("an-index-while-it-grows", reading::an_index_while_it_grows),
    ("verification-and-trims", reading::verification_and_trims),
    ("removed-while-read", sessions::removed_while_read),
    ("removed-while-opened", sessions::removed_while_opened),
    ("removed-while-trimmed", sessions::removed_while_trimmed),
    ("opened-while-trimmed", sessions::opened_while_trimmed),
    ("first-uses-and-trims", sessions::first_uses_and_trims),
    ("closed-and-reopened", sessions::closed_and_reopened),
    ("two-open-at-once", sessions::two_open_at_once),
    ("overlapping-openings", opening::overlapping_openings),
    ("callbacks-that-ask-back", appends::callbacks_that_ask_back),
    ("appends-and-retention", record_log::appends_and_retention),
    ("dropped-while-followed", record_log::dropped_while_followed),
];

/// The command line arguments.
#[derive(Default)]
struct Arguments {
    iterations: Option<usize>,
    scenario: Option<String>,
    schedule: Option<String>,
    seed: u64,
}

impl Arguments {
    fn of(mut arguments: impl Iterator<Item = String>) -> Result<Self, String> {
        let mut selected = Self::default();
        while let Some(name) = arguments.next() {
            let value = arguments.next().ok_or_else(|| format!("{name} needs a value"))?;
            let number = || value.parse::<u64>().map_err(|_| format!("{name}: {value} is not a number"));
            match name.as_str() {
                "--iterations" => {
                    selected.iterations =
                        Some(usize::try_from(number()?).map_err(|error| error.to_string())?);
                }
                "--seed" => selected.seed = number()?,
                "--scenario" => selected.scenario = Some(value),
                "--schedule" => selected.schedule = Some(value),
                _ => return Err(format!("{name}: unknown argument")),
            }
        }
        Ok(selected)
    }
}

/// Runs the selected scenarios and prints the number of orders tried for each.
pub(crate) fn all(arguments: impl Iterator<Item = String>) -> ExitCode {
    let arguments = match Arguments::of(arguments) {
        Ok(arguments) => arguments,
        Err(error) => {
            eprintln!("{error}");
            return ExitCode::from(2);
        }
    };

    let chosen: Vec<_> = SCENARIOS
        .iter()
        .filter(|(name, _)| arguments.scenario.as_ref().is_none_or(|wanted| wanted == name))
        .collect();
    if chosen.is_empty() || (arguments.schedule.is_some() && chosen.len() != 1) {
        let names: Vec<_> = SCENARIOS.iter().map(|(name, _)| *name).collect();
        eprintln!("give one of these scenarios: {}", names.join(", "));
        return ExitCode::from(2);
    }

    let mut failed = Vec::new();
    for (name, scenario) in chosen {
        match catch_unwind(AssertUnwindSafe(|| run(*scenario, &arguments))) {
            Ok(orders) => println!("{name}: {orders} orders"),
            Err(_) => failed.push(*name),
        }
    }

    for name in &failed {
        println!("{name}: FAILED: repeat with --scenario {name} --schedule and the schedule above");
    }
    if failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn run(scenario: fn(), arguments: &Arguments) -> usize {
    if let Some(schedule) = &arguments.schedule {
        return Runner::new(ReplayScheduler::new_from_encoded(schedule), config()).run(scenario);
    }

    let iterations = arguments.iterations.unwrap_or(ITERATIONS);
    let random = RandomScheduler::new_from_seed(arguments.seed, iterations);
    let pct = PctScheduler::new_from_seed(arguments.seed, PREEMPTIONS, iterations);
    Runner::new(random, config()).run(scenario) + Runner::new(pct, config()).run(scenario)
}

fn config() -> Config {
    let mut config = Config::new();
    config.stack_size = 512 << 10;
    // Shuttle warns that it does not model weak memory orderings. The only lock-free flags of the
    // engine guard no other data.
    config.silence_warnings = true;
    config
}
