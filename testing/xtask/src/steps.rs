//! The tasks that call cargo, or build and run one program.
//!
//! The gate spends most of its time compiling, so all steps that run something share one build: the
//! whole workspace in the profile `test`. It contains the seeded defects, switched off. `demo` builds
//! our crates without them, but the tests reuse its dependencies.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::programs::{Failure, Program, Result, Workspace};
use crate::queue::{self, Test};
use crate::tidy;
use crate::tree::Tree;

/// Seeds that the gate simulates. The range includes both ends. A test has the first four.
pub(crate) const GATE_SEEDS: &str = "5..25";
/// Seconds for which each fuzz target runs, unless the command line names them.
pub(crate) const FUZZ_SECONDS: u32 = 4;
/// The seed of the property tests in the gate, so that a commit has the same result everywhere.
pub(crate) const GATE_TEST_SEED: u64 = 1;
/// The dependency checker. The version is pinned, so that the gate has the same result everywhere.
const CARGO_DENY: Tool = Tool { program: "cargo-deny", version: "0.22.3" };
/// Renders the book.
const MDBOOK: Tool = Tool { program: "mdbook", version: "0.5.4" };
/// Make the Debian package and the SBOM.
const PACKAGERS: [Tool; 2] =
    [Tool { program: "cargo-deb", version: "3.8.0" }, Tool { program: "cargo-cyclonedx", version: "0.5.10" }];
/// The folder of the packages, below the target directory.
pub(crate) const PACKAGES: &str = "packages";
/// The crates that may go to crates.io: those that users put into their programs, and those that these need.
const PUBLIC_CRATES: [&str; 6] =
    ["tidelog-derive", "tidelog-wire", "tidelog-messages", "tidelog-engine", "tidelog-tls", "tidelog-client"];
/// The folders in `examples` that must compile outside of the workspace.
const COPIED_EXAMPLES: [&str; 2] = ["key-value", "redis-streams"];
/// The other workspaces that depend on our crates. Only longer checks build them.
const DEPENDENTS: [&str; 2] = ["fuzz/Cargo.toml", "testing/system/queues/load/Cargo.toml"];

/// Features of our crates that only tests may enable.
const TEST_FEATURES: [&str; 4] = ["defects", "fuzzing", "interleave", "test-node"];

/// Packages with a feature that only the demo may leave out.
const SERVER_FEATURES: [(&str, &str); 4] =
    [("tidelogd", "cloud"), ("tidelogd", "jemalloc"), ("tidelogd", "schemas"), ("tidelog-tools", "cloud")];

/// Selects the programs of the demo, without cloud stores, schemas and jemalloc. The third package has no code.
const DEMO: [&str; 4] = [
    "--package=tidelogd",
    "--package=tidelog-tools",
    "--package=tidelog-shared-features",
    "--no-default-features",
];

/// Selects the test whose scheduler controls the engine's threads. The `interleave` feature is enabled for
/// nothing else.
const INTERLEAVED: [&str; 4] = ["--features", "tidelog-engine/interleave", "--test", "interleavings"];

/// Checks the formatting without changing a file.
pub(crate) fn format(workspace: &Workspace) -> Result<()> {
    ensure_component(workspace, "rustfmt", "fmt")?;
    workspace.run(&cargo(["fmt", "--all", "--check"]))
}

/// Checks the rules of [`mod@tidy`].
pub(crate) fn tidy(workspace: &Workspace) -> Result<()> {
    let tree = Tree::read(&workspace.root)?;
    let findings = tidy::check(&tree);
    for finding in &findings {
        println!("{finding}");
    }
    println!("{} files, {} rules, {} findings", tree.paths().count(), tidy::RULES.len(), findings.len());
    if findings.is_empty() { Ok(()) } else { Err(Failure::Findings { count: findings.len() }) }
}

/// Checks licences, banned crates and sources.
pub(crate) fn deny(workspace: &Workspace) -> Result<()> {
    cargo_deny(workspace, &["bans", "licenses", "sources"])
}

/// Checks all dependencies against today's security advisories, which it fetches from GitHub.
pub(crate) fn advisories(workspace: &Workspace) -> Result<()> {
    cargo_deny(workspace, &["advisories"])
}

