//! Connects a node to the provider at `oidc.issuer`: HTTP, files and the clock.
//!
//! The start only reads files. The refresh begins once the node owns its data directory, because it stores the keys there.
//! The secret and `oidc.jwks_file` are read for each use, so a change needs no restart.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use reqwest::Client;
use reqwest::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE};
use tidelog_broker::Broker;
use tidelog_engine::storage::os::OsStorage;
use tidelog_engine::storage::replace_file;
use tidelog_node::runtime::{Clock as _, SystemClock};
use tidelog_oidc::{
    ANSWER_BYTES_MAX, Answer, Console, ConsoleSettings, Effect, Environment, Provider, Request,
};

use super::credentials::read_text;
use super::error::ServerError;
use super::http;
use crate::config::Settings;
use crate::tokens::{NodeTokens, RETURN_PATH};

const STORED_KEYS: &str = "oidc-keys.json";

/// It is empty without `oidc.issuer`.
#[derive(Default)]
pub(super) struct Oidc {
    provider: Option<Arc<Provider>>,
    pub(super) console: Option<Arc<Console>>,
}

/// Lets the broker accept tokens.
pub(super) fn attach(broker: &Broker, settings: &Settings) -> Result<Oidc, ServerError> {
    let Some((issuer, audience)) = settings.oidc_issuer.clone().zip(settings.oidc_audience.clone()) else {
        return Ok(Oidc::default());
    };
    for path in [&settings.oidc_jwks_file, &settings.oidc_secret_file].into_iter().flatten() {
        read_text(&OsStorage, path)?;
    }
    // A hosted provider may need the proxy of `HTTPS_PROXY`. Plain HTTP must stay on this machine.
    let client = if issuer.starts_with("http:") { Client::builder().no_proxy() } else { Client::builder() };
    let client = client.user_agent("tidelog");
    let environment = NodeEnvironment {
        client: http::client(client, &issuer, settings.oidc_ca.as_deref(), |reason| {
            ServerError::ProviderTls { reason }
        })?,
        jwks_file: settings.oidc_jwks_file.clone(),
        secret_file: settings.oidc_secret_file.clone(),
        stored: settings.data_dir.join(STORED_KEYS),
        clock: SystemClock::default(),
    };
    let rules = tidelog_oidc::Settings {
        issuer,
        audience,
        user_claim: settings.oidc_user_claim.clone(),
        user_prefix: settings.oidc_user_prefix.clone().unwrap_or_default(),
        roles_claim: settings.oidc_roles_claim.clone(),
    };
    let stored = read_text(&OsStorage, &environment.stored).ok();
    let provider = Arc::new(Provider::new(rules, Box::new(environment), stored.as_deref()));
    broker.access().attach_tokens(Arc::new(NodeTokens(Arc::clone(&provider))));
    let key = super::random()?;
    let console =
        settings.oidc_client_id.clone().zip(settings.oidc_console_url.as_ref()).map(|(client_id, url)| {
            let redirect_uri = format!("{}{RETURN_PATH}", url.trim_end_matches('/'));
            let scopes = settings.oidc_scopes.iter().cloned().collect();
            Arc::new(Console::new(
                Arc::clone(&provider),
                ConsoleSettings { client_id, redirect_uri, scopes },
                key,
            ))
        });
    Ok(Oidc { provider: Some(provider), console })
}

impl Oidc {
    /// Refreshes the keys until the node stops.
    pub(super) fn keep_keys(self, broker: Arc<Broker>) {
        let Some(provider) = self.provider else { return };
        let refreshing = async move {
            let count = |has_succeeded: bool| {
                broker.counts().oidc_refreshes.inc();
                broker.counts().oidc_refresh_failures.inc_by(u64::from(!has_succeeded));
            };
            tokio::select! {
                () = broker.stopped() => {}
                () = provider.keep_keys(count) => {}
            }
        };
        tokio::spawn(refreshing.boxed());
    }
}

#[derive(Debug)]
struct NodeEnvironment {
    client: Client,
    jwks_file: Option<PathBuf>,
    secret_file: Option<PathBuf>,
    stored: PathBuf,
    clock: SystemClock,
}

impl Environment for NodeEnvironment {
    fn now(&self) -> Duration {
        Duration::from_millis(self.clock.wall().get().try_into().unwrap_or(0))
    }

    fn send(&self, Request { url, authorization, form }: Request) -> Effect<'_, Answer> {
        let mut request = match form {
            Some(form) => {
                self.client.post(url).header(CONTENT_TYPE, "application/x-www-form-urlencoded").body(form)
            }
            None => self.client.get(url),
        };
        if let Some(authorization) = authorization {
            request = request.header(AUTHORIZATION, authorization);
        }
        Box::pin(async move {
            let request = request.header(ACCEPT, "application/json, application/jwk-set+json");
            http::receive(request, ANSWER_BYTES_MAX).await.map(|(status, body)| Answer { status, body })
        })
    }

    fn configured_keys(&self) -> Effect<'_, Option<String>> {
        Box::pin(read("oidc.jwks_file", self.jwks_file.clone()))
    }

    fn client_secret(&self) -> Effect<'_, Option<String>> {
        Box::pin(async {
            let text = read("oidc.console.secret_file", self.secret_file.clone()).await?;
            Ok(text.map(|text| text.lines().next().unwrap_or_default().to_owned()))
        })
    }

    fn store(&self, keys: String) -> Effect<'_, ()> {
        let path = self.stored.clone();
        let written = tokio::task::spawn_blocking(move || replace_file(&OsStorage, &path, keys.as_bytes()));
        Box::pin(async {
            written.await.unwrap_or_else(|error| Err(error.into())).map_err(|error| error.to_string())
        })
    }
}

/// Clients see the error, so it names only the key.
async fn read(key: &'static str, path: Option<PathBuf>) -> Result<Option<String>, String> {
    let Some(path) = path else { return Ok(None) };
    let text = tokio::task::spawn_blocking(move || read_text(&OsStorage, &path).ok()).await.ok().flatten();
    text.map(Some).ok_or_else(|| format!("the node cannot read `{key}`"))
}
