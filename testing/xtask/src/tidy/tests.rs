//! Checks each rule with a tree that breaks it and one that does not. `formats` has its own tests.

use super::links::REPOSITORY;
use super::{check, is_test};
use crate::tree::Tree;

/// A small tree without findings.
fn valid_tree() -> Tree {
    tree(&[
        (
            "engine/log/Cargo.toml",
            "[package]\nname = \"tidelog-engine\"\n[dependencies]\ntidelog-wire.workspace = true\n",
        ),
        ("engine/log/src/lib.rs", "//! Engine.\npub mod recovery;\nmod segment;\n"),
        ("engine/log/src/segment.rs", "#[error(\"E0102 {path}: damaged\")]\n"),
        ("engine/log/src/recovery.rs", "mod table;\n"),
        ("engine/log/src/recovery/table.rs", "//! Rows.\n"),
        ("engine/log/tests/crash.rs", "assert!(text.starts_with(\"E0102 \"));\n"),
        ("docs/errors/E0102.md", "# E0102: damaged\n\n## Cause\n\n## Risk to data\n\n## What to do\n"),
        ("docs/errors/README.md", "# Errors\n"),
        ("docs/SUMMARY.md", "# Summary\n\n- [Error codes](errors/README.md)\n"),
    ])
}

fn tree(files: &[(&str, &str)]) -> Tree {
    let mut tree = Tree::default();
    for (path, text) in files {
        tree.insert(path, text.as_bytes().to_vec());
    }
    tree
}

/// The findings after `text` is written to `path` in the valid tree.
fn with(path: &str, text: &str) -> Vec<String> {
    let mut tree = valid_tree();
    tree.insert(path, text.as_bytes().to_vec());
    check(&tree).iter().map(ToString::to_string).collect()
}

#[track_caller]
fn assert_only(findings: &[String], expected: &str) {
    assert_eq!(findings.len(), 1, "{findings:#?}");
    assert!(findings[0].contains(expected), "{findings:#?}");
}

#[test]
fn a_valid_tree_has_no_findings() {
    assert_eq!(check(&valid_tree()), []);
}

#[test]
fn a_file_of_801_lines_is_too_long_and_one_of_800_is_not() {
    let lines = |count: usize| format!("const A: &str = \"E0102 \";\n{}", "//\n".repeat(count - 1));
    assert_eq!(with("engine/log/src/segment.rs", &lines(800)), Vec::<String>::new());
    assert_only(
        &with("engine/log/src/segment.rs", &lines(801)),
        "engine/log/src/segment.rs: length: 801 lines",
    );
}

#[test]
fn a_let_binds_one_value() {
    let of = |body: &str| with("engine/log/src/recovery/table.rs", &format!("fn f() {{\n{body}\n}}\n"));
    for packed in [
        "    let (a, b) = (f(1), g(2));",
        "    let (a, mut b): (u8, u8) =\n        (1, 2);\n    a + b",
        "    let (a, b) = (\n        1,\n        2,\n    );",
        "    let [a, b] = [1, 2];",
        "    let (a, b) = Default::default();",
    ] {
        assert_only(&of(packed), "table.rs:2: lets: a `let` binds several values");
    }

    for plain in [
        "    let (a, b) = pair();",
        "    let pair = (a, b);",
        "    let (a, b) = (0..2).unzip();",
        "    let (Some(a), Some(b)) = (a, b) else { return };",
        "    if a {\n        b();\n    }\n\n    let c = 1;",
    ] {
        assert_eq!(of(plain), Vec::<String>::new(), "{plain}");
    }
    assert_only(
        &of("    if a {\n        b();\n    }\n    let c = 1;"),
        "table.rs:5: lets: a `let` begins a new step",
    );
}

/// An invariant that no test breaks may be unable to fail.
#[test]
fn each_invariant_has_a_row_with_a_test_that_exists() {
    let page =
        "| invariant | checked | test |\n|---|---|---|\n| `EndRises` | always | `ends_rise` (engine) |\n";
    let with = |variant: &str, test: &str| {
        let mut tree = valid_tree();
        let text = format!("/// Which.\npub enum LogInvariant {{\n    /// What.\n    {variant},\n}}\n");
        tree.insert("engine/log/src/invariants.rs", text.into_bytes());
        tree.insert(
            "engine/log/src/lib.rs",
            b"pub mod invariants;\npub mod recovery;\nmod segment;\n".to_vec(),
        );
        tree.insert("engine/log/tests/crash.rs", format!("fn {test}() {{}} // \"E0102 \"\n").into_bytes());
        tree.insert("docs/design/invariants.md", page.as_bytes().to_vec());
        check(&tree).iter().map(ToString::to_string).collect::<Vec<_>>()
    };

    assert_eq!(with("EndRises", "ends_rise"), Vec::<String>::new());
    assert_only(&with("EndRises", "ends_fall"), "no test is named `ends_rise`");
    let renamed = with("StartRises", "ends_rise");
    assert!(renamed.len() == 2 && renamed.iter().any(|found| found.contains("`StartRises` has no row")));
}

