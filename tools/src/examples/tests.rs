//! Pages and error messages tell the reader which command to run next. A renamed command or flag would make that advice
//! fail just when it is needed. So each command in them must exist, with its flags.

#![expect(clippy::disallowed_methods, reason = "reads the pages and the sources")]

use std::path::{Path, PathBuf};

use clap::Command;

/// The files and folders with pages, or with the messages of the product.
const PLACES: [&str; 11] = [
    "README.md",
    "ARCHITECTURE.md",
    "CONTRIBUTING.md",
    "docs",
    "packaging",
    "engine",
    "protocol",
    "consensus",
    "broker",
    "frontends",
    "tools/src",
];

/// The files with text at or below `path`, except for tests. The pages of formats quote labels such as "tidelog encryption 1".
fn texts_in(path: &Path) -> Vec<PathBuf> {
    if path.file_stem().is_some_and(|name| name == "tests" || name == "testdata" || name == "formats") {
        return Vec::new();
    }
    if let Ok(entries) = path.read_dir() {
        return entries.flat_map(|entry| texts_in(&entry.unwrap().path())).collect();
    }

    let is_text = path.extension().is_some_and(|end| ["md", "rs", "js", "yml"].iter().any(|own| end == *own));
    Vec::from_iter(is_text.then(|| path.to_owned()))
}

/// The arguments of each `tidelog` in backticks, or in a block of commands.
fn commands_in(text: &str) -> Vec<String> {
    let joined = text.replace("\\\n", " ");
    let quoted = joined.split("`tidelog ").skip(1).filter_map(|rest| rest.split('`').next());
    let lines = joined.split("```").skip(1).step_by(2).flat_map(str::lines);
    let steps = lines.flat_map(|line| line.trim_start_matches("$ ").split(['|', ';']));
    let printed = steps.filter_map(|step| step.trim_start().strip_prefix("tidelog "));
    quoted.chain(printed).map(str::to_owned).collect()
}

/// The first word of `arguments` that is no subcommand or flag, although it must be one.
fn unknown_word<'a>(root: &Command, arguments: &'a str) -> Option<&'a str> {
    let ends_command =
        |word: &&str| ["--", "|", "#", "&&", "||", "help"].contains(word) || word.starts_with("$(");
    let mut words = arguments.split_whitespace().take_while(|word| !ends_command(word));
    let mut command = root;
    while let Some(word) = words.next() {
        let name_of =
            |text: &'a str| text.split(|letter: char| !letter.is_alphanumeric() && letter != '-').next();
        if let Some(name) = word.strip_prefix("--").and_then(name_of).filter(|name| !name.is_empty()) {
            let Some(flag) = command.get_arguments().find(|flag| flag.get_long() == Some(name)) else {
                return Some(word);
            };
            if flag.get_action().takes_values() && !word.contains('=') {
                words.next();
            }
        } else if let Some(child) = name_of(word).and_then(|name| command.find_subcommand(name)) {
            command = child;
        } else if command.has_subcommands() && command.get_positionals().next().is_none() {
            // A placeholder may stand for any subcommand.
            return word.starts_with(char::is_lowercase).then_some(word);
        }
    }
    None
}

fn command_line() -> Command {
    let mut root = super::command_line();
    // This passes the global flags to each subcommand.
    root.build();
    root
}

#[test]
fn an_unknown_subcommand_or_flag_is_noticed() {
    let text = "Run `tidelog channel erase x`, or:\n```\nseq 3 | tidelog produce x --quickly\n\
                tidelog --profile east consume x --json | jq --raw-output .\n```";
    let commands = commands_in(text);
    let root = command_line();
    let unknown: Vec<_> = commands.iter().map(|arguments| unknown_word(&root, arguments)).collect();
    assert_eq!(unknown, [Some("erase"), Some("--quickly"), None]);
}

#[test]
fn each_command_in_a_page_or_message_exists() {
    let root = command_line();
    let repository = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let mut unknown = Vec::new();
    for path in PLACES.iter().flat_map(|place| texts_in(&repository.join(place))) {
        for arguments in commands_in(&std::fs::read_to_string(&path).unwrap()) {
            if let Some(word) = unknown_word(&root, &arguments) {
                unknown.push(format!("{}: `{word}` in `tidelog {arguments}`", path.display()));
            }
        }
    }
    assert!(unknown.is_empty(), "{unknown:#?}");
}