fn cargo_deny(workspace: &Workspace, checks: &[&str]) -> Result<()> {
    let check = ["--workspace", "--locked", "check", "--hide-inclusion-graph"];
    workspace.run(&Program::new(CARGO_DENY.install(workspace)?).arguments(check).arguments(checks))
}

/// Checks that the lock files of the [`DEPENDENTS`] have the present versions and dependencies of our crates.
pub(crate) fn lock_files(workspace: &Workspace) -> Result<()> {
    DEPENDENTS.iter().try_for_each(|manifest| {
        workspace.run(&cargo(["update", "--workspace", "--locked", "--manifest-path", manifest]))
    })
}

/// Checks the features of two builds:
/// - A plain `cargo build` enables the [`SERVER_FEATURES`], and none of the [`TEST_FEATURES`]. Cargo unifies the features of the packages that a
///   command selects, and the simulator enables `defects`. The default members leave it out. Packages are built from
///   them, and `cargo install` selects one of them.
/// - Each dependency of the demo has the same features in the tests, and the same options of the compiler.
pub(crate) fn features(workspace: &Workspace) -> Result<()> {
    let server = packages(workspace, "normal,build", &[])?;
    let demo = packages(workspace, "normal,build", &DEMO)?;
    let tests = packages(workspace, "normal,build,dev", &["--workspace"])?;
    let for_tests = server.iter().filter(|line| has_test_feature(line));
    let compiled_twice = demo.difference(&tests).filter(|line| !line.starts_with("tidelog"));
    let lacking = SERVER_FEATURES.iter().filter(|&&(package, feature)| {
        !server.iter().any(|line| line.starts_with(package) && has_feature(line, feature))
    });
    let findings: Vec<String> = for_tests
        .map(|line| format!("a server would have a feature for tests: {line}"))
        .chain(lacking.map(|(package, feature)| format!("{package} would lack the feature {feature}")))
        .chain(compiled_twice.map(|line| {
            format!("the tests need other features than the demo; add them in testing/xtask/features: {line}")
        }))
        .chain(linked_only_by_tests(workspace, &demo)?.iter().map(|line| {
            format!("the tests link a build dependency of the demo; add it in testing/xtask/features: {line}")
        }))
        .collect();

    for finding in &findings {
        println!("{finding}");
    }
    if findings.is_empty() { Ok(()) } else { Err(Failure::Findings { count: findings.len() }) }
}

/// The packages that the `demo` needs only for build scripts and macros, and that the tests link. Cargo compiles them again,
/// because it chooses other options of the compiler for a package that has both uses.
fn linked_only_by_tests(workspace: &Workspace, demo: &BTreeSet<String>) -> Result<Vec<String>> {
    let linked_by_demo = packages(workspace, "normal,no-proc-macro", &DEMO)?;
    // Cargo builds our own macro as it builds those of others, also for its tests.
    let linked_by_tests =
        packages(workspace, "normal,dev,no-proc-macro", &["--workspace", "--exclude=tidelog-derive"])?;
    Ok(demo.difference(&linked_by_demo).filter(|line| linked_by_tests.contains(*line)).cloned().collect())
}

/// Each package of a build, with its features.
fn packages(workspace: &Workspace, edges: &str, selection: &[&str]) -> Result<BTreeSet<String>> {
    let tree = cargo(["tree", "--locked", "--prefix=none", "--format={p} {f}", "--edges", edges]);
    let lines = workspace.read(&tree.arguments(selection))?;
    Ok(lines.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect())
}

/// `line` has a package, and then its features.
fn has_test_feature(line: &str) -> bool {
    line.starts_with("tidelog-") && TEST_FEATURES.iter().any(|feature| has_feature(line, feature))
}

fn has_feature(line: &str, feature: &str) -> bool {
    line.split([' ', ',']).any(|word| word == feature)
}

pub(crate) fn clippy(workspace: &Workspace) -> Result<()> {
    strict_clippy(workspace, &["--workspace", "--all-targets"])
}

/// Lints the code that [`clippy`] does not see: that of a server without seeded defects, of the demo, of traces,
/// of the benchmarks with features, and of the interleavings.
pub(crate) fn clippy_variants(workspace: &Workspace) -> Result<()> {
    strict_clippy(workspace, &[])?;
    strict_clippy(workspace, &DEMO)?;
    strict_clippy(workspace, &["--package=tidelog-benches", "--all-targets", "--all-features"])?;
    strict_clippy(workspace, &["--features", "tidelogd/otlp"])?;
    strict_clippy(workspace, &[["--workspace"].as_slice(), &INTERLEAVED].concat())
}

