//! The keys that are cluster settings, and a configuration with the values of the cluster over those of its file.
//!
//! The values pass the same rules as those of a file. Paths, secrets and the addresses of the node itself are no cluster
//! settings. A cluster setting can still redirect a secret, so the file must allow the address that gets it.
//!
//! Not here: which values the cluster has (`tidelog-broker`), and their effect (`crate::server`).

use tidelog_broker::Section;
use tidelog_messages::protocol::{UsedSetting, ValueSource};
use tidelog_state::cluster::events::quoted;
use tidelog_state::cluster::settings::{Values, section_of};
use tidelog_wire::codes::Coded;
use tidelog_wire::suggest::nearest;

use super::keys::KEYS;
use super::{ConfigError, Configuration, Origin, oidc};

/// Each key with the file of a secret, and the key with the address that gets this secret.
const SECRETS: [(&str, &str); 2] =
    [("schemas.password_file", "schemas.registry"), ("oidc.console.secret_file", "oidc.issuer")];

/// Why a node cannot take cluster settings.
#[derive(Debug, thiserror::Error, Coded)]
pub(crate) enum SettingError {
    #[error(
        "E2810 {} is not a cluster setting{}; `tidelog cluster config` lists them",
        quoted(key),
        suggestion.as_ref().map(|name| format!(", did you mean `{name}`?")).unwrap_or_default()
    )]
    Unknown { key: String, suggestion: Option<String> },
    #[error("E2811 `{key}` is not a cluster setting: set it in the file of each node, and restart the node")]
    OfNode { key: String },
    #[error(
        "E2812 `{key}` would send the secret in `{secret}` to {address}, which the file of this node does not allow: add \
         the address to `secrets.addresses` there, and restart the node"
    )]
    Secret { key: &'static str, secret: &'static str, address: String },
    #[error(
        "E2813 `{key}` names another issuer than the file of this node, but `{keys}` of the file would still give the keys: set \
         or empty `jwks_url` in the same change, or remove `jwks_file` from the file"
    )]
    KeysOfOtherIssuer { key: String, keys: String },
    #[error(transparent)]
    Config(Box<ConfigError>),
}

/// Whether a key that exists is a cluster setting.
fn is_shared(key: &str) -> bool {
    let is_of_node = key.ends_with("_file")
        || key.ends_with(".ca")
        || key.starts_with("oidc.console.")
        || ["archive.bandwidth", "archive.cache"].contains(&key);
    Section::ALL.iter().any(|section| section.name() == section_of(key)) && !is_of_node
}

/// Whether a value of this key switches its section on.
fn is_address(key: &str) -> bool {
    ["archive.url", "schemas.registry"].contains(&key) || key.ends_with(".issuer")
}

/// Fails unless `key` is a cluster setting.
pub(crate) fn check_key(key: &str) -> Result<(), SettingError> {
    let alone = Configuration::with_keys(None, &[(key.to_owned(), String::new())]);
    if matches!(alone, Err(ConfigError::UnknownKey { .. })) {
        let shared = KEYS.iter().map(|key| key.name.to_owned()).filter(|key| is_shared(key));
        return Err(SettingError::Unknown { key: key.to_owned(), suggestion: nearest(key, shared) });
    }
    if is_shared(key) { Ok(()) } else { Err(SettingError::OfNode { key: key.to_owned() }) }
}

impl Configuration {
    /// The cluster settings of a section, ascending by key. `over` has those that come from the cluster.
    pub(crate) fn cluster_settings(&self, section: Section, over: &Values) -> Vec<UsedSetting> {
        let mut used = Vec::new();
        for (key, value) in self.all_values() {
            if section_of(&key) == section.name() && is_shared(&key) {
                let of_node = if self.origin(&key) == Origin::Default {
                    ValueSource::Default
                } else {
                    ValueSource::File
                };
                let source = if over.contains_key(&key) { ValueSource::Cluster } else { of_node };
                used.push(UsedSetting { key, value, source });
            }
        }
        used
    }

    /// The cluster settings that this node gives to nodes that lack them.
    pub(crate) fn shared_values(&self) -> Values {
        let mut shared = Values::new();
        for section in Section::ALL {
            let mut used = self.cluster_settings(section, &Values::new());
            if used.iter().any(|used| is_address(&used.key) && !used.value.is_empty()) {
                used.retain(|used| used.source == ValueSource::File);
                shared.extend(used.into_iter().map(|used| (used.key, used.value)));
            }
        }
        shared
    }

