//! Gives the broker the schemas of the registry at `schemas.registry`.
//!
//! The node only sends GET requests, and only while somebody reads records. So it starts without the registry, which
//! may keep its own data in this cluster.
//!
//! The password is read for each request, so a new one needs no restart. It goes only to the configured address:
//! the client follows no redirect and uses no proxy.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use reqwest::header::ACCEPT;
use reqwest::redirect::Policy;
use reqwest::{Certificate, Client, RequestBuilder};
use tidelog_broker::{Broker, Decoded, Decoder, RecordPart, Schemas};
use tidelog_engine::storage::os::OsStorage;
use tidelog_node::runtime::{Clock as _, SystemClock};
use tidelog_schemas::{ANSWER_BYTES_MAX, Answer, Cache, Lookups, Registry};

use super::credentials::read_text;
use super::error::ServerError;
use crate::config::Settings;

/// Does nothing without `schemas.registry`.
pub(super) fn attach(broker: &Broker, settings: &Settings) -> Result<(), ServerError> {
    let Some(url) = &settings.schemas_registry else { return Ok(()) };
    let login = settings.schemas_user.clone().zip(settings.schemas_password_file.clone());
    if let Some((_, path)) = &login {
        read_text(&OsStorage, path)?;
    }
    let (client, url) = (client(url, settings.schemas_ca.as_deref())?, url.trim_end_matches('/').to_owned());
    let registry = HttpRegistry { client, url, login, clock: SystemClock::default() };
    broker.records().decode_with(Arc::new(NodeSchemas(Cache::new(registry))));
    Ok(())
}

fn client(url: &str, ca: Option<&Path>) -> Result<Client, ServerError> {
    // The HTTP client uses the cryptography of the process. The archive may have chosen it already.
    rustls::crypto::ring::default_provider().install_default().unwrap_or_default();
    // Lookups are rare. An idle connection that a firewall has dropped would look like an outage.
    let client =
        Client::builder().no_proxy().redirect(Policy::none()).pool_idle_timeout(Duration::from_secs(1));
    let client = match ca {
        Some(path) => {
            let authorities = Certificate::from_pem_bundle(read_text(&OsStorage, path)?.as_bytes());
            let authorities = authorities.ok().filter(|authorities| !authorities.is_empty());
            let reason = format!("{} has no certificate in PEM", path.display());
            client.tls_certs_only(authorities.ok_or(ServerError::RegistryTls { reason })?)
        }
        // A machine without authorities can still use plain HTTP.
        None if url.starts_with("http:") => client.tls_certs_only([]),
        None => client,
    };
    client.build().map_err(|error| ServerError::RegistryTls { reason: cause(error) })
}

/// The innermost cause, such as "connection refused".
fn cause(error: reqwest::Error) -> String {
    let error: &dyn Error = &error.without_url();
    std::iter::successors(Some(error), |&error| error.source()).last().unwrap_or(error).to_string()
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
        receive(request).await.map_err(cause)
    }

    fn now(&self) -> Duration {
        self.clock.now()
    }
}

async fn receive(request: RequestBuilder) -> reqwest::Result<Answer> {
    let mut response = request.send().await?;
    let mut body = Vec::new();
    while body.len() <= ANSWER_BYTES_MAX
        && let Some(chunk) = response.chunk().await?
    {
        body.extend_from_slice(&chunk);
    }
    Ok(Answer { status: response.status().as_u16(), body })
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
    ) -> BoxFuture<'a, Option<Decoded>> {
        Box::pin(async move {
            let lookups = match part {
                RecordPart::Key => &mut self.of_keys,
                RecordPart::Value => &mut self.of_values,
            };
            Some(match self.schemas.0.decode(bytes, header, lookups).await.transpose()? {
                Ok(tidelog_schemas::Decoded { schema, json }) => Decoded::Json { schema, json },
                Err(error) => Decoded::Failed { message: error.to_string() },
            })
        })
    }
}
