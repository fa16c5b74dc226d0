//! The only list of the checks: those of the gate, and the longer ones. `cargo xtask verify` runs them.
//!
//! A check is a name and a command line of this program, so the table shows exactly what has run. The nightly workflow
//! gets its jobs from `--list --json`. So a new row here is all that a new check needs.
//!
//! Not here: how the steps run ([`crate::gate`]).

use std::ffi::OsString;
use std::num::NonZeroU32;

use crate::debian::{self, Package};
use crate::gate::{self, Lane, Stage, Step};
use crate::programs::{Failure, Result, Workspace};
use crate::steps::GATE_TEST_SEED;

/// The commit of the last release, 0.2.0.
const LAST_RELEASE: &str = "046db4345a1f639a9f6f849a5ebdcb0d49507b79";

const PYTHON: &[Package] = &[debian::PYTHON];
const JAVA: &[Package] = &[debian::PYTHON, debian::JDK, debian::MAVEN];
const NAMESPACES: &[Package] = &[debian::PYTHON, debian::IP, debian::NFT];

/// The checks that each change must pass. Fast ones come first.
fn gate() -> Vec<Step> {
    use Lane::{First, Idle, Second};
    use Stage::{Lints, System, Tests};
    vec![
        Step::task("format").at(Lints, First),
        Step::task("tidy").at(Lints, First),
        Step::task("features").at(Lints, First),
        Step::task("lock-files").at(Lints, First),
        Step::task("clippy").at(Lints, First),
        Step::task("ruff").at(Lints, Second).needs(PYTHON),
        Step::task("build").at(Tests, First),
        Step::task("test").at(Tests, First),
        Step::new("kafka", "kafka-clients --quick").at(System, First).needs(&[debian::PYTHON, debian::KCAT]),
        Step::task("disaster").at(System, First),
        Step::task("tokens").at(System, Second).needs(PYTHON),
        Step::new("cut-over", "mirror --quick").at(System, Second).needs(PYTHON),
        Step::new("keys", "encryption --quick").at(System, Second).needs(PYTHON),
        Step::task("accounts").at(System, Second).needs(PYTHON),
        Step::task("first-steps").at(System, First).needs(&[
            debian::PYTHON,
            debian::KCAT,
            debian::CURL,
            debian::IP,
        ]),
        Step::task("simulation").at(System, Idle),
        Step::task("mirror-simulation").at(System, Idle),
    ]
}

