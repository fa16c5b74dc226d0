//! The sources of values: flags, environment variables and the file. Each source provides texts by
//! key, and rejects unknown keys.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::num::ParseIntError;
use std::path::{Path, PathBuf};

use clap::{Arg, ArgAction, ArgMatches, Command};
use toml::Spanned;
use toml::de::{DeInteger, DeTable, DeValue};

use super::error::{ConfigError, Origin};
use super::keys::{KEYS, Key, VARIABLE_PREFIX};
use super::oidc;
use tidelog_wire::suggest::nearest;

/// A value as text, and where it comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Text {
    pub(super) text: String,
    pub(super) origin: Origin,
}

/// The texts of one source, by key.
pub(super) type Layer = BTreeMap<String, Text>;

/// Variables with our prefix that are not keys of the server: those of the command line client and
/// of tests.
fn foreign_variable(rest: &str) -> bool {
    ["PROFILE", "CONFIG", "URL", "HTTP_URL"].contains(&rest) || rest.starts_with("TEST_")
}

/// Variables that Kubernetes sets in every pod for a service whose name begins with `tidelog`. For
/// `tidelog-client` these are `TIDELOG_CLIENT_SERVICE_HOST` and
/// `TIDELOG_CLIENT_PORT_7400_UDP_ADDR`, for example.
fn variable_of_a_service(name: &str, value: &OsStr) -> bool {
    let is_number = |text: &str| text.starts_with(|first: char| first.is_ascii_digit());
    name.ends_with("_SERVICE_HOST")
        || name.ends_with("_SERVICE_PORT")
        || name.contains("_SERVICE_PORT_")
        || name.split("_PORT_").skip(1).any(is_number)
        // A service `tidelog-base` also sets `TIDELOG_BASE_PORT`, but to a URL, which our key does
        // not accept.
        || name.ends_with("_PORT") && value.to_string_lossy().contains("://")
}

/// The texts from the environment, and the path in `TIDELOG_CONFIG`.
pub(super) fn environment(
    variables: impl Iterator<Item = (OsString, OsString)>,
) -> Result<(Layer, Option<PathBuf>), ConfigError> {
    let mut layer = Layer::new();
    let mut file = None;
    for (name, value) in variables {
        let name = name.to_string_lossy().into_owned();
        let Some(rest) = name.strip_prefix(VARIABLE_PREFIX) else { continue };
        let origin = Origin::Variable(name.clone());
        if rest == "CONFIG" {
            file = Some(PathBuf::from(&value));
        }
        if foreign_variable(rest) || variable_of_a_service(&name, &value) {
            continue;
        }

        let Some(key) = KEYS.iter().find(|key| key.variable() == name) else {
            let suggestion = nearest(&name, KEYS.iter().map(Key::variable));
            return Err(ConfigError::UnknownKey { key: name, origin, suggestion });
        };
        layer.insert(key.name.to_owned(), Text { text: value.to_string_lossy().into_owned(), origin });
    }
    Ok((layer, file))
}

pub(super) fn command() -> Command {
    let mut command = Command::new("tidelogd")
        .version(env!("CARGO_PKG_VERSION"))
        .about("A node of a tidelog cluster: a durable, replicated stream log.")
        .after_help("Each key can also be set as a variable TIDELOG_… or in the file. Flags override variables, and variables override the file.")
        .arg(Arg::new("config").long("config").value_name("FILE").help("Configuration file (TOML); also TIDELOG_CONFIG"))
        .arg(switch("bootstrap", "Format the data directory as a member of a new cluster; has no effect if it is formatted"))
        .arg(
            switch("join", "Join the cluster of `peers`, with a certificate of its authority; replaces an older data directory of this node even if that has the only copy of records, so use it for one start only")
                .conflicts_with("bootstrap"),
        )
        .arg(
            switch("rejoin", "Move the contents of the data directory to its quarantine, and join the cluster of `peers` again; use it for one start only")
                .conflicts_with_all(["bootstrap", "join"]),
        )
        .arg(
            switch("resume", "Refuse an empty data directory, instead of founding a cluster or joining one")
                .conflicts_with_all(["bootstrap", "join", "rejoin"]),
        )
        .arg(
            Arg::new("maintenance")
                .long("maintenance")
                .value_name("NODES")
                .value_parser(node_ids)
                .help("If this node is one of these, such as 0,2: only answer probes, and leave the data directory to offline tools"),
        )
        .arg(switch("check-config", "Print the effective configuration, and where each value comes from; do not start"))
        .arg(switch("print-config-reference", "Print the table of all keys (Markdown)"))
        .arg(switch("print-manual", "Print the manual page (roff)"))
        .arg(
            Arg::new("print-completions")
                .long("print-completions")
                .value_name("SHELL")
                .value_parser(clap::value_parser!(clap_complete::Shell))
                .help("Print completions for a shell"),
        );
    for key in KEYS {
        let help = if key.default.is_empty() {
            key.doc.to_owned()
        } else {
            format!("{} [default: {}]", key.doc, key.default)
        };
        let value = key.name.rsplit('.').next().unwrap_or(key.name).to_ascii_uppercase();
        command = command.arg(
            Arg::new(key.name)
                .long(key.flag())
                .value_name(value)
                .help(help)
                .help_heading("Keys")
                .allow_hyphen_values(true),
        );
    }
    command
}

