//! A renamed task or check leaves commands behind that fail only when a reader or a workflow runs them.
//!
//! So in every text file, the word after `cargo xtask` must be a task. Each name after `cargo xtask verify` must be a
//! check or a stage. A name begins with a lowercase letter, so options, numbers and placeholders such as `NAME` pass.
//! A command in backticks may continue on the next line.
//!
//! Not here: the options of a task, and the commands of `tidelog`, which a test of the command line checks.

use super::{Report, is_test, without_inline_tests};
use crate::tree::Tree;
use crate::{TASKS, checks, system};

/// The tests in this folder name tasks that do not exist.
const OWN_FOLDER: &str = "testing/xtask/";
/// Characters that end a command: quotes, and the operators of a shell.
const ENDS: &str = "`\"'&|;)>";
/// Words that only continue a comment or a string on the next line.
const CONTINUATIONS: [&str; 5] = ["//!", "///", "//", "#", "\\"];

pub(super) fn check(tree: &Tree, report: &mut Report) {
    for path in tree.paths() {
        let text = tree.text(path).unwrap_or_default();
        if !path.starts_with(OWN_FOLDER) {
            check_text(path, text, report);
        } else if !is_test(path) {
            check_text(path, without_inline_tests(text), report);
        }
    }
}

fn check_text(path: &str, text: &str, report: &mut Report) {
    for (at, _) in text.match_indices("cargo") {
        let (before, rest) = text.split_at(at);
        let words = words_of(rest, before.ends_with('`'));
        let ["cargo", "xtask", task, arguments @ ..] = words.as_slice() else { continue };
        let Some(task) = name_in(task) else { continue };

        let line = before.matches('\n').count() + 1;
        if !is_task(task) {
            report.add(path, line, format!("there is no task `{task}`; see `cargo xtask --help`"));
        }
        if task == "verify" {
            for name in arguments.iter().copied().filter_map(name_in).filter(|name| !checks::exists(name)) {
                report.add(path, line, format!("there is no check or stage `{name}`"));
            }
        }
    }
}

/// The words of the command that `text` begins with. Outside of backticks, a comment or the end of the line ends it.
fn words_of(text: &str, is_in_backticks: bool) -> Vec<&str> {
    let is_end = |letter: char| ENDS.contains(letter) || (!is_in_backticks && matches!(letter, '#' | '\n'));
    let command = text.split(is_end).next().unwrap_or_default();
    command.split_whitespace().filter(|word| !CONTINUATIONS.contains(word)).collect()
}

/// The name that `word` begins with, without the punctuation after it.
fn name_in(word: &str) -> Option<&str> {
    let name = word.split(|letter: char| !letter.is_ascii_alphanumeric() && !"-_".contains(letter)).next()?;
    name.starts_with(|letter: char| letter.is_ascii_lowercase()).then_some(name)
}

fn is_task(name: &str) -> bool {
    TASKS.iter().any(|(usage, _)| usage.split(' ').next() == Some(name))
        || system::TASKS.iter().any(|task| task.name == name)
}
