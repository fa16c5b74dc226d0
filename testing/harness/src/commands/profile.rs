//! The commands for a running cluster, with its profile.

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;
use tidelog_testkit::eventually;

use super::{Follower, Producer, output, tidelog};

/// Runs commands for the cluster of this profile.
pub struct Profile(pub PathBuf);

/// The node that leads the only partition, according to `tidelog status`.
pub fn leader_of(status: &Value) -> Option<u64> {
    status.pointer("/channels/0/partitions/0/leader").and_then(Value::as_u64)
}

impl Profile {
    /// A command with this profile. It works in the folder of the profile, so it ends with that sandbox.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = tidelog();
        command.arg("--profile").arg(&self.0).args(arguments);
        if let Some(folder) = self.0.parent().filter(|folder| folder.exists()) {
            command.current_dir(folder);
        }
        command
    }

    /// Runs a command with `--json`, which must succeed, and returns its result.
    #[track_caller]
    pub fn json(&self, arguments: &[&str]) -> Value {
        let output = output(self.command(arguments).arg("--json"));
        let answer = String::from_utf8_lossy(&output.stdout);
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{arguments:?}: {errors}{}", self.logs());
        serde_json::from_str(&answer).unwrap_or_else(|error| panic!("{arguments:?}: {error}: {answer}"))
    }

    /// Runs a command that must fail with `exit_code`, and returns its standard error.
    #[track_caller]
    pub fn refused(&self, exit_code: i32, arguments: &[&str]) -> String {
        let output = output(&mut self.command(arguments));
        let errors = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(exit_code), "{arguments:?}: {errors}");
        errors
    }

    /// The text that a command prints, and its exit code.
    pub fn printed(&self, arguments: &[&str]) -> (String, Option<i32>) {
        let output = output(&mut self.command(arguments));
        (String::from_utf8_lossy(&output.stdout).into_owned(), output.status.code())
    }

    /// Repeats a command until `condition` is true for its result or its error.
    #[track_caller]
    pub fn wait_for(&self, arguments: &[&str], what: &str, condition: impl Fn(&Value) -> bool) -> Value {
        eventually(what, || {
            let output = output(self.command(arguments).arg("--json"));
            match serde_json::from_slice::<Value>(&output.stdout) {
                Ok(answer) if condition(&answer) => Ok(answer),
                Ok(answer) => Err(format!("{answer}{}", self.logs())),
                Err(_) => Err(format!("{output:?}{}", self.logs())),
            }
        })
    }

    /// Waits until `condition` is true for the status.
    #[track_caller]
    pub fn wait_until(&self, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
        self.wait_for(&["status"], what, condition)
    }

    /// Waits until the only partition has a leader, and returns its node.
    #[track_caller]
    pub fn leader(&self) -> u64 {
        let status = self.wait_until("the partition has a leader", |status| leader_of(status).is_some());
        leader_of(&status).unwrap()
    }

    /// Creates a channel.
    #[track_caller]
    pub fn create(&self, channel: &str, arguments: &[&str]) {
        self.change(&[&["channel", "create", channel], arguments].concat(), "exists already");
    }

    /// Deletes a channel.
    #[track_caller]
    pub fn delete(&self, channel: &str) {
        self.change(&["channel", "delete", channel], "there is no channel");
    }

    /// Changes a channel or the defaults of a prefix, and returns the description. Repeats the command until it
    /// succeeds, because its outcome is unknown if a node stalls.
    #[track_caller]
    pub fn configure_channel(&self, channel: &str, arguments: &[&str]) -> Value {
        let arguments = [&["channel", "configure", channel], arguments].concat();
        self.wait_for(&arguments, "the change succeeds", |answer| answer.get("error").is_none())
    }

    /// Repeats a change until it succeeds. After an election its outcome may be unknown. If it took
    /// effect, the next attempt fails with `done`.
    #[track_caller]
    fn change(&self, arguments: &[&str], done: &str) {
        let is_repeated = Cell::new(false);
        self.wait_for(arguments, "the change succeeds", |answer| {
            let error = answer.get("error").and_then(Value::as_str);
            error.is_none_or(|error| is_repeated.replace(true) && error.contains(done))
        });
    }

    /// Starts `tidelog produce` with its standard input open.
    pub fn produce(&self, channel: &str, batch_records: &str) -> Producer {
        let arguments =
            ["produce", channel, "--json", "--key-column", "10", "--batch-records", batch_records];
        Producer::start(self.command(&arguments))
    }

    /// Starts `tidelog produce` with these arguments.
    pub fn produce_with(&self, arguments: &[&str]) -> Producer {
        Producer::start(self.command(&[&["produce", "--json"], arguments].concat()))
    }

    /// Sends `lines` to a channel. All of them must be acknowledged.
    #[track_caller]
    pub fn send(&self, channel: &str, lines: &[u8]) -> Value {
        let mut producer = self.produce(channel, "100");
        producer.feed(lines);
        let (summary, exit_code) = producer.finish();
        assert_eq!(exit_code, Some(0), "{summary}{}", self.logs());
        summary
    }

    /// Runs `produce` with these arguments. All `lines` must be acknowledged.
    #[track_caller]
    pub fn send_with(&self, arguments: &[&str], lines: &[u8]) {
        let mut producer = self.produce_with(arguments);
        producer.feed(lines);
        let (summary, exit_code) = producer.finish();
        assert_eq!(exit_code, Some(0), "{summary}");
    }

    /// Starts a command that keeps printing lines.
    pub fn follow(&self, arguments: &[&str]) -> Follower {
        Follower::start(self.command(arguments))
    }

    /// The records that `consume` prints with these arguments.
    #[track_caller]
    pub fn consume(&self, arguments: &[&str]) -> Vec<u8> {
        let output = output(&mut self.command(&[&["consume"], arguments].concat()));
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        output.stdout
    }

    /// The records of the channel `flights` that `node` has. The leader may have more.
    #[track_caller]
    pub fn consume_from(&self, node: u64) -> Vec<u8> {
        self.consume(&["flights", "--until-end", "--node", &node.to_string()])
    }

    /// The last log lines of all nodes, for a test that fails.
    pub fn logs(&self) -> String {
        let dir = self.0.parent().unwrap_or(Path::new("."));
        let log = |node: u64| {
            let log = std::fs::read_to_string(dir.join(format!("node-{node}/log"))).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            let last = lines.get(lines.len().saturating_sub(15)..).unwrap_or_default();
            format!("\n--- node {node} ---\n{}", last.join("\n"))
        };
        (0..4).map(log).collect()
    }
}