/// The checks that are too slow for each change, or need more programs. Each `seed` gives the random ones other cases.
fn long(seed: NonZeroU32) -> Vec<Step> {
    let seed = u64::from(seed.get());
    let seeds = |count: u64| format!("{}..{}", (seed - 1) * count + 1, seed * count);
    vec![
        Step::task("workflows"),
        Step::task("deny"),
        Step::task("docs"),
        Step::task("book"),
        Step::task("crates"),
        Step::task("examples"),
        Step::task("clippy-variants"),
        Step::new("full-tests", format!("test --full --seed {}", GATE_TEST_SEED + seed)),
        Step::new("simulations", format!("simulation --optimized --seeds {}", seeds(500))),
        Step::new("mirror-simulations", format!("mirror-simulation --optimized --seeds {}", seeds(1_000))),
        Step::task("defects"),
        Step::new("crash-states", "crash-states --quick"),
        Step::new("interleavings", format!("interleavings --iterations 20000 --seed {seed}")),
        Step::new("fuzz", "fuzz --seconds 60"),
        Step::task("soak-engine"),
        Step::new("disasters", format!("disaster --seeds {}", seeds(40))),
        Step::new("chaos", format!("chaos --seed {seed}")),
        Step::new("upgrade", format!("upgrade --from {LAST_RELEASE}")).needs(PYTHON),
        Step::task("kafka-clients").needs(JAVA).needs(&[debian::KCAT, debian::NODE, debian::GO]),
        Step::new("kafka-leader-changes", format!("kafka-leader-changes --seed {seed}")).needs(JAVA),
        Step::task("kafka-silent-leader").needs(JAVA).needs(&[debian::IP, debian::GO]),
        Step::task("kafka-rolling-restart").needs(PYTHON),
        Step::new("kafka-differences", format!("kafka-differences --seed {seed}")).needs(JAVA),
        Step::task("kafka-suite").needs(&[debian::PYTHON, debian::NODE]).needs(debian::LIBRDKAFKA_BUILD),
        Step::new("linearizability", format!("linearizability --seed {seed}"))
            .needs(&[debian::PYTHON, debian::GO]),
        Step::task("mirror").needs(JAVA).needs(&[debian::NODE, debian::GO]),
        Step::task("faults").needs(debian::MACHINES).needs(&[
            debian::PROMETHEUS,
            debian::FAKETIME,
            debian::KCAT,
            debian::SSH,
        ]),
        Step::new("file-systems", format!("file-systems --seed {seed}")).needs(debian::FILE_SYSTEMS),
        Step::task("monitoring").needs(&[debian::PYTHON, debian::PROMETHEUS]),
        Step::task("console").needs(&[debian::PYTHON, debian::CHROMIUM, debian::NODE, debian::KCAT]),
        Step::task("http-reading").needs(&[debian::PYTHON, debian::CURL, debian::JQ]),
        Step::task("stores").needs(&[debian::PYTHON, debian::NODE, debian::OPENSSL]),
        Step::task("schemas").needs(&[debian::PYTHON, debian::OPENSSL]),
        Step::task("certificates").needs(&[debian::PYTHON, debian::OPENSSL]),
        Step::task("logins").needs(JAVA).needs(&[debian::NODE, debian::CHROMIUM]),
        Step::new("encryption", format!("encryption --seed {seed}")).needs(PYTHON),
        Step::task("scale-out").needs(PYTHON),
        Step::task("three-machines").needs(debian::MACHINES),
        Step::task("zones").needs(NAMESPACES).needs(JAVA),
        Step::task("helm").needs(debian::MACHINES).needs(&[debian::OPENSSL]),
        Step::new("queue-jobs", format!("queue-jobs --seed {seed}")).needs(JAVA),
        Step::task("links").needs(&[debian::PYTHON, debian::IP, debian::GCC]),
        Step::task("queue-delays").needs(PYTHON),
        Step::task("queue-speed").needs(&[debian::PYTHON, debian::NATS]),
        Step::task("transaction-ids").needs(PYTHON),
        Step::task("transaction-speed").needs(PYTHON),
        Step::new("http-retries", format!("http-retries --seed {seed}")).needs(PYTHON),
        Step::task("http-speed").needs(PYTHON),
        Step::task("dev-speed").needs(JAVA),
        Step::task("search-speed").needs(&[debian::PYTHON, debian::KCAT]),
        Step::task("encryption-speed").needs(&[debian::PYTHON, debian::KCAT]),
        Step::task("mirror-speed").needs(PYTHON),
        Step::new("compare", "compare --rounds 1 --seconds 2 --warm-ups 1 --long-seconds 60").needs(JAVA),
        Step::task("request-cost").needs(&[debian::PYTHON, debian::VALGRIND]),
        Step::task("serial-share").needs(&[debian::PYTHON, debian::PERF]),
        Step::task("quotas").needs(JAVA),
        Step::task("memory").needs(PYTHON),
        Step::task("slow-readers"),
        Step::task("monitoring-cost").needs(PYTHON),
        Step::task("catch-up"),
        Step::task("after-kill"),
        Step::new("packages", "package").then("package-check").needs(debian::MACHINES).needs(&[debian::DPKG]),
        Step::task("publishing").needs(PYTHON).needs(&[
            debian::BUILDAH,
            debian::REGISTRY,
            debian::CURL,
            debian::IP,
        ]),
        Step::task("arm64").needs(debian::ARM64),
    ]
}

/// Runs `cargo xtask verify`.
pub(crate) fn verify(workspace: &Workspace, mut options: pico_args::Arguments) -> Result<()> {
    let lists = options.contains("--list");
    let is_json = options.contains("--json");
    let installs = options.contains("--install");
    let steps = select(options)?;
    if is_json && !lists {
        return Err(Failure::Usage { problem: "`--json` needs `--list`".to_owned() });
    }
    if is_json {
        println!("{:?}", steps.iter().map(|step| step.name).collect::<Vec<_>>());
        return Ok(());
    }

    if lists {
        steps.iter().for_each(|step| println!("{:<22} {}", step.name, step.command_line()));
        return Ok(());
    }
    if installs {
        debian::install(workspace, steps.iter().flat_map(|step| &step.packages))?;
    }
    gate::run(workspace, &steps)
}

/// Whether `cargo xtask verify` accepts `name` as a check or a stage.
pub(crate) fn exists(name: &str) -> bool {
    select(pico_args::Arguments::from_vec(vec![OsString::from(name)])).is_ok()
}