/// The findings of the rule `broker` for these files of `broker/core/src`.
fn in_broker(files: &[(&str, &str)]) -> Vec<String> {
    let mut tree = valid_tree();
    for (path, text) in files {
        tree.insert(&format!("broker/core/src/{path}"), text.as_bytes().to_vec());
    }
    check(&tree).iter().filter(|found| found.rule == "broker").map(ToString::to_string).collect()
}

#[test]
fn a_path_that_leads_upwards_in_the_broker_is_found() {
    let findings = |text| in_broker(&[("records/fetch.rs", text)]);
    for allowed in [
        "use crate::{context::{Context, queues}, place,};\nuse super::queues;\n",
        "/// See [`crate::queues`].\npub(in crate::records) fn read() {}\n",
        "#[cfg(test)]\nmod tests {\n    use crate::Broker;\n}\n",
    ] {
        assert_eq!(findings(allowed), Vec::<String>::new(), "{allowed}");
    }

    assert_only(
        &findings("\nuse crate::queues::Worker;\n"),
        "fetch.rs:2: broker: `crate::queues` is no module below",
    );
    assert_only(&findings("use crate::{\n    place::{a, b},\n    groups,\n};\n"), "`crate::groups`");
    assert_only(&findings("fn read() { super::super::monitoring::count(); }\n"), "`crate::monitoring`");
    assert_only(&findings("use crate::Broker;\n"), "`crate::Broker`");
    assert_only(&in_broker(&[("records.rs", "use super::*;\n")]), "`crate::*`");
    assert_only(&in_broker(&[("mirror.rs", "")]), "`mirror` has no place");
}

#[test]
fn methods_for_the_type_of_another_module_of_the_broker_are_found() {
    let types = "pub struct Records<'a> {}\n";
    let methods = "impl<'a> Records<'a> {}\nimpl Drop for Other {}\n";
    assert_eq!(in_broker(&[("records.rs", types), ("records/fetch.rs", methods)]), Vec::<String>::new());
    assert_only(
        &in_broker(&[("records.rs", types), ("queues/pages.rs", methods)]),
        "adds methods to `Records`",
    );

    let files = ["lib.rs", "requests.rs", "requests/a.rs", "requests/b.rs", "requests/c.rs", "requests/d.rs"];
    let files = files.map(|path| (path, "impl Broker {}\n"));
    assert_eq!(in_broker(&files[..5]), Vec::<String>::new());
    assert_only(&in_broker(&files), "6 files have `impl Broker`");
}

#[test]
fn a_vague_name_of_a_file_or_folder_is_found() {
    assert_only(&with("docs/misc/notes.md", ""), "names: `misc`");
    assert!(with("engine/log/src/utils.rs", "")[0].contains("names: `utils.rs`"));
}

#[test]
fn a_file_without_a_mod_line_is_found() {
    assert_only(&with("engine/log/src/forgotten.rs", ""), "engine/log/src/forgotten.rs: reachable");
    // `recovery.rs` declares `mod table`, which is `recovery/table.rs` and not `table.rs`.
    assert_only(&with("engine/log/src/table.rs", ""), "engine/log/src/table.rs: reachable");
}

#[test]
fn crate_roots_and_named_paths_are_reachable() {
    for path in [
        "engine/log/src/bin/tool.rs",
        "engine/log/tests/other.rs",
        "engine/log/benches/speed.rs",
        "engine/log/build.rs",
    ] {
        assert_eq!(with(path, ""), Vec::<String>::new(), "{path}");
    }

    let mut tree = valid_tree();
    tree.insert("fuzz/Cargo.toml", b"[package]\n[[bin]]\npath = \"fuzz_targets/frame.rs\"\n".to_vec());
    tree.insert("fuzz/fuzz_targets/frame.rs", Vec::new());
    assert_eq!(check(&tree), []);
}

#[test]
fn a_dependency_that_the_layers_forbid_is_found() {
    let manifest = "[package]\n[dependencies]\ntidelog-consensus.workspace = true\n";
    assert_only(&with("engine/log/Cargo.toml", manifest), "engine must not depend on consensus");
    let for_tests = "[package]\n[dev-dependencies]\ntidelog-consensus.workspace = true\n";
    assert_eq!(with("engine/log/Cargo.toml", for_tests), Vec::<String>::new());
}

#[test]
fn tokio_in_the_replicated_state_is_found() {
    let manifest = "[package]\n[dependencies]\ntokio.workspace = true\n";
    assert_only(&with("consensus/state/Cargo.toml", manifest), "state must not depend on tokio");
}