    /// This configuration with the values of `over` that belong to `section`.
    pub(crate) fn overlaid(&self, section: Section, over: &Values) -> Result<Self, SettingError> {
        let mut keys: Vec<(String, String)> = over.clone().into_iter().collect();
        keys.retain(|(key, _)| section_of(key) == section.name());
        keys.iter().try_for_each(|(key, _)| check_key(key))?;

        let address = match section {
            Section::Oidc => over.get("oidc.issuer"),
            Section::Schemas => over.get("schemas.registry"),
            Section::Archive => None,
        };

        if address.is_some_and(String::is_empty) {
            // The other keys need the service. An operator must be able to withdraw it without a change of the files.
            let of_service = KEYS.iter().filter(|key| section_of(key.name) == section.name());
            keys.extend(of_service.map(|key| (key.name.to_owned(), key.default.to_owned())));
        }

        for (withdrawn, _) in over.iter().filter(|(key, value)| key.ends_with(".issuer") && value.is_empty())
        {
            keys.extend(oidc::needing_issuer(withdrawn).map(|key| (key, String::new())));
        }

        let overlaid = Self::with_keys(Some(self), &keys).map_err(of_cluster)?;
        self.check_secrets(&overlaid)?;
        self.check_keys_of_issuers(&overlaid, over)?;
        if section == Section::Archive {
            overlaid.check_schedule().map_err(of_cluster)?;
        }
        Ok(overlaid)
    }

    /// A file alone may lack the archive of its schedule, because the cluster can have one.
    fn check_schedule(&self) -> Result<(), ConfigError> {
        if self.settings.archive_backup_hours == 0 || self.settings.archive_url.is_some() {
            return Ok(());
        }
        self.reject("archive.backup_hours", "`archive.url` is empty, so no backup can be taken", "0")
    }

    /// The keys of the file's issuer must not sign the tokens of its successor.
    fn check_keys_of_issuers(&self, overlaid: &Self, over: &Values) -> Result<(), SettingError> {
        let of_file = self.settings.issuers();
        for issuer in overlaid.settings.issuers() {
            if !of_file.iter().any(|old| old.name == issuer.name && old.iss != issuer.iss) {
                continue;
            }

            let keys =
                if issuer.jwks_file.is_some() { issuer.key("jwks_file") } else { issuer.key("jwks_url") };
            let has_keys = issuer.jwks_file.is_some() || issuer.jwks_url.is_some();
            if has_keys && !over.contains_key(&keys) {
                return Err(SettingError::KeysOfOtherIssuer { key: issuer.key("issuer"), keys });
            }
        }
        Ok(())
    }

    fn check_secrets(&self, overlaid: &Self) -> Result<(), SettingError> {
        for (secret, key) in SECRETS {
            let address = overlaid.text_of(key);
            let own = self.text_of(key);
            let mut allowed = self.settings.secret_addresses.iter().chain([&own]);
            let is_allowed =
                allowed.any(|allowed| allowed.trim_end_matches('/') == address.trim_end_matches('/'));
            if !is_allowed && !address.is_empty() && !overlaid.text_of(secret).is_empty() {
                return Err(SettingError::Secret { key, secret, address });
            }
        }
        Ok(())
    }

    fn all_values(&self) -> Values {
        self.settings.all_texts().into_iter().collect()
    }
}

