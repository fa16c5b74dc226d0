//! Adds the examples of `examples.txt` to the help of the commands.
//!
//! The file has a paragraph for each command: its name in brackets, then lines for a shell. The test
//! `tests/commands/examples.rs` takes these lines from `--help`, and runs them.

use clap::{Command, CommandFactory as _};

use crate::arguments::Arguments;

const EXAMPLES: &str = include_str!("examples.txt");

/// The whole command line, with examples.
pub(crate) fn command_line() -> Command {
    Arguments::command().mut_subcommands(|command| with_examples(command, ""))
}

fn with_examples(command: Command, parents: &str) -> Command {
    let path = format!("{parents}{}", command.get_name());
    let command = command.mut_subcommands(|child| with_examples(child, &format!("{path} ")));
    let title = format!("[{path}]\n");
    let Some(examples) = EXAMPLES.split("\n\n").find_map(|paragraph| paragraph.strip_prefix(&title)) else {
        return command;
    };
    let before = command.get_after_help().map(|text| format!("{text}\n\n")).unwrap_or_default();
    let lines: String = examples.lines().flat_map(|line| ["\n  ", line]).collect();
    command.after_help(format!("{before}Examples:{lines}"))
}

#[cfg(test)]
mod tests;
