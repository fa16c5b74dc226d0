//! Texts that are generated from the declarations of the keys: reference table, manual page and completions.

use clap::ArgMatches;
use clap_complete::Shell;

use super::keys::KEYS;
use super::sources::command;

/// Returns the text that the command line asks for, if any.
pub(super) fn requested(matches: &ArgMatches) -> Option<String> {
    let mut text = Vec::new();
    if matches.get_flag("print-config-reference") {
        return Some(reference());
    } else if matches.get_flag("print-manual") {
        // A write to memory does not fail.
        clap_mangen::Man::new(command()).section("8").render(&mut text).unwrap_or_default();
    } else {
        let shell = matches.get_one::<Shell>("print-completions")?;
        clap_complete::generate(*shell, &mut command(), "tidelogd", &mut text);
    }
    Some(String::from_utf8_lossy(&text).into_owned())
}

/// Returns a Markdown table with one row for each key.
pub(super) fn reference() -> String {
    let mut text =
        String::from("| key | flag | variable | default | allowed | meaning |\n|---|---|---|---|---|---|\n");
    for key in KEYS {
        let default =
            if key.default.is_empty() { "(empty)".to_owned() } else { format!("`{}`", key.default) };
        let row = format!(
            "| `{}` | `--{}` | `{}` | {default} | {} | {} |\n",
            key.name,
            key.flag(),
            key.variable(),
            (key.allowed)(),
            key.doc,
        );
        text.push_str(&row);
    }
    text
}