/// Clippy shares the procedural macros and the results of build scripts with the build of the tests.
fn strict_clippy(workspace: &Workspace, selection: &[&str]) -> Result<()> {
    ensure_component(workspace, "clippy", "clippy")?;
    workspace.run(&cargo(["clippy", "--locked"]).arguments(selection).arguments(["--", "-D", "warnings"]))
}

pub(crate) fn docs(workspace: &Workspace) -> Result<()> {
    workspace.run(
        &cargo(["doc", "--workspace", "--no-deps", "--document-private-items", "--locked"])
            .variable("RUSTDOCFLAGS", "-D warnings -A rustdoc::private-intra-doc-links"),
    )
}

/// Renders `docs/` to `TARGET/book`, from a copy whose table of contents also lists the error pages. [`mod@tidy`] checks
/// the links.
#[expect(clippy::disallowed_methods, reason = "mdBook reads the table of contents from a file")]
pub(crate) fn book(workspace: &Workspace) -> Result<()> {
    let copy = workspace.folder("book-source".as_ref())?;
    workspace.run(&Program::new("cp").arguments(["-R", "book.toml", "docs"]).arguments([&copy]))?;
    let path = copy.join(tidy::book::SUMMARY);
    let contents = tidy::book::contents(&Tree::read(&workspace.root)?);
    std::fs::write(&path, contents).map_err(|source| Failure::Write { path, source })?;
    let build = Program::new(MDBOOK.install(workspace)?).arguments(["build", "--dest-dir"]);
    workspace.run(&build.arguments([workspace.target.join("book"), copy]))
}

/// How many seeds, cases and crash states each test tries.
#[derive(Clone, Copy)]
pub(crate) enum TestSize {
    Small,
    Full,
}

impl TestSize {
    /// The value of `TIDELOG_TEST_SIZE`.
    const fn name(self) -> &'static str {
        match self {
            Self::Small => "small",
            Self::Full => "full",
        }
    }

    /// A test that takes longer hangs, also on a busy machine.
    const fn time_limit(self) -> Duration {
        match self {
            Self::Small => Duration::from_mins(20),
            Self::Full => Duration::from_mins(120),
        }
    }
}

/// Builds the programs, because some tests start them. Then runs the tests with one of `texts` in their name, or all if
/// there is no text. `seed` determines the cases of the property tests.
pub(crate) fn test(workspace: &Workspace, seed: u64, size: TestSize, texts: &[String]) -> Result<()> {
    let messages = workspace.read(&whole_build().arguments(["--message-format=json-render-diagnostics"]))?;
    let mut tests = vec![Test {
        name: "documentation".to_owned(),
        program: tested(["test", "--doc", "--no-fail-fast"]),
        folder: workspace.root.clone(),
        proof: "test result: ok.",
    }];

    for program in queue::test_programs(&messages)? {
        tests.extend(program.tests()?);
    }

    tests.retain(|test| texts.is_empty() || texts.iter().any(|text| test.name.contains(text)));
    let configured = |test: Test| {
        let program = test.program.variable("PROPTEST_RNG_SEED", seed.to_string());
        Test { program: program.variable("TIDELOG_TEST_SIZE", size.name()), ..test }
    };
    queue::run(&tests.into_iter().map(configured).collect::<Vec<_>>(), size.time_limit())
}

/// Runs the engine's threads in many different orders.
///
/// The scheduler and the scenarios are optimized too, because thousands of orders take longer than that build.
pub(crate) fn interleavings(workspace: &Workspace, arguments: &[OsString]) -> Result<()> {
    let test = cargo(["test", "--locked", "--package=tidelog-engine", "--config=profile.test.opt-level=2"]);
    workspace.run(&test.arguments(INTERLEAVED).arguments(["--"]).arguments(arguments))
}

/// Builds all programs, and the tests too: without them, the dependencies would have other features
/// and compile again.
pub(crate) fn build(workspace: &Workspace) -> Result<()> {
    workspace.run(&whole_build())
}

fn whole_build() -> Program {
    tested(["build", "--bins", "--tests"])
}

/// Builds `tidelog` and `tidelogd` with an optimizing `profile`, and returns their folder.
pub(crate) fn optimized(workspace: &Workspace, profile: &str) -> Result<PathBuf> {
    workspace.run(&cargo(["build", "--locked", "--profile", profile]))?;
    Ok(workspace.target.join(profile))
}

