//! The issuers of tokens, and the rules between their keys.
//!
//! The table `[oidc]` is the first issuer, and has the console. Each table `[oidc.issuers.NAME]` is a further one. Its keys have the
//! rules and defaults of those in `[oidc]`, except that both prefixes default to `NAME.`. A table without `issuer` has no effect.
//!
//! No two issuers have the same `issuer` or the same prefix. So each token has one issuer, and each name has one owner.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use super::Configuration;
use super::error::{ConfigError, Origin};
use super::keys::{Key, Settings};
use super::rules::private_url;
use super::sources::{Layer, Text};

const FURTHER: &str = "oidc.issuers";
/// Most issuers, with the first one.
const ISSUERS_MAX: usize = 16;
const NAME_BYTES_MAX: usize = 32;

/// The keys that each issuer has, in the order of [`Issuer::texts`].
const OWN_KEYS: [&str; 9] = [
    "issuer",
    "audience",
    "user_claim",
    "user_prefix",
    "roles_claim",
    "role_prefix",
    "jwks_url",
    "jwks_file",
    "ca",
];

/// If the first key of an issuer has a value, the second one needs one.
const NEEDS: [(&str, &str); 10] = [
    ("issuer", "audience"),
    ("audience", "issuer"),
    ("jwks_url", "issuer"),
    ("jwks_file", "issuer"),
    ("ca", "issuer"),
    ("console.client_id", "issuer"),
    ("console.client_id", "console.url"),
    ("console.url", "console.client_id"),
    ("console.secret_file", "console.client_id"),
    ("console.scopes", "console.client_id"),
];

/// The table of one issuer. Each field is the key of the same name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Issuer {
    /// The `NAME` of its table. `None` for `[oidc]`.
    pub(crate) name: Option<String>,
    /// The key `issuer`. Empty if the table has no effect.
    pub(crate) iss: String,
    pub(crate) audience: String,
    pub(crate) user_claim: String,
    pub(crate) user_prefix: String,
    pub(crate) roles_claim: Option<String>,
    pub(crate) role_prefix: String,
    pub(crate) jwks_url: Option<String>,
    pub(crate) jwks_file: Option<PathBuf>,
    pub(crate) ca: Option<PathBuf>,
    /// Whether browsers log in there.
    pub(crate) has_console: bool,
}

impl Issuer {
    fn first(settings: &Settings) -> Self {
        Self {
            name: None,
            iss: settings.oidc_issuer.clone().unwrap_or_default(),
            audience: settings.oidc_audience.clone().unwrap_or_default(),
            user_claim: settings.oidc_user_claim.clone(),
            user_prefix: settings.oidc_user_prefix.clone().unwrap_or_default(),
            roles_claim: settings.oidc_roles_claim.clone(),
            role_prefix: settings.oidc_role_prefix.clone().unwrap_or_default(),
            jwks_url: settings.oidc_jwks_url.clone(),
            jwks_file: settings.oidc_jwks_file.clone(),
            ca: settings.oidc_ca.clone(),
            has_console: settings.oidc_client_id.is_some(),
        }
    }

    /// Reads the table `name` as if it were `[oidc]`.
    fn further(name: &str, layers: &[Layer]) -> Result<Self, ConfigError> {
        let in_table = |key: &str| key.replacen("oidc", &format!("{FURTHER}.{name}"), 1);
        let default = |key: &str| match key {
            "oidc.user_prefix" | "oidc.role_prefix" => format!("{name}."),
            _ => Key::named(key).map_or("", |key| key.default).to_owned(),
        };
        let text = |key: &str| {
            let written = layers.iter().find_map(|layer| layer.get(&in_table(key)));
            let own = written.filter(|_| key.starts_with("oidc.")).cloned();
            own.unwrap_or_else(|| Text { text: default(key), origin: Origin::Default })
        };
        let settings = Settings::read(text).map_err(|mut error| {
            if let ConfigError::BadValue { key, .. } = &mut error {
                *key = in_table(key).into();
            }
            error
        })?;
        Ok(Self { name: Some(name.to_owned()), ..Self::first(&settings) })
    }

