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
use tidelog_broker::{Broker, Tokens};
use tidelog_engine::storage::os::OsStorage;
use tidelog_engine::storage::replace_file;
use tidelog_node::runtime::{Clock as _, SystemClock};
use tidelog_oidc::{
    ANSWER_BYTES_MAX, Answer, Console, ConsoleSettings, Effect, Environment, Provider, Request,
};
use tokio::sync::Notify;
use tokio::task::AbortHandle;

use super::credentials::read_text;
use super::error::ServerError;
use super::http;
use super::services::text;
use crate::config::Settings;
use crate::tokens::{NodeTokens, RETURN_PATH};

const STORED_KEYS: &str = "oidc-keys.json";

/// It is empty without `oidc.issuer`.
#[derive(Default)]
pub(super) struct Oidc {
    provider: Option<Arc<Provider>>,
    pub(super) console: Option<Arc<Console>>,
}

/// Lets the broker accept the tokens of these settings, and no others.
pub(super) fn attach(broker: &Broker, settings: &Settings) -> Result<Oidc, ServerError> {
    let oidc = build(settings, Some(settings.data_dir.join(STORED_KEYS)))?;
    let tokens = |provider| -> Arc<dyn Tokens> { Arc::new(NodeTokens(provider)) };
    broker.access().attach_tokens(oidc.provider.clone().map(tokens));
    Ok(oidc)
}

/// Fetches the keys of the provider once, and stores nothing.
pub(super) async fn try_provider(settings: &Settings) -> Result<(), String> {
    let Some(provider) = build(settings, None).map_err(text)?.provider else { return Ok(()) };
    let fetched = Notify::new();
    tokio::select! {
        () = fetched.notified() => {}
        () = provider.keep_keys(|_| fetched.notify_one()) => {}
    }
    let failed =
        |cause| Err(format!("it gets no keys of the issuer {}: {cause}", provider.settings().issuer));
    provider.status().failure.map_or(Ok(()), failed)
}

/// `stored` is the file for the keys of the provider.
fn build(settings: &Settings, stored: Option<PathBuf>) -> Result<Oidc, ServerError> {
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
        stored,
        clock: SystemClock::default(),
    };
    let rules = tidelog_oidc::Settings {
        issuer,
        audience,
        user_claim: settings.oidc_user_claim.clone(),
        user_prefix: settings.oidc_user_prefix.clone().unwrap_or_default(),
        roles_claim: settings.oidc_roles_claim.clone(),
    };
    let stored = environment.stored.as_ref().and_then(|path| read_text(&OsStorage, path).ok());
    let provider = Arc::new(Provider::new(rules, Box::new(environment), stored.as_deref()));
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
    /// Refreshes the keys until the node stops, or the task is aborted.
    pub(super) fn keep_keys(self, broker: Arc<Broker>) -> Option<AbortHandle> {
        let provider = self.provider?;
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
        Some(tokio::spawn(refreshing.boxed()).abort_handle())
    }
}

#[derive(Debug)]
struct NodeEnvironment {
    client: Client,
    jwks_file: Option<PathBuf>,
    secret_file: Option<PathBuf>,
    stored: Option<PathBuf>,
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
        let Some(path) = self.stored.clone() else { return Box::pin(async { Ok(()) }) };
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
