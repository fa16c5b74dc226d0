//! Connects a node to the providers of its issuers: HTTP, files and the clock.
//!
//! The start only reads files. The refresh begins once the node owns its data directory, because it stores the keys there.
//! The secret and each `jwks_file` are read for each use, so a change needs no restart.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use reqwest::Client;
use reqwest::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE};
use tidelog_broker::{Broker, Tokens};
use tidelog_engine::storage::os::OsStorage;
use tidelog_engine::storage::replace_file;
use tidelog_node::runtime::{Clock as _, SystemClock};
use tidelog_oidc::{
    ANSWER_BYTES_MAX, Answer, Console, ConsoleSettings, Effect, Environment, Issuers, Namespace, Provider,
    Request,
};
use tokio::sync::Notify;
use tokio::task::AbortHandle;

use super::credentials::read_text;
use super::error::ServerError;
use super::http;
use super::services::text;
use crate::config::{Issuer, Settings};
use crate::tokens::{NodeTokens, RETURN_PATH};

/// It is empty without an issuer.
#[derive(Default)]
pub(super) struct Oidc {
    issuers: Issuers,
    pub(super) console: Option<Arc<Console>>,
}

/// Lets the broker accept the tokens of these settings, and no others.
pub(super) fn attach(broker: &Broker, settings: &Settings) -> Result<Oidc, ServerError> {
    let oidc = Oidc::build(settings, Some(&settings.data_dir))?;
    let tokens: Arc<dyn Tokens> = Arc::new(NodeTokens(oidc.issuers.clone()));
    broker.access().attach_tokens((!oidc.issuers.0.is_empty()).then_some(tokens));
    Ok(oidc)
}

/// Fetches the keys of each issuer once, and stores nothing. It skips those that are `in_use`, so that the outage of one issuer
/// does not prevent the withdrawal of another.
pub(super) async fn try_issuers(settings: &Settings, in_use: &[Issuer]) -> Result<(), String> {
    let oidc = Oidc::build(settings, None).map_err(text)?;
    let all = settings.issuers().into_iter().zip(&oidc.issuers.0);
    let changed = all.filter(|(issuer, _)| !in_use.contains(issuer));
    let trials: Vec<_> = changed.map(|(_, provider)| try_provider(provider)).collect();
    let results = join_all(trials).await;
    results.into_iter().collect()
}

async fn try_provider(provider: &Provider) -> Result<(), String> {
    let fetched = Notify::new();
    tokio::select! {
        () = fetched.notified() => {}
        () = provider.keep_keys(|_| fetched.notify_one()) => {}
    }

    let failed =
        |cause| Err(format!("it gets no keys of the issuer {}: {cause}", provider.settings().issuer));
    provider.status().failure.map_or(Ok(()), failed)
}

impl Oidc {
    /// Builds the verifier of all issuers, and the login of the console. It only reads files. `folder` stores their keys.
    fn build(settings: &Settings, folder: Option<&Path>) -> Result<Self, ServerError> {
        let all = settings.owners_of_names();
        let mut oidc = Self::default();
        for issuer in &settings.issuers() {
            let environment = NodeEnvironment::new(issuer, settings, folder)?;
            let stored = environment.stored.as_ref().and_then(|path| read_text(&OsStorage, path).ok());
            let provider =
                Arc::new(Provider::new(rules(issuer, &all), Box::new(environment), stored.as_deref()));
            if let Some(client) = console_client(settings).filter(|_| issuer.has_console) {
                oidc.console = Some(Arc::new(Console::new(Arc::clone(&provider), client, super::random()?)));
            }
            oidc.issuers.0.push(provider);
        }
        Ok(oidc)
    }

    /// Refreshes the keys until the node stops, or the task is aborted. No issuer waits for another one.
    pub(super) fn keep_keys(self, broker: Arc<Broker>) -> Option<AbortHandle> {
        if self.issuers.0.is_empty() {
            return None;
        }

        let refreshing = async move {
            let count = |has_succeeded: bool| {
                broker.counts().oidc_refreshes.inc();
                broker.counts().oidc_refresh_failures.inc_by(u64::from(!has_succeeded));
            };
            let each: Vec<_> = self.issuers.0.iter().map(|provider| provider.keep_keys(count)).collect();
            tokio::select! {
                () = broker.stopped() => {}
                _ = join_all(each) => {}
            }
        };
        Some(tokio::spawn(refreshing.boxed()).abort_handle())
    }
}