    /// The full name of one of its keys.
    pub(crate) fn key(&self, short: &str) -> String {
        self.name.as_ref().map_or_else(|| format!("oidc.{short}"), |name| format!("{FURTHER}.{name}.{short}"))
    }

    /// Whether the node reads the discovery document below `issuer`. Otherwise that is only a name.
    const fn is_discovered(&self) -> bool {
        self.has_console || self.jwks_url.is_none() && self.jwks_file.is_none()
    }

    /// The address that the node calls first. `None` if it sends no request.
    pub(crate) fn address(&self) -> Option<&str> {
        if self.is_discovered() { Some(&self.iss) } else { self.jwks_url.as_deref() }
    }

    fn texts(&self) -> [String; 9] {
        let path = |path: Option<&PathBuf>| path.map(|path| path.display().to_string()).unwrap_or_default();
        [
            self.iss.clone(),
            self.audience.clone(),
            self.user_claim.clone(),
            self.user_prefix.clone(),
            self.roles_claim.clone().unwrap_or_default(),
            self.role_prefix.clone(),
            self.jwks_url.clone().unwrap_or_default(),
            path(self.jwks_file.as_ref()),
            path(self.ca.as_ref()),
        ]
    }
}

/// Splits `oidc.issuers.NAME.KEY` into its last two parts.
fn split(key: &str) -> Option<(&str, &str)> {
    key.strip_prefix(FURTHER)?.strip_prefix('.')?.split_once('.')
}

/// The name is part of a file name, and of the default prefixes.
fn is_name(name: &str) -> bool {
    let is_allowed =
        |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || matches!(byte, b'-' | b'_');
    (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed)
}

/// Whether `name` is `oidc.issuers`, or a table in it.
pub(super) fn is_table(name: &str) -> bool {
    name == FURTHER || split(&format!("{name}.")).is_some_and(|(_, rest)| rest.is_empty())
}

/// For a key of a further issuer, the same key of `[oidc]`.
pub(super) fn declaration(key: &str) -> Option<&'static Key> {
    let (_, short) = split(key).filter(|(_, short)| OWN_KEYS.contains(short))?;
    Key::named(&format!("oidc.{short}"))
}

/// The keys of the further issuer in whose table `key` is.
pub(super) fn keys_beside(key: &str) -> impl Iterator<Item = String> {
    split(key).into_iter().flat_map(|(name, _)| OWN_KEYS.map(|short| format!("{FURTHER}.{name}.{short}")))
}

/// The keys of the further issuer with this `key` that must be empty without its `issuer`.
pub(super) fn needing_issuer(key: &str) -> impl Iterator<Item = String> {
    let needing = NEEDS.into_iter().filter(|(given, needed)| *needed == "issuer" && OWN_KEYS.contains(given));
    needing.filter_map(move |(short, _)| split(key).map(|(name, _)| format!("{FURTHER}.{name}.{short}")))
}

/// Reads the tables `[oidc.issuers.NAME]`. The first layer has the highest priority.
pub(super) fn further_issuers(layers: &[Layer]) -> Result<BTreeMap<String, Issuer>, ConfigError> {
    let mut names = BTreeSet::new();
    for (key, text) in layers.iter().flatten() {
        let Some((name, _)) = split(key) else { continue };
        names.insert(name);
        if !is_name(name) || names.len() >= ISSUERS_MAX {
            return Err(ConfigError::BadValue {
                key: FURTHER.into(),
                value: name.to_owned(),
                origin: text.origin.clone(),
                allowed: format!(
                    "at most {} tables, whose names have 1 to {NAME_BYTES_MAX} of a-z, 0-9, `-` and `_`",
                    ISSUERS_MAX - 1
                ),
            });
        }
    }
    names.into_iter().map(|name| Ok((name.to_owned(), Issuer::further(name, layers)?))).collect()
}

impl Settings {
    /// The issuers whose tokens the node accepts.
    pub(crate) fn issuers(&self) -> Vec<Issuer> {
        self.issuer_tables().filter(|issuer| !issuer.iss.is_empty()).collect()
    }

    /// The issuers, and the further tables without effect. A withdrawn issuer keeps its names, because rules may still have them.
    pub(crate) fn owners_of_names(&self) -> Vec<Issuer> {
        self.issuer_tables().filter(|issuer| issuer.name.is_some() || !issuer.iss.is_empty()).collect()
    }

