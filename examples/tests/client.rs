//! The example in the README of the client, run as its own process.

#![cfg(test)]

use tidelog_harness::commands::{output, tidelog};

const PROGRAM: &str = include_str!("../src/bin/client.rs");
const README: &str = include_str!("../../protocol/client/README.md");

#[test]
fn the_readme_of_the_client_shows_the_example_and_what_it_prints() {
    let ran = output(tidelog().args(["dev", "--", env!("CARGO_BIN_EXE_client")]));
    assert!(ran.status.success(), "{}", String::from_utf8_lossy(&ran.stderr));

    let (_comment, code) = PROGRAM.split_once("\n\n").unwrap();
    let printed = String::from_utf8(ran.stdout).unwrap();
    assert!(README.contains(&format!("```rust,no_run\n{code}```\n")), "the program differs");
    assert!(README.contains(&format!("```text\n{printed}```\n")), "it has printed {printed}");
}