/// The named checks and stages, or else those of the gate, or with `--long` the longer ones. `--shard K/N` keeps every Nth of them.
fn select(mut options: pico_args::Arguments) -> Result<Vec<Step>> {
    let is_long = options.contains("--long");
    let long = long(options.opt_value_from_str("--seed")?.unwrap_or(NonZeroU32::MIN));
    let (skipped, shards) = options.opt_value_from_fn("--shard", shard)?.unwrap_or((0, 1));
    let names = options.finish();
    let steps = if !names.is_empty() {
        let all: Vec<Step> = gate().into_iter().chain(long).collect();
        let selects = |name: &OsString, step: &Step| name == step.name || name == step.stage.name();
        if let Some(unknown) = names.iter().find(|name| !all.iter().any(|step| selects(name, step))) {
            return Err(Failure::Usage { problem: format!("there is no check `{}`", unknown.display()) });
        }
        all.into_iter().filter(|step| names.iter().any(|name| selects(name, step))).collect()
    } else if is_long {
        long
    } else {
        gate()
    };

    if steps.len() < shards {
        return Err(Failure::Usage { problem: format!("{} checks give no {shards} shards", steps.len()) });
    }
    Ok(steps.into_iter().skip(skipped).step_by(shards).collect())
}

/// Parses `K/N`. Returns K - 1 and N.
fn shard(text: &str) -> Result<(usize, usize), &'static str> {
    let numbers = text.split_once('/').and_then(|(one, all)| one.parse().ok().zip(all.parse().ok()));
    match numbers {
        Some((one, all)) if (1..=all).contains(&one) => Ok((one - 1, all)),
        Some(_) | None => Err("write K/N with K from 1 to N, such as 2/5"),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn selected(line: &str) -> Result<Vec<Step>> {
        select(pico_args::Arguments::from_vec(line.split_whitespace().map(Into::into).collect()))
    }

    fn names(line: &str) -> Vec<&'static str> {
        selected(line).unwrap().iter().map(|step| step.name).collect()
    }

    /// So nobody can add a test that no command runs.
    #[test]
    fn each_task_that_checks_something_is_in_a_list() {
        let others = ["advisories", "demo", "publish", "release-sample", "release-tag", "verify"];
        let steps = gate().into_iter().chain(long(NonZeroU32::MIN)).collect::<Vec<_>>();
        let commands = steps.iter().flat_map(|step| &step.commands).map(String::as_str);
        let listed: BTreeSet<_> = commands.chain(others).filter_map(|line| line.split(' ').next()).collect();
        let tasks = crate::TASKS.iter().filter_map(|(usage, _)| usage.split(' ').next());
        assert_eq!(listed, tasks.chain(crate::system::TASKS.iter().map(|task| task.name)).collect());
        assert_eq!(steps.iter().map(|step| step.name).collect::<BTreeSet<_>>().len(), steps.len());
    }

    #[test]
    fn the_jobs_of_the_workflow_together_run_the_gate() {
        let workflow = include_str!("../../../.github/workflows/gate.yml");
        let (_, stages) = workflow.split_once("stage: [").unwrap();
        let (stages, _) = stages.split_once(']').unwrap();
        assert_eq!(stages.split(", ").flat_map(names).collect::<Vec<_>>(), names(""));
    }

    #[test]
    fn the_shards_together_have_each_check_once() {
        let mut together =
            ["1/3", "2/3", "3/3"].map(|shard| names(&format!("--long --shard {shard}"))).concat();
        let mut all = names("--long");
        together.sort_unstable();
        all.sort_unstable();
        assert_eq!(together, all);
    }

    #[test]
    fn a_selection_that_would_check_less_than_it_names_is_rejected() {
        assert_eq!(names("zones tidy"), ["tidy", "zones"]);
        for line in ["tidy zone", "--lnog", "--shard 0/2", "--shard 3/2", "--shard 2/2 tidy", "--seed 0"] {
            assert!(matches!(selected(line), Err(Failure::Usage { .. })), "{line}");
        }
    }

    #[test]
    fn consecutive_seeds_simulate_consecutive_ranges() {
        let line = |seed| selected(&format!("simulations --seed {seed}")).unwrap()[0].command_line();
        assert_eq!(line(1), "cargo xtask simulation --optimized --seeds 1..500");
        assert_eq!(line(2), "cargo xtask simulation --optimized --seeds 501..1000");
    }
}