    fn issuer_tables(&self) -> impl Iterator<Item = Issuer> {
        std::iter::once(Issuer::first(self)).chain(self.oidc_issuers.values().cloned())
    }

    /// As [`Settings::texts`]. The keys of further issuers follow the other keys of `[oidc]`.
    pub(crate) fn all_texts(&self) -> Vec<(String, String)> {
        let mut texts: Vec<_> =
            self.texts().into_iter().map(|(name, text)| (name.to_owned(), text)).collect();
        let end = texts.iter().rposition(|(name, _)| name.starts_with("oidc.")).map_or(0, |last| last + 1);
        let rest = texts.split_off(end);
        for issuer in self.oidc_issuers.values() {
            texts.extend(OWN_KEYS.map(|short| issuer.key(short)).into_iter().zip(issuer.texts()));
        }
        texts.extend(rest);
        texts
    }
}

impl Configuration {
    pub(super) fn check_oidc(&self) -> Result<(), ConfigError> {
        let settings = &self.settings;
        settings.issuer_tables().try_for_each(|issuer| self.check_needs(&issuer))?;
        if settings.oidc_client_id.is_some() && settings.oidc_client_id == settings.oidc_audience {
            let because = "it equals `oidc.audience`, so the API would accept the ID tokens of the console";
            return self.reject("oidc.console.client_id", because, "a client of its own at the provider");
        }

        let issuers = settings.issuers();
        for (place, issuer) in issuers.iter().enumerate() {
            self.check_addresses(issuer)?;
            issuers.iter().take(place).try_for_each(|earlier| self.check_apart(earlier, issuer))?;
        }
        Ok(())
    }

    fn check_needs(&self, issuer: &Issuer) -> Result<(), ConfigError> {
        let texts: BTreeMap<_, _> = self.settings.all_texts().into_iter().collect();
        let has = |short: &str| texts.get(&issuer.key(short)).is_some_and(|text| !text.is_empty());
        let Some((given, missing)) = NEEDS.into_iter().find(|(given, needed)| has(given) && !has(needed))
        else {
            return Ok(());
        };
        let because = format!("`{}` is given", issuer.key(given));
        self.reject(&issuer.key(missing), &because, "a value that is not empty")
    }

    fn check_addresses(&self, issuer: &Issuer) -> Result<(), ConfigError> {
        let url_key = issuer.key("jwks_url");
        if issuer.jwks_url.is_some() && issuer.jwks_file.is_some() {
            let because = format!("`{}` is given", issuer.key("jwks_file"));
            return self.reject(&url_key, &because, "only one of the two");
        }
        if !issuer.is_discovered() {
            return Ok(());
        }
        if private_url(&issuer.iss).is_none() {
            let because = match issuer.has_console {
                true => "the console needs the discovery document below it".to_owned(),
                false => {
                    format!("`{url_key}` and `{}` are empty, so the node calls it", issuer.key("jwks_file"))
                }
            };
            let allowed = "a URL that begins with https://, or with http:// for a loopback address";
            return self.reject(&issuer.key("issuer"), &because, allowed);
        }

        // One HTTP client calls both, and it must not send plain HTTP to a proxy.
        if issuer
            .jwks_url
            .as_ref()
            .is_some_and(|url| url.starts_with("http:") != issuer.iss.starts_with("http:"))
        {
            return self.reject(&url_key, "the console calls `oidc.issuer`", "a URL with the same scheme");
        }
        Ok(())
    }

    fn check_apart(&self, earlier: &Issuer, issuer: &Issuer) -> Result<(), ConfigError> {
        let compared = [
            ("issuer", earlier.iss == issuer.iss),
            ("user_prefix", earlier.user_prefix == issuer.user_prefix),
            ("role_prefix", earlier.role_prefix == issuer.role_prefix),
        ];
        let Some((short, _)) = compared.into_iter().find(|(_, is_equal)| *is_equal) else { return Ok(()) };
        let because =
            format!("it equals `{}`, so the node could not tell their tokens apart", earlier.key(short));
        self.reject(&issuer.key(short), &because, "a value that no other issuer has")
    }
}
