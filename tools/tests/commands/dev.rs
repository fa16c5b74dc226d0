//! `tidelog dev`: its ports, the command that it runs, and what it leaves behind.

#![expect(clippy::disallowed_methods, reason = "the tests look at files and processes")]

use std::io::{BufRead as _, BufReader};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::cluster::{Sandbox, eventually, output, program, tidelog};

/// A developer with a home and a folder for temporary files. Dropping it kills the processes in these folders.
struct Developer(Sandbox);

impl Developer {
    fn new() -> Self {
        let developer = Self(Sandbox::default());
        std::fs::create_dir(developer.temporary()).unwrap();
        developer
    }

    fn temporary(&self) -> PathBuf {
        self.0.path().join("tmp")
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = tidelog();
        command.args(arguments).env("XDG_CONFIG_HOME", self.0.path()).env("TMPDIR", self.temporary());
        command.env("tidelog", program("tidelog")).current_dir(self.0.path());
        command
    }

    /// Runs a script below `tidelog dev`. The variable `tidelog` names the command line.
    fn script(&self, flags: &[&str], script: &str) -> Output {
        output(&mut self.command(&[&["dev"], flags, &["--", "sh", "-ec", script]].concat()))
    }

    /// Starts the command, and returns its first line.
    fn start(&self, arguments: &[&str]) -> (Child, String) {
        let mut child = self.command(arguments).stdout(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(child.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
        assert!(!line.is_empty(), "{arguments:?} has ended");
        (child, line)
    }

    /// The processes of this developer, and the temporary files.
    fn leftovers(&self) -> Vec<String> {
        let home = self.0.path().canonicalize().unwrap();
        let processes = procfs::process::all_processes().unwrap().flatten();
        let own = processes.filter(|process| process.cwd().is_ok_and(|folder| folder.starts_with(&home)));
        let files = self.temporary().read_dir().unwrap().map(|entry| format!("{entry:?}"));
        own.map(|process| format!("{:?}", process.cmdline())).chain(files).collect()
    }
}

fn signal(child: &Child, signal: Signal) {
    kill_process(Pid::from_child(child), signal).unwrap();
}

#[track_caller]
fn printed(output: &Output) -> String {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout.clone()).unwrap()
}

#[test]
fn eight_runs_at_once_have_their_own_nodes() {
    let developer = Developer::new();
    // Each waits for all others, so that their ports are in use at the same time.
    let script = r#"
        $tidelog channel create orders >/dev/null
        echo "$KAFKA_BOOTSTRAP_SERVERS" | $tidelog produce orders >/dev/null
        touch "ready-$KAFKA_BOOTSTRAP_SERVERS"
        timeout 100 sh -c 'until [ "$(ls -d ready-* | wc -l)" = 8 ]; do sleep 0.1; done'
        [ "$($tidelog consume orders)" = "$KAFKA_BOOTSTRAP_SERVERS" ]
    "#;

    std::thread::scope(|threads| {
        for _ in 0..8 {
            threads.spawn(|| printed(&developer.script(&[], script)));
        }
    });
    assert_eq!(developer.leftovers(), [""; 0]);
}

#[test]
fn the_command_decides_the_exit_code() {
    let developer = Developer::new();
    assert_eq!(developer.script(&[], "exit 42").status.code(), Some(42));
    assert_eq!(developer.script(&[], "kill -9 $$").status.code(), Some(137));
    assert_eq!(output(&mut developer.command(&["dev", "--", "./missing"])).status.code(), Some(127));
    assert_eq!(developer.leftovers(), [""; 0]);
}

#[test]
fn a_named_directory_keeps_the_records_of_three_nodes() {
    let sandbox = Sandbox::default();
    let developer = Developer::new();
    let dir = sandbox.path().join("data");
    let port = sandbox.base_port().to_string();
    let flags = ["--dir", dir.to_str().unwrap(), "--nodes", "3", "--base-port", &port];
    printed(&developer.script(&flags, "$tidelog channel create orders; echo paid | $tidelog produce orders"));

    let again =
        developer.script(&flags[..2], "$tidelog consume orders; echo $KAFKA_BOOTSTRAP_SERVERS | tr -cd ,");

    assert_eq!(printed(&again), "paid\n,,");
}

#[test]
fn other_commands_find_it_unless_a_profile_is_selected() {
    let developer = Developer::new();
    let (mut dev, ready) = developer.start(&["dev", "--base-port", "0", "--json"]);
    let ready: Value = serde_json::from_str(&ready).unwrap();
    let list = || output(&mut developer.command(&["channel", "list"]));
    printed(&list());

    let second = output(&mut developer.command(&["dev", "--dir", ready["dir"].as_str().unwrap()]));
    assert!(String::from_utf8_lossy(&second.stderr).contains("E3551"), "{second:?}");

    let profiles = developer.0.path().join("tidelog/profiles.toml");
    std::fs::write(&profiles, "selected = 'prod'\n[profiles]\nprod = '/nowhere/prod.toml'\n").unwrap();
    assert!(String::from_utf8_lossy(&list().stderr).contains("/nowhere/prod.toml"));
    std::fs::remove_file(profiles).unwrap();

    signal(&dev, Signal::INT);
    assert_eq!(dev.wait().unwrap().code(), Some(0));
    assert!(String::from_utf8_lossy(&list().stderr).contains("E3201"));
    assert!(!Path::is_symlink(&developer.0.path().join("tidelog/dev")));
    assert_eq!(developer.leftovers(), [""; 0]);
}

#[test]
fn after_sigterm_the_command_can_still_use_the_node_while_it_ends() {
    let developer = Developer::new();
    let script = "trap '$tidelog channel create last >/dev/null && exit 9' TERM; echo ready; while sleep 0.1; do :; done";
    let (mut dev, _) = developer.start(&["dev", "--", "sh", "-c", script]);

    signal(&dev, Signal::TERM);

    assert_eq!(dev.wait().unwrap().code(), Some(9));
    assert_eq!(developer.leftovers(), [""; 0]);
}

/// Regression: a command caught the signal and exited with 0. So did `tidelog dev`, and a cancelled test run passed.
#[test]
fn an_interrupted_run_does_not_exit_with_0() {
    let developer = Developer::new();
    let script = "trap 'exit 0' TERM; echo ready; while sleep 0.1; do :; done";
    for (sent, exit_code) in [(Signal::INT, 130), (Signal::TERM, 143)] {
        let (mut dev, _) = developer.start(&["dev", "--", "sh", "-c", script]);

        signal(&dev, sent);

        assert_eq!(dev.wait().unwrap().code(), Some(exit_code));
    }
}

/// Story: SIGTERM ended the shell of a script, and the program that the shell had started ran on.
#[test]
fn after_sigterm_no_child_of_the_command_runs_on() {
    let developer = Developer::new();
    let (mut dev, _) =
        developer.start(&["dev", "--", "sh", "-c", "sh -c 'echo ready; exec sleep 100'; true"]);

    signal(&dev, Signal::TERM);

    assert_eq!(dev.wait().unwrap().code(), Some(143));
    assert_eq!(developer.leftovers(), [""; 0]);
}

/// Story: the clean-up killed each process with the arguments of a node in any folder of `--dir`.
#[test]
fn another_program_in_the_named_directory_is_left_alone() {
    let developer = Developer::new();
    let dir = developer.0.path().join("projects");
    std::fs::create_dir_all(dir.join("shop")).unwrap();
    let mut other = Command::new("sh");
    other.args(["-c", "read line", "--config", "config.toml"]).current_dir(dir.join("shop"));
    let mut other = other.stdin(Stdio::piped()).spawn().unwrap();

    printed(&developer.script(&["--dir", dir.to_str().unwrap()], "true"));

    assert_eq!(other.wait().unwrap().code(), Some(1), "it has read to the end of its input");
}

/// Story: `restart-node` started the node without the flags for small files, and it wrote 100 MiB.
#[test]
fn the_files_stay_small_after_a_restart() {
    let developer = Developer::new();
    let script = r#"
        dir=$(dirname "$TIDELOG_PROFILE")
        $tidelog restart-node --dir "$dir" --node 0 --kill >/dev/null
        du -sm "$dir" | cut -f1
    "#;

    let mebibytes: u64 = printed(&developer.script(&[], script)).trim().parse().unwrap();

    assert!(mebibytes <= 16, "{mebibytes} MiB");
}

#[test]
fn after_sigkill_no_node_runs_on() {
    let developer = Developer::new();
    let (mut dev, _) = developer.start(&["dev", "--base-port", "0", "--nodes", "3", "--json"]);
    assert_eq!(developer.leftovers().len(), 6, "the command, its guard, three nodes and a directory");

    dev.kill().unwrap();
    dev.wait().unwrap();

    eventually("the guard has cleaned up", || developer.leftovers().is_empty());
}

#[test]
fn a_taken_port_is_a_clear_error() {
    let developer = Developer::new();
    let other_broker = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = other_broker.local_addr().unwrap().port().to_string();

    let refused = output(&mut developer.command(&["dev", "--base-port", "0", "--kafka-port", &port]));

    let errors = String::from_utf8_lossy(&refused.stderr);
    assert!(errors.contains(&format!("E3550 port {port} is in use")), "{errors}");
    assert_eq!(refused.status.code(), Some(1));
    assert_eq!(developer.leftovers(), [""; 0]);
}

/// Story: a node died during a test, and `tidelog dev` removed its log without a word. Later, lines of level INFO hid the
/// warning in the message.
#[test]
fn the_end_of_a_node_is_reported() {
    let developer = Developer::new();

    let ended = developer.script(&[], r#"$tidelog down --dir "$(dirname "$TIDELOG_PROFILE")""#);

    assert_eq!(ended.status.code(), Some(0));
    let errors = String::from_utf8_lossy(&ended.stderr);
    assert!(errors.contains("E3554 node 0") && errors.matches(" INFO ").count() <= 1, "{errors}");
}
