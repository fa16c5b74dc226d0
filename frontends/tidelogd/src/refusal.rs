//! The advice at the end of each error that keeps a node from starting: the command of the doctor for this node.
//!
//! Paths of the configuration and the data directory are absolute, because a service manager starts the node in
//! another working directory than that of the operator's shell. Other flags follow after `--`.

use std::path::{Path, PathBuf};

/// Returns the advice. `arguments` begin with the name of the program. `config` is the file that the environment
/// names. `data_dir` is known once the configuration is accepted.
pub(crate) fn advice(arguments: &[String], config: Option<PathBuf>, data_dir: Option<&Path>) -> String {
    let mut arguments = arguments.iter();
    let called = Path::new(arguments.next().map_or("", String::as_str));
    let mut config = config;
    let mut named_dir = None;
    let mut others = Vec::new();

    while let Some(argument) = arguments.next() {
        let (flag, joined) =
            argument.split_once('=').map_or((argument.as_str(), None), |(flag, value)| (flag, Some(value)));
        let mut value = || joined.or_else(|| arguments.next().map(String::as_str)).map(PathBuf::from);
        match flag {
            "--config" => config = value(),
            "--data-dir" => named_dir = value(),
            // It may have any secret, and the doctor does not run it.
            "--encryption-key-command" => others.extend(value().map(|_| format!("{flag}=…"))),
            "--check-config" => {}
            _ => others.push(without_secret(argument)),
        }
    }

    let absolute =
        |path: &Path| std::path::absolute(path).unwrap_or_else(|_| path.to_owned()).display().to_string();
    // The two programs are installed side by side.
    let is_on_path = called.components().count() <= 1;
    let program = if is_on_path { "tidelog".to_owned() } else { absolute(&called.with_file_name("tidelog")) };
    let mut words = vec![program, "doctor".to_owned()];

    // The doctor needs one of the two, and this is the directory of a node without any setting.
    let default = config.is_none().then_some(Path::new("tidelog-data"));
    for (flag, path) in
        [("--config", config.as_deref()), ("--data-dir", data_dir.or(named_dir.as_deref()).or(default))]
    {
        words.extend(path.into_iter().flat_map(|path| [flag.to_owned(), absolute(path)]));
    }

    if config.is_none() || !others.is_empty() {
        words.push("--".to_owned());
        // Any flag tells the doctor that these are all settings, so that it checks the default ports too.
        words.extend(if others.is_empty() { vec!["--check-config".to_owned()] } else { others });
    }

    // Only a zero byte cannot be quoted, and no argument has one.
    let command = shlex::try_join(words.iter().map(String::as_str)).unwrap_or_default();
    format!("to examine this node, run: {command}")
}

/// Shortens a URL that may have credentials, because the advice goes to the log.
fn without_secret(argument: &str) -> String {
    match argument.split_once("://") {
        Some((before, rest)) if rest.contains(['@', '?', '#', '%']) => format!("{before}://…"),
        Some(_) | None => argument.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command(line: &[&str], data_dir: Option<&str>) -> String {
        let arguments: Vec<String> = line.iter().map(ToString::to_string).collect();
        advice(&arguments, None, data_dir.map(Path::new)).replace("to examine this node, run: ", "")
    }

    #[test]
    fn the_command_repeats_no_credentials_of_a_refused_url() {
        let advice = command(&["tidelogd", "--archive-url", "s3://key:secret@bucket"], None);
        assert!(advice.contains("--archive-url") && !advice.contains("secret"), "{advice}");
    }

    #[test]
    fn the_command_names_the_same_node_from_any_directory() {
        assert_eq!(
            command(&["/opt/bin/tidelogd", "--config=/etc/a b.toml", "--join"], Some("/data")),
            "/opt/bin/tidelog doctor --config '/etc/a b.toml' --data-dir /data -- --join"
        );
        assert_eq!(
            command(&["tidelogd", "--data-dir", "/d"], None),
            "tidelog doctor --data-dir /d -- --check-config"
        );

        let here = std::path::absolute("c.toml").unwrap().display().to_string();
        let expected = format!("tidelog doctor --config {}", shlex::try_quote(&here).unwrap());
        assert_eq!(command(&["tidelogd", "--config", "c.toml"], None), expected);
    }
}