/// Names the cluster as the origin of a wrong value.
fn of_cluster(mut error: ConfigError) -> SettingError {
    if let ConfigError::BadValue { origin, .. } | ConfigError::Contradiction { origin, .. } = &mut error
        && *origin == Origin::Program
    {
        *origin = Origin::Cluster;
    }
    SettingError::Config(Box::new(error))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn values(pairs: &[(&str, &str)]) -> Values {
        pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
    }

    fn file(pairs: &[(&str, &str)]) -> Configuration {
        Configuration::with_keys(None, &Vec::from_iter(values(pairs))).unwrap()
    }

    fn with_console(more: &[(&str, &str)]) -> Configuration {
        let keys = [
            ("oidc.issuer", "https://old.example"),
            ("oidc.audience", "tidelog"),
            ("oidc.console.client_id", "console"),
            ("oidc.console.url", "https://node.example"),
            ("oidc.console.secret_file", "/secret"),
        ];
        file(&[&keys, more].concat())
    }

    #[test]
    fn administrators_paths_and_secrets_are_no_cluster_settings() {
        for key in [
            "access.admins",
            "secrets.addresses",
            "schemas.password_file",
            "oidc.ca",
            "oidc.console.url",
            "node",
        ] {
            assert!(matches!(check_key(key), Err(SettingError::OfNode { .. })), "{key}");
        }

        let unknown = check_key("archive.ulr").unwrap_err().to_string();
        assert!(unknown.contains("did you mean `archive.url`"), "{unknown}");
        let shared = values(&[("oidc.issuer", "https://old.example"), ("oidc.audience", "tidelog")]);
        assert_eq!(with_console(&[("archive.drill_hours", "1")]).shared_values(), shared);
    }

    #[test]
    fn a_secret_goes_only_to_an_address_that_the_file_allows() {
        let moved = |file: &Configuration, to| file.overlaid(Section::Oidc, &values(&[("oidc.issuer", to)]));
        let allowing = with_console(&[("secrets.addresses", "https://new.example/")]);
        assert!(matches!(moved(&with_console(&[]), "https://new.example"), Err(SettingError::Secret { .. })));
        assert!(matches!(moved(&allowing, "https://new.example.evil"), Err(SettingError::Secret { .. })));
        moved(&allowing, "https://new.example").unwrap();
        moved(&allowing, "https://old.example").unwrap();
    }

    #[test]
    fn the_cluster_adds_and_withdraws_a_further_issuer() {
        let pods =
            [("oidc.issuers.pods.issuer", "https://pods.example"), ("oidc.issuers.pods.audience", "tidelog")];
        let issuers = |file: &Configuration, over| {
            file.overlaid(Section::Oidc, &values(over)).unwrap().settings.issuers()
        };
        assert_eq!(issuers(&with_console(&[]), &pods).len(), 2);
        assert_eq!(file(&pods).shared_values(), values(&pods));

        assert_eq!(issuers(&with_console(&pods), &[("oidc.issuers.pods.issuer", "")]).len(), 1);
    }

    /// Regression: another node had shared a user for the registry. A node without its password then refused to switch the
    /// registry off.
    #[test]
    fn an_empty_registry_needs_no_password() {
        let over = values(&[("schemas.registry", ""), ("schemas.user", "reader")]);
        assert_eq!(file(&[]).overlaid(Section::Schemas, &over).unwrap().settings.schemas_user, None);
    }

    /// Regression: the cluster took no backup, and was healthy.
    #[test]
    fn a_schedule_needs_an_archive() {
        let schedule = ("archive.backup_hours", "24");
        let archive = ("archive.url", "s3://logs");
        let overlaid = |own: &[_], over: &[_]| file(own).overlaid(Section::Archive, &values(over));
        overlaid(&[schedule], &[archive]).unwrap();
        for refused in [overlaid(&[], &[schedule]), overlaid(&[schedule, archive], &[("archive.url", "")])] {
            let error = refused.unwrap_err().to_string();
            assert!(error.contains("no backup can be taken"), "{error}");
        }
    }

    /// Regression: the old provider could sign tokens of the new one.
    #[test]
    fn a_new_issuer_does_not_inherit_the_keys_of_the_old_one() {
        let old =
            with_console(&[("oidc.jwks_url", "https://old.example/keys"), ("oidc.console.secret_file", "")]);
        let new = ("oidc.issuer", "https://new.example");
        let refused = old.overlaid(Section::Oidc, &values(&[new]));
        assert!(matches!(refused, Err(SettingError::KeysOfOtherIssuer { .. })));
        old.overlaid(Section::Oidc, &values(&[new, ("oidc.jwks_url", "")])).unwrap();
    }

    #[test]
    fn an_empty_issuer_switches_off_the_keys_of_the_file_that_need_it() {
        let off =
            with_console(&[]).overlaid(Section::Oidc, &values(&[("oidc.issuer", "")])).unwrap().settings;
        assert_eq!((off.oidc_issuer, off.oidc_secret_file), (None, None));
    }
}