/// Packages the programs in the folder `programs`. Without one, it builds them with link-time optimization.
pub(crate) fn package(workspace: &Workspace, programs: Option<PathBuf>) -> Result<()> {
    let tools = PACKAGERS.iter().map(|tool| tool.install(workspace)).collect::<Result<Vec<_>>>()?;
    let programs = programs.map_or_else(|| optimized(workspace, "dist"), Ok)?;
    let script = Program::new("python3").arguments(["-B", "packaging/build.py"]);
    workspace.run(&script.arguments([programs, workspace.folder(Path::new(PACKAGES))?]).arguments(tools))
}

/// Packs the public crates as crates.io would get them, and compiles each from its archive.
///
/// Each run has a new target directory. Cargo unpacks a version only once for each of them, so a later run would compile
/// a crate against old copies of the others.
pub(crate) fn crates(workspace: &Workspace) -> Result<()> {
    let mktemp = Program::new("mktemp").arguments(["--directory", "-p"]).arguments([&workspace.target]);
    let target = PathBuf::from(workspace.read(&mktemp)?.trim_end());
    let packages = PUBLIC_CRATES.into_iter().flat_map(|name| ["--package", name]);
    let package = cargo(["package", "--locked", "--allow-dirty"]).arguments(packages);
    let packed = workspace.run(&package.variable("CARGO_TARGET_DIR", &target));
    workspace.run(&Program::new("rm").arguments(["-r"]).arguments([&target]))?;
    packed
}

/// Copies each example of the server out of the workspace, and compiles it with the versions of our lock file.
///
/// The copies are in the temporary folder, because cargo would find our workspace above the target directory.
pub(crate) fn examples(workspace: &Workspace) -> Result<()> {
    let outside = std::env::temp_dir().join(format!("tidelog-examples-{}", std::process::id()));
    workspace.run(&Program::new("mkdir").arguments([&outside]))?;
    let checked =
        COPIED_EXAMPLES.iter().try_for_each(|name| check_copy(workspace, name, &outside.join(name)));
    workspace.run(&Program::new("rm").arguments(["-r"]).arguments([&outside]))?;
    checked
}

#[expect(clippy::disallowed_methods, reason = "changes the paths in the manifest of a copy, as a user does")]
fn check_copy(workspace: &Workspace, example: &str, copy: &Path) -> Result<()> {
    workspace.run(&Program::new("cp").arguments(["-R", &format!("examples/{example}")]).arguments([copy]))?;
    workspace.run(&Program::new("cp").arguments(["Cargo.lock"]).arguments([copy]))?;
    let manifest = copy.join("Cargo.toml");
    let root = format!("path = \"{}/", workspace.root.display());
    std::fs::read_to_string(&manifest)
        .and_then(|text| std::fs::write(&manifest, text.replace("path = \"../../", &root)))
        .map_err(|source| Failure::Write { path: manifest.clone(), source })?;

    let target = workspace.folder(Path::new("copied-examples"))?;
    let check = cargo(["check", "--manifest-path"]).arguments([manifest]);
    workspace.run(&check.variable("CARGO_TARGET_DIR", target))
}

/// Runs the test of the memory limit in its full size, with its figures. Its node is the Redis example in the folder
/// `programs`, or else a release build: the code of a debug build alone takes a quarter of the limit.
pub(crate) fn slow_readers(workspace: &Workspace, programs: Option<PathBuf>) -> Result<()> {
    const TEST: &str = "conformance::slow_readers_of_all_front_ends_fit_into_the_memory_limit";
    if programs.is_none() {
        let example = ["--package=tidelog-redis-streams", "--features=jemalloc"];
        workspace.run(&cargo(["build", "--locked", "--release"]).arguments(example))?;
    }

    let node = programs.unwrap_or_else(|| workspace.target.join("release")).join("redis-streams");
    // `cargo test --test` would select other targets than the build of all tests, and compile most crates again.
    let messages = workspace.read(&whole_build().arguments(["--message-format=json-render-diagnostics"]))?;
    for program in queue::test_programs(&messages)? {
        if let Some(test) = program.tests()?.into_iter().find(|test| test.name.ends_with(TEST)) {
            let full = test.program.variable("TIDELOG_TEST_SIZE", TestSize::Full.name());
            return workspace.run(&full.variable("TIDELOG_TEST_NODE", node));
        }
    }
    Err(Failure::Usage { problem: format!("there is no test `{TEST}`") })
}

