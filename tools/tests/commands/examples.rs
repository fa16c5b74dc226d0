//! Runs the examples of `--help` in a shell, against one node. They run in the order in which the help lists the commands,
//! so an example can use what an earlier one has created.

use std::io::Read as _;
use std::path::Path;
use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use super::transactions::abandon;
use crate::cluster::{Cluster, TIMEOUT, output, tidelog};

/// These commands and their subcommands are not for daily work. Every other one needs an example.
const RARE: [&str; 9] =
    ["up", "down", "restart-node", "demo", "bench", "certs", "cluster", "version", "completions"];

/// The files and records that the examples take for granted.
const GIVEN: &str = r#"
ln -s "${TIDELOG_PROFILE%/*}" tide
cp tide/tls/{ca.pem,client.pem,client.key} .
printf 'id,address\norder-19,"Main Street 1,\nSpringfield"\n' > orders.csv
printf '\377\n\0' > invoice.pdf
echo secret > password.txt
tidelog channel create payments mails t
seq 20 | tidelog produce payments
printf 'ada@example.com\nnobody\n' | tidelog produce mails
"#;

/// The lines below a heading of the help, without the first two spaces.
fn section<'a>(help: &'a str, heading: &str) -> Vec<&'a str> {
    let lines = help.lines().skip_while(|line| *line != heading).skip(1);
    lines.map_while(|line| line.strip_prefix("  ")).collect()
}

/// The examples of a command and of its subcommands.
fn examples_of(path: &[&str]) -> Vec<String> {
    let help =
        String::from_utf8(output(tidelog().args(path).arg("--help").env("COLUMNS", "100")).stdout).unwrap();
    let children = section(&help, "Commands:");
    let own = section(&help, "Examples:");
    let mut all: Vec<String> =
        own.into_iter().filter(|line| !line.starts_with('#')).map(str::to_owned).collect();
    let name = format!("tidelog {}", path.join(" "));
    let is_daily = children.is_empty() && !RARE.contains(&path[0]);

    assert!(!is_daily || all.iter().any(|line| line.contains(&name)), "src/examples.txt lacks `{name}`");
    let children = children.iter().filter_map(|line| line.split(' ').next());
    // The examples of `segment` are for copies of damaged directories.
    for child in children.filter(|child| !["", "help", "segment"].contains(child)) {
        all.extend(examples_of(&[path, &[child]].concat()));
    }
    all
}

/// Runs a script, which must succeed. One that follows never ends, and must print something instead.
fn run(cluster: &Cluster, home: &Path, script: &str) {
    let programs = Path::new(env!("CARGO_BIN_EXE_tidelog")).parent().unwrap();
    let mut shell = Command::new("timeout");
    shell.arg((2 * TIMEOUT).as_secs().to_string()).args(["bash", "-e", "-o", "pipefail", "-c"]);
    shell.arg(format!("PATH=\"$0:$PATH\"\n{script}")).arg(programs).current_dir(home).stdin(Stdio::null());
    shell.env("XDG_CONFIG_HOME", home).env("TIDELOG_PROFILE", cluster.dir().join("client.toml"));

    if script.contains("--follow") {
        let mut child = shell.stdout(Stdio::piped()).spawn().unwrap();
        let printed = child.stdout.as_mut().unwrap().read_exact(&mut [0]);
        // `timeout` passes the signal on to all processes of the script.
        kill_process(Pid::from_child(&child), Signal::TERM).unwrap();
        child.wait().unwrap();
        assert!(printed.is_ok(), "{script}");
    } else {
        let done = output(&mut shell);
        assert!(done.status.success(), "{script}: {done:?}");
    }
}

#[test]
fn every_daily_command_has_examples_and_they_work() {
    let examples = examples_of(&[]);
    let home = tempfile::tempdir().unwrap();
    let written =
        include_str!("../../src/examples.txt").lines().filter(|line| line.starts_with(char::is_alphabetic));
    for line in written {
        assert!(examples.iter().any(|shown| shown == line), "no help shows this in one line: {line}");
    }

    let store = tempfile::tempdir().unwrap();
    let cluster = Cluster::with(1, &["--archive", &format!("file://{}", store.path().display())]);
    run(&cluster, home.path(), GIVEN);
    abandon(&cluster, "billing-0");

    // Those of `mirror` need a second cluster, so `testing/system/mirror/test_pages.py` runs them.
    // Those of `keys` need master keys, and are steps of `testing/system/encryption/test_story.py`.
    // That of `token` needs a provider, and is in `testing/system/logins/test_tokens.py`.
    let runs_here = |line: &&String| !matches!(line.split(' ').nth(1), Some("mirror" | "keys" | "token"));
    for example in examples.iter().filter(runs_here) {
        run(&cluster, home.path(), example);
    }
}