#[test]
fn a_front_end_that_bypasses_the_broker_is_found() {
    let manifest = "[package]\n[dependencies]\ntidelog-node.workspace = true\n";
    assert_only(&with("frontends/kafka/Cargo.toml", manifest), "kafka must not depend on node");
}

#[test]
fn a_code_without_a_page_is_found() {
    let findings = with("engine/log/src/segment.rs", "\"E0102 \"\n\"E0103 \"\n");
    assert_only(&findings, "engine/log/src/segment.rs:2: codes: E0103 has no page");
}

#[test]
fn a_code_used_twice_is_found() {
    let findings = with("engine/log/src/recovery/table.rs", "#[error(\"E0102 {path}: something else\")]\n");
    assert_only(&findings, "E0102 is already used at");
}

#[test]
fn a_comparison_with_the_text_of_a_code_is_found() {
    let findings = with("engine/log/src/recovery/table.rs", "reason.starts_with(\"E0102\")\n");
    assert_only(&findings, "E0102 is used as a text");
}

#[test]
fn a_code_of_another_crate_is_found() {
    let mut tree = valid_tree();
    tree.insert("engine/records/src/x.rs", b"\"E0199 \"".to_vec());
    tree.insert("engine/records/Cargo.toml", b"[package]\npath = \"src/x.rs\"\n".to_vec());
    let findings: Vec<String> = check(&tree).iter().map(ToString::to_string).collect();
    assert!(findings.iter().any(|finding| finding.contains("outside the range")), "{findings:?}");
}

#[test]
fn a_page_without_a_code_title_or_sections_is_found() {
    let findings = with("docs/errors/E0104.md", "# E0104\n");
    for expected in ["no error uses E0104", "must start with `# E0104: `", "sections must be"] {
        assert!(findings.iter().any(|finding| finding.contains(expected)), "{expected}: {findings:#?}");
    }
}

#[test]
fn a_mention_of_an_undefined_code_is_found() {
    assert_only(&with("README.md", "see E0999\n"), "README.md:1: codes: E0999 is mentioned");
}

#[test]
fn a_link_without_a_target_is_found() {
    assert_only(
        &with("README.md", "[a](docs/none.md)\n"),
        "README.md:1: links: the link target `docs/none.md`",
    );

    let good = "[a](docs/errors/) [b](docs/errors/README.md#errors) [c](https://example.com) [d](#e)\n# E\n";
    assert_eq!(with("README.md", good), Vec::<String>::new());
    assert_eq!(
        with("docs/formats/README.md", "[E0102](../errors/E0102.md) [up](../../engine)\n"),
        Vec::<String>::new()
    );
}

#[test]
fn an_anchor_without_a_heading_is_found() {
    let headings = "# Kafka's `a.b_c`\n## Test\n## Test\n```\n# comment\n```\n";
    let with_link = |target: &str| with("README.md", &format!("{headings}[a]({target})\n"));
    for target in ["#kafkas-ab_c", "#test-1", "docs/errors/E0102.md#risk-to-data"] {
        assert_eq!(with_link(target), Vec::<String>::new(), "{target}");
    }
    for target in ["#test-2", "#comment", "docs/errors/E0102.md#risk"] {
        assert_only(&with_link(target), "has no heading for");
    }
}

#[test]
fn a_dead_url_of_the_repository_or_a_missing_page_in_the_source_is_found() {
    assert_only(&with("README.md", &format!("[a]({REPOSITORY}engine/none.rs)\n")), "does not exist");
    assert_only(
        &with("engine/log/tests/crash.rs", "// See docs/none.md.\n"),
        "`docs/none.md` does not exist",
    );
    let alert =
        |anchor: &str| with("alerts.yml", &format!("url: {REPOSITORY}docs/errors/E0102.md#{anchor}\n"));
    assert_eq!(alert("cause"), Vec::<String>::new());
    assert_only(&alert("effect"), "has no heading for `#effect`");
}

#[test]
fn a_page_or_a_link_that_the_book_would_lack_is_found() {
    let findings = |path: &str, text: &str| {
        let mut tree = valid_tree();
        tree.insert("book.toml", Vec::new());
        tree.insert("docs/images/a.png", vec![0xff]);
        tree.insert(path, text.as_bytes().to_vec());
        check(&tree).iter().map(ToString::to_string).collect::<Vec<_>>()
    };

    assert_only(&findings("docs/start/new.md", ""), "docs/SUMMARY.md does not list this page");
    let with_link = |target: &str| findings("docs/errors/README.md", &format!("[a]({target})\n"));
    for target in ["E0102.md", "../images/a.png", &format!("{REPOSITORY}engine/log/src/lib.rs")] {
        assert_eq!(with_link(target), Vec::<String>::new(), "{target}");
    }

    for target in ["../../engine/log/src/lib.rs", "../images", "../SUMMARY.md"] {
        assert_only(&with_link(target), "book: the book has no");
    }
}