/// Builds all programs, and returns the one with the given name.
fn built(workspace: &Workspace, name: &str) -> Result<Program> {
    build(workspace)?;
    Ok(Program::new(workspace.target.join("debug").join(name)))
}

/// The build of a simulator.
#[derive(Clone, Copy)]
pub(crate) enum Simulator {
    /// That of the tests, for a few seeds.
    Tested,
    /// The profile `simulation`. It takes minutes to compile, and is for hundreds of seeds.
    Optimized,
    /// The profile `release`. No assertion of the product fails there before a checker can report a defect.
    WithoutAssertions,
}

impl Simulator {
    /// Builds the simulator `name`.
    fn built(self, workspace: &Workspace, name: &str) -> Result<Program> {
        let profile = match self {
            Self::Tested => return built(workspace, name),
            Self::Optimized => "simulation",
            Self::WithoutAssertions => "release",
        };

        let packages = ["--package=tidelog-sim", "--package=tidelog-sim-mirror"];
        workspace.run(&cargo(["build", "--locked", "--profile", profile]).arguments(packages))?;
        Ok(Program::new(workspace.target.join(profile).join(name)))
    }
}

/// Simulates a cluster once for each of `seeds`.
pub(crate) fn simulation(workspace: &Workspace, simulator: Simulator, seeds: &str) -> Result<()> {
    workspace.run(&simulator.built(workspace, "tidelog-sim")?.arguments(["--seeds", seeds]))
}

/// Simulates two clusters with a mirror.
pub(crate) fn mirror_simulation(
    workspace: &Workspace,
    simulator: Simulator,
    arguments: &[OsString],
) -> Result<()> {
    workspace.run(&simulator.built(workspace, "tidelog-sim-mirror")?.arguments(arguments))
}

/// Recovers from the disk states that a crash can leave.
pub(crate) fn crash_states(workspace: &Workspace, arguments: &[OsString]) -> Result<()> {
    workspace.run(&built(workspace, "tidelog-crash-states")?.arguments(arguments))
}

/// Switches on one seeded defect at a time, until the simulation detects it. Tests catch the others.
pub(crate) fn defects(workspace: &Workspace) -> Result<()> {
    let simulator = Simulator::WithoutAssertions;
    let of_one_cluster = workspace.run(&simulator.built(workspace, "tidelog-sim")?.arguments(["--defects"]));
    of_one_cluster.and(mirror_simulation(workspace, simulator, &["--defects".into()]))
}

/// Runs the engine's soak test on files below the target directory.
pub(crate) fn soak_engine(workspace: &Workspace, arguments: &[OsString]) -> Result<()> {
    let build = cargo(["build", "--locked", "--profile=test", "--package=tidelog-engine", "--example=soak"]);
    workspace.run(&build)?;
    let data = workspace.folder(Path::new("soak"))?;
    let soak = workspace.target.join("debug/examples/soak");
    workspace.run(&Program::new(soak).arguments(["--dir"]).arguments([&data]).arguments(arguments))
}

/// Injects faults into a cluster of real processes, with their data below the target directory.
pub(crate) fn chaos(workspace: &Workspace, arguments: &[OsString]) -> Result<()> {
    let program = built(workspace, "tidelog-chaos")?;
    let data = workspace.folder(Path::new("chaos"))?;
    workspace.run(&program.arguments(["--dir"]).arguments([&data]).arguments(arguments))
}

/// Loses and restores clusters of real processes, with their data below the target directory.
pub(crate) fn disaster(workspace: &Workspace, arguments: &[OsString]) -> Result<()> {
    let program = built(workspace, "tidelog-chaos")?;
    let data = workspace.folder(Path::new("disaster"))?;
    workspace.run(&program.arguments(["disaster", "--dir"]).arguments([&data]).arguments(arguments))
}

/// Runs a measurement of restarted nodes: `catch-up` or `after-kill`. The server is a release build.
pub(crate) fn measure_restart(workspace: &Workspace, what: &str, arguments: &[OsString]) -> Result<()> {
    // A release build that includes the driver would enable other features, and compile the server again.
    let server = optimized(workspace, "release")?.join("tidelogd");
    let data = workspace.folder(Path::new("returns"))?;
    let program = built(workspace, "tidelog-chaos")?.arguments(["--tidelogd"]).arguments([server]);
    workspace.run(&program.arguments([what, "--dir"]).arguments([&data]).arguments(arguments))
}

