//! The rules between the keys of `[oidc]`.

use super::Configuration;
use super::error::ConfigError;

/// If the first key has a value, the second one needs one.
const NEEDS: [(&str, &str); 9] = [
    ("oidc.issuer", "oidc.audience"),
    ("oidc.audience", "oidc.issuer"),
    ("oidc.jwks_file", "oidc.issuer"),
    ("oidc.ca", "oidc.issuer"),
    ("oidc.console.client_id", "oidc.issuer"),
    ("oidc.console.client_id", "oidc.console.url"),
    ("oidc.console.url", "oidc.console.client_id"),
    ("oidc.console.secret_file", "oidc.console.client_id"),
    ("oidc.console.scopes", "oidc.console.client_id"),
];

impl Configuration {
    pub(super) fn check_oidc(&self) -> Result<(), ConfigError> {
        let (settings, texts) = (&self.settings, self.settings.texts());
        let has = |key: &str| texts.iter().any(|(name, text)| *name == key && !text.is_empty());
        if let Some((given, missing)) = NEEDS.into_iter().find(|(given, needed)| has(given) && !has(needed)) {
            return self.reject(missing, &format!("`{given}` is given"), "a value that is not empty");
        }
        if settings.oidc_client_id.is_some() && settings.oidc_client_id == settings.oidc_audience {
            let because = "it equals `oidc.audience`, so the API would accept the ID tokens of the console";
            return self.reject("oidc.console.client_id", because, "a client of its own at the provider");
        }
        Ok(())
    }
}