#[test]
fn a_marker_of_unfinished_work_is_found() {
    assert_only(&with("README.md", concat!("TO", "DO later\n")), "finish it or open an issue");
    assert_eq!(with("README.md", concat!("TO", "DOs are not markers\n")), Vec::<String>::new());
}

#[test]
fn a_path_of_one_machine_is_found() {
    assert_only(&with("README.md", concat!("see /ho", "me/me/notes\n")), "exists on one machine only");
    assert_eq!(with("README.md", concat!("see docs/ho", "me/notes\n")), Vec::<String>::new());
}

#[test]
fn a_lock_of_the_engine_from_std_is_found() {
    let segment = "engine/log/src/segment.rs";
    let error = "#[error(\"E0102 {path}: damaged\")]\n";
    assert_only(&with(segment, &format!("use std::sync::{{Arc, Mutex}};\n{error}")), "must take locks");
    assert_only(&with(segment, &format!("use std::sync::atomic::AtomicBool;\n{error}")), "must take locks");
    assert_eq!(with(segment, &format!("use std::sync::Arc;\n{error}")), Vec::<String>::new());
    assert_eq!(with("engine/log/tests/crash.rs", "use std::sync::Mutex;\n"), Vec::<String>::new());
}

#[test]
fn an_ignored_or_sleeping_test_is_found() {
    assert_only(&with("engine/log/tests/crash.rs", concat!("#[ig", "nore]\n")), "a test is ignored");
    assert_only(
        &with("engine/log/tests/crash.rs", concat!("#[ig", "nore = \"slow\"]\n")),
        "a test is ignored",
    );
    assert_only(&with("engine/log/tests/crash.rs", concat!("thread::sl", "eep(x)\n")), "a test sleeps");
    assert!(is_test("engine/log/src/recovery/tests.rs") && !is_test("engine/log/src/attests.rs"));
}

#[test]
fn a_test_that_yields_in_a_loop_is_found() {
    let step = concat!("yield_", "now();");
    for head in ["while !done() {", "let found = loop {", "while one()\n    && other()\n{"] {
        let spinning = format!("{head}\n    if busy() {{\n        {step}\n    }}\n}}\n");
        assert_only(&with("engine/log/tests/crash.rs", &spinning), "a test spins");
    }

    let once = format!("while let Some(task) = next() {{\n    start(task);\n}}\n{step}\n");
    assert_eq!(with("engine/log/tests/crash.rs", &once), Vec::<String>::new());
}

#[test]
fn the_index_is_generated_from_the_pages() {
    let mut tree = valid_tree();
    tree.insert("docs/errors/E0105.md", b"# E0105: full\n\n## Cause\n".to_vec());
    let errors = "  - [E0102: damaged](errors/E0102.md)\n  - [E0105: full](errors/E0105.md)\n";
    assert_eq!(
        super::book::contents(&tree),
        format!("# Summary\n\n- [Error codes](errors/README.md)\n{errors}")
    );
}

#[test]
fn a_command_with_an_unknown_task_is_found_in_any_text_file() {
    for (path, text) in [
        ("README.md", "# Title\nRun `cargo xtask polish --all`.\n"),
        (".ci/run", "set -e\ncargo xtask tidy && cargo xtask polish\n"),
        (".github/workflows/gate.yml", "steps:\n  - run: cargo xtask polish\n"),
        ("testing/system/conftest.py", "\n# See `cargo\n# xtask polish`.\n"),
        ("engine/log/src/recovery/table.rs", "//! Rows.\n//! See `cargo xtask\n//! polish`.\n"),
    ] {
        assert_only(&with(path, text), &format!("{path}:2: tasks: there is no task `polish`"));
    }
}

#[test]
fn a_name_after_verify_must_be_a_check_or_a_stage() {
    // `package` is a task, but its check has the name `packages`.
    assert_only(
        &with(".ci/run", "cargo xtask verify --seed 7 lints package zones\n"),
        "there is no check or stage `package`",
    );
}

#[test]
fn existing_tasks_with_options_and_placeholders_pass() {
    for text in [
        "`cargo xtask` has tasks, and `cargo xtask NAME` runs one. See `cargo xtask --help`.\n",
        "cargo xtask test recovery\ncargo xtask kafka-clients --quick\n",
        "cargo xtask verify --long --shard 2/5   # every fifth check\nnext line\n",
        "cargo xtask verify --install \"$STAGE\"\n",
        "cargo xtask verify system full-tests | tee log\n",
    ] {
        assert_eq!(with("README.md", text), Vec::<String>::new(), "{text}");
    }
}
