//! Gives the broker the schemas of the registry at `schemas.registry`.
//!
//! The node only sends GET requests, and only while somebody reads records or changes the address. So it starts without the registry, which
//! may keep its own data in this cluster.
//!
//! The password is read for each request, so a new one needs no restart. It goes only to the configured address:
//! the client follows no redirect and uses no proxy.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use reqwest::Client;
use reqwest::header::ACCEPT;
use tidelog_broker::{Broker, DecodedPart, Decoder, RecordPart, Schemas};
use tidelog_engine::storage::os::OsStorage;
use tidelog_node::runtime::{Clock as _, SystemClock};
use tidelog_schemas::{ANSWER_BYTES_MAX, Answer, Cache, Lookups, Registry};
use tidelog_wire::codes::ErrorText;

use super::credentials::read_text;
use super::error::ServerError;
use super::http;
use super::services::text;
use crate::config::Settings;

/// Longest wait for the registry in a trial.
const TRIAL_MAX: Duration = Duration::from_secs(10);

/// Lets the broker use the registry of these settings, or none.
pub(super) fn attach(broker: &Broker, settings: &Settings) -> Result<(), ServerError> {
    let schemas = |registry| -> Arc<dyn Schemas> { Arc::new(NodeSchemas(Cache::new(registry))) };
    broker.records().decode_with(registry(settings)?.map(schemas));
    Ok(())
}

/// Asks for the first schema, as a search would. A registry without that schema passes too.
pub(super) async fn try_registry(settings: &Settings) -> Result<(), String> {
    let Some(registry) = registry(settings).map_err(text)? else { return Ok(()) };
    let failed = |cause| format!("it gets no schemas from {}: {cause}", registry.url);
    let Answer { status, body } = registry.get("/schemas/ids/1", TRIAL_MAX).await.map_err(failed)?;
    let is_json = body.trim_ascii_start().starts_with(b"{");
    match status {
        200 | 404 if is_json => Ok(()),
        401 | 403 => {
            Err(failed(format!("status {status}; check `schemas.user` and `schemas.password_file`")))
        }
        _ => Err(failed(format!("status {status}, expected the JSON of a schema registry"))),
    }
}

fn registry(settings: &Settings) -> Result<Option<HttpRegistry>, ServerError> {
    let Some(url) = &settings.schemas_registry else { return Ok(None) };
    let login = settings.schemas_user.clone().zip(settings.schemas_password_file.clone());
    if let Some((_, path)) = &login {
        read_text(&OsStorage, path)?;
    }

    let untrusted = |reason| ServerError::RegistryTls { reason };
    let client = http::client(Client::builder().no_proxy(), url, settings.schemas_ca.as_deref(), untrusted)?;
    let url = url.trim_end_matches('/').to_owned();
    Ok(Some(HttpRegistry { client, url, login, clock: SystemClock::default() }))
}

#[derive(Debug)]
struct HttpRegistry {
    client: Client,
    url: String,
    /// The user, and the file with the password.
    login: Option<(String, PathBuf)>,
    clock: SystemClock,
}

impl Registry for HttpRegistry {
    async fn get(&self, path: &str, within: Duration) -> Result<Answer, String> {
        let request = self.client.get(format!("{}{path}", self.url)).timeout(within);
        let mut request = request.header(ACCEPT, "application/vnd.schemaregistry.v1+json, application/json");
        if let Some((user, path)) = &self.login {
            let password =
                read_text(&OsStorage, path).map_err(|_| "the node cannot read `schemas.password_file`")?;
            request = request.basic_auth(user, password.lines().next());
        }
        http::receive(request, ANSWER_BYTES_MAX).await.map(|(status, body)| Answer { status, body })
    }

    fn now(&self) -> Duration {
        self.clock.now()
    }
}

#[derive(Debug)]
struct NodeSchemas(Cache<HttpRegistry>);

impl Schemas for NodeSchemas {
    fn decoder(self: Arc<Self>) -> Box<dyn Decoder> {
        Box::new(PageDecoder { schemas: self, of_keys: Lookups::default(), of_values: Lookups::default() })
    }
}

/// Binary keys must not use up the lookups of their values.
struct PageDecoder {
    schemas: Arc<NodeSchemas>,
    of_keys: Lookups,
    of_values: Lookups,
}

impl Decoder for PageDecoder {
    fn decode<'a>(
        &'a mut self,
        part: RecordPart,
        bytes: &'a [u8],
        header: Option<&'a [u8]>,
    ) -> BoxFuture<'a, Option<DecodedPart>> {
        Box::pin(async move {
            let lookups = match part {
                RecordPart::Key => &mut self.of_keys,
                RecordPart::Value => &mut self.of_values,
            };
            Some(match self.schemas.0.decode(bytes, header, lookups).await.transpose()? {
                Ok(tidelog_schemas::DecodedJson { schema, json }) => DecodedPart::Json { schema, json },
                Err(error) => DecodedPart::Failed(ErrorText::of(&error)),
            })
        })
    }
}