/// Runs `tidelog demo` from the dev profile, which compiles several times faster than a release.
pub(crate) fn demo(workspace: &Workspace, arguments: &[OsString]) -> Result<()> {
    if !workspace.target.join("debug/tidelogd").is_file() {
        eprintln!(
            "The first build compiles about 300 crates, which takes about 7 minutes on two cores. The demo then takes 10 seconds."
        );
    }
    workspace.run(&demo_build())?;
    workspace
        .run(&Program::new(workspace.target.join("debug/tidelog")).arguments(["demo"]).arguments(arguments))
}

/// The command that builds the programs of the demo.
pub(crate) fn demo_build() -> Program {
    // The demo is usually a first build. Line tables and the data for incremental builds would make it longer.
    let build = cargo(["build", "--locked"]).arguments(DEMO);
    build.variable("CARGO_INCREMENTAL", "0").variable("CARGO_PROFILE_DEV_DEBUG", "false")
}

pub(crate) fn cargo<const N: usize>(arguments: [&str; N]) -> Program {
    Program::new("cargo").arguments(arguments)
}

/// A cargo command for the build that the gate runs. Any other selection of packages would enable other
/// features of the dependencies, and compile them again.
fn tested<const N: usize>(arguments: [&str; N]) -> Program {
    cargo(arguments).arguments(["--workspace", "--locked", "--profile=test"])
}

/// Installs a component of the Rust toolchain if it is missing.
fn ensure_component(workspace: &Workspace, component: &str, command: &str) -> Result<()> {
    if workspace.succeeds(&cargo([command, "--version"])) {
        return Ok(());
    }
    workspace.run(&Program::new("rustup").arguments(["component", "add", component]))
}

/// A program from the crate of the same name on crates.io, pinned to one version.
pub(crate) struct Tool {
    pub(crate) program: &'static str,
    pub(crate) version: &'static str,
}

impl Tool {
    /// Returns the path of the program. Installs it below the target directory if this version is
    /// missing there.
    ///
    /// Builds it without optimization, because it compiles for minutes and runs for seconds.
    pub(crate) fn install(&self, workspace: &Workspace) -> Result<PathBuf> {
        let root = workspace.target.join("installed");
        let program = root.join("bin").join(self.program);
        // Cargo passes a subcommand its name first, and some insist on it.
        let version =
            Program::new(&program).arguments(self.program.strip_prefix("cargo-")).arguments(["--version"]);
        if version.output(None).is_ok_and(|output| String::from_utf8_lossy(&output).contains(self.version)) {
            return Ok(program);
        }

        workspace.run(
            &cargo(["install", "--locked", "--debug", "--version", self.version, "--root"])
                .arguments([&root])
                .arguments([self.program])
                .variable("CARGO_PROFILE_DEV_DEBUG", "0")
                .variable("CARGO_TARGET_DIR", workspace.target.join("installed").join("build")),
        )?;
        Ok(program)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A crate is public unless its manifest has the key `publish`, which is false in the workspace.
    #[test]
    fn the_check_packs_each_public_crate() {
        let tree = Tree::read(Path::new("../..")).unwrap();
        let manifests = tree.texts("toml").filter(|(path, _)| path.ends_with("/Cargo.toml"));
        let public = manifests.filter(|(_, text)| !text.contains("\npublish"));
        let names = public.filter_map(|(_, text)| text.split_once("\nname = \"")?.1.split('"').next());
        assert_eq!(names.collect::<BTreeSet<_>>(), BTreeSet::from(PUBLIC_CRATES));
    }

    #[test]
    fn a_feature_for_tests_is_found_only_among_the_features_of_our_crates() {
        assert!(has_test_feature("tidelog-engine v0.2.0 (/src/engine) defects,lz4 (*)"));
        assert!(has_test_feature("tidelog-broker v0.2.0 (/src/broker) test-node"));
        assert!(!has_test_feature("tidelog-engine v0.2.0 (/src/defects/engine) lz4"));
        assert!(!has_test_feature("other v1.0.0 fuzzing"));
    }
}