/// The rules for the tokens of `issuer`, which is one of `all`.
fn rules(issuer: &Issuer, all: &[Issuer]) -> tidelog_oidc::Settings {
    tidelog_oidc::Settings {
        issuer: issuer.iss.clone(),
        jwks_url: issuer.jwks_url.clone(),
        audience: issuer.audience.clone(),
        user_claim: issuer.user_claim.clone(),
        users: Namespace::among(&issuer.user_prefix, all.iter().map(|one| one.user_prefix.as_str())),
        roles_claim: issuer.roles_claim.clone(),
        roles: Namespace::among(&issuer.role_prefix, all.iter().map(|one| one.role_prefix.as_str())),
    }
}

fn console_client(settings: &Settings) -> Option<ConsoleSettings> {
    Some(ConsoleSettings {
        client_id: settings.oidc_client_id.clone()?,
        redirect_uri: format!("{}{RETURN_PATH}", settings.oidc_console_url.as_ref()?.trim_end_matches('/')),
        scopes: settings.oidc_scopes.iter().cloned().collect(),
    })
}

fn http_client(address: &str, issuer: &Issuer) -> Result<Client, ServerError> {
    // A hosted provider may need the proxy of `HTTPS_PROXY`. Plain HTTP must stay on this machine.
    let client = if address.starts_with("http:") { Client::builder().no_proxy() } else { Client::builder() };
    http::client(client.user_agent("tidelog"), address, issuer.ca.as_deref(), |reason| {
        ServerError::ProviderTls { reason }
    })
}

#[derive(Debug)]
struct NodeEnvironment {
    /// `None` if the node never calls the provider.
    client: Option<Client>,
    jwks_file: Option<PathBuf>,
    /// The full name of the key `jwks_file`.
    jwks_key: String,
    secret_file: Option<PathBuf>,
    stored: Option<PathBuf>,
    clock: SystemClock,
}

impl NodeEnvironment {
    fn new(issuer: &Issuer, settings: &Settings, folder: Option<&Path>) -> Result<Self, ServerError> {
        let secret_file = settings.oidc_secret_file.clone().filter(|_| issuer.has_console);
        for path in [&issuer.jwks_file, &secret_file].into_iter().flatten() {
            read_text(&OsStorage, path)?;
        }

        let name = issuer.name.as_ref().map(|name| format!(".{name}")).unwrap_or_default();
        Ok(Self {
            client: issuer.address().map(|address| http_client(address, issuer)).transpose()?,
            jwks_file: issuer.jwks_file.clone(),
            jwks_key: issuer.key("jwks_file"),
            secret_file,
            stored: folder.map(|folder| folder.join(format!("oidc-keys{name}.json"))),
            clock: SystemClock::default(),
        })
    }
}

impl Environment for NodeEnvironment {
    fn now(&self) -> Duration {
        Duration::from_millis(self.clock.wall().get().try_into().unwrap_or(0))
    }

    fn send(&self, Request { url, authorization, form }: Request) -> Effect<'_, Answer> {
        let Some(client) = &self.client else {
            return Box::pin(async { Err("the node has no address of this provider".to_owned()) });
        };
        let mut request = match form {
            Some(form) => {
                client.post(url).header(CONTENT_TYPE, "application/x-www-form-urlencoded").body(form)
            }
            None => client.get(url),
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
        Box::pin(read(&self.jwks_key, self.jwks_file.clone()))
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
pub(super) async fn read(key: &str, path: Option<PathBuf>) -> Result<Option<String>, String> {
    let Some(path) = path else { return Ok(None) };
    let text = tokio::task::spawn_blocking(move || read_text(&OsStorage, &path).ok()).await.ok().flatten();
    text.map(Some).ok_or_else(|| format!("the node cannot read `{key}`"))
}