/// The list may be empty, because all pods of the Helm chart always have the flag.
fn node_ids(text: &str) -> Result<Vec<u64>, ParseIntError> {
    text.split_terminator(',').map(str::parse).collect()
}

fn switch(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).action(ArgAction::SetTrue).help(help)
}

pub(super) fn flags(matches: &ArgMatches) -> Layer {
    let given = |key: &&Key| matches.get_one::<String>(key.name).cloned();
    KEYS.iter()
        .filter_map(|key| given(&key).map(|text| (key, text)))
        .map(|(key, text)| (key.name.to_owned(), Text { text, origin: Origin::Flag(key.flag()) }))
        .collect()
}

/// The texts from the file `path` with this `content`.
pub(super) fn file(path: &Path, content: &str) -> Result<Layer, ConfigError> {
    let table = DeTable::parse(content).map_err(|error| ConfigError::NotToml {
        path: path.to_owned(),
        line: line_of(content, error.span().map_or(0, |span| span.start)),
        reason: error.message().to_owned(),
    })?;
    let mut reader = FileReader { path, content, layer: Layer::new() };
    for (name, value) in table.get_ref() {
        reader.take(name.get_ref(), name.span().start, value)?;
    }
    Ok(reader.layer)
}

struct FileReader<'a> {
    path: &'a Path,
    content: &'a str,
    layer: Layer,
}

impl FileReader<'_> {
    fn take(&mut self, name: &str, at: usize, value: &Spanned<DeValue<'_>>) -> Result<(), ConfigError> {
        // The names of the keys limit the depth.
        if (oidc::is_table(name) || KEYS.iter().any(|key| key.name.starts_with(&format!("{name}."))))
            && let Some(table) = value.get_ref().as_table()
        {
            for (inner, value) in table {
                self.take(&format!("{name}.{}", inner.get_ref()), inner.span().start, value)?;
            }
            return Ok(());
        }

        let origin = Origin::File { path: self.path.to_owned(), line: line_of(self.content, at) };
        let key = declaration(name, &origin)?;
        let Some(mut text) = text_of(value.get_ref()) else {
            let value = self.content.get(value.span()).unwrap_or_default().to_owned();
            return Err(ConfigError::BadValue { key: name.into(), value, origin, allowed: (key.allowed)() });
        };
        if (key.is_path)() && !text.is_empty() {
            let directory = self.path.parent().unwrap_or(Path::new(""));
            text = directory.join(&text).to_string_lossy().into_owned();
        }

        self.layer.insert(name.to_owned(), Text { text, origin });
        Ok(())
    }
}

/// The key whose rule holds for `name`. For a key of a further issuer, that is the same key of `[oidc]`.
pub(super) fn declaration(name: &str, origin: &Origin) -> Result<&'static Key, ConfigError> {
    Key::named(name).or_else(|| oidc::declaration(name)).ok_or_else(|| {
        let known = KEYS.iter().map(|key| key.name.to_owned()).chain(oidc::keys_beside(name));
        let suggestion = nearest(name, known);
        ConfigError::UnknownKey { key: name.to_owned(), origin: origin.clone(), suggestion }
    })
}

/// Converts a value of the file to the text that a flag would have. A list becomes a text with
/// commas, and a table in a list becomes `node=address`. Returns `None` for a value that no key
/// accepts.
fn text_of(value: &DeValue<'_>) -> Option<String> {
    match value {
        DeValue::String(text) => Some(text.clone().into_owned()),
        DeValue::Integer(number) => {
            i64::from_str_radix(number.as_str(), number.radix()).ok().map(|n| n.to_string())
        }
        DeValue::Boolean(value) => Some(value.to_string()),
        DeValue::Array(items) => {
            let items: Option<Vec<_>> = items.iter().map(|item| item_text(item.get_ref())).collect();
            items.map(|items| items.join(","))
        }
        DeValue::Float(number) => Some(number.as_str().to_owned()),
        DeValue::Datetime(_) | DeValue::Table(_) => None,
    }
}

fn item_text(item: &DeValue<'_>) -> Option<String> {
    if let Some(text) = item.as_str() {
        return Some(text.to_owned());
    }

    let fields = item.as_table().filter(|fields| fields.len() == 2)?;
    let field = |name: &str| {
        let value = fields.get(name)?.get_ref();
        value.as_str().or_else(|| value.as_integer().map(DeInteger::as_str)).map(str::to_owned)
    };
    Some(format!("{}={}", field("node")?, field("address")?))
}

fn line_of(content: &str, at: usize) -> usize {
    content.bytes().take(at).filter(|byte| *byte == b'\n').count() + 1
}
