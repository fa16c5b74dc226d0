//! The HTTP client for the services that a node asks: a schema registry, and an OIDC provider.
//!
//! It follows no redirect, so a secret goes only to the address of its request.

use std::error::Error;
use std::path::Path;
use std::time::Duration;

use reqwest::redirect::Policy;
use reqwest::{Certificate, Client, ClientBuilder, RequestBuilder};
use tidelog_engine::storage::os::OsStorage;

use super::credentials::read_text;
use super::error::ServerError;

/// Completes the client for `url`. It trusts the authorities in `ca`, or else those of the operating system. `untrusted`
/// makes the error if there are none.
pub(super) fn client(
    client: ClientBuilder,
    url: &str,
    ca: Option<&Path>,
    untrusted: fn(String) -> ServerError,
) -> Result<Client, ServerError> {
    tidelog_tls::install_provider();
    // Requests are rare. An idle connection that a firewall has dropped would look like an outage.
    let client = client.redirect(Policy::none()).pool_idle_timeout(Duration::from_secs(1));
    let client = match ca {
        Some(path) => {
            let authorities = Certificate::from_pem_bundle(read_text(&OsStorage, path)?.as_bytes());
            let authorities = authorities.ok().filter(|authorities| !authorities.is_empty());
            let none = || untrusted(format!("{} has no certificate in PEM", path.display()));
            client.tls_certs_only(authorities.ok_or_else(none)?)
        }
        // A machine without authorities can still use plain HTTP.
        None if url.starts_with("http:") => client.tls_certs_only([]),
        None => client,
    };
    client.build().map_err(|error| untrusted(cause(error)))
}

/// Returns status and body. It stops reading once the body has more than `bytes_max`.
pub(super) async fn receive(request: RequestBuilder, bytes_max: usize) -> Result<(u16, Vec<u8>), String> {
    let mut response = request.send().await.map_err(cause)?;
    let mut body = Vec::new();
    while body.len() <= bytes_max
        && let Some(chunk) = response.chunk().await.map_err(cause)?
    {
        body.extend_from_slice(&chunk);
    }
    Ok((response.status().as_u16(), body))
}

/// The innermost cause, such as "connection refused".
fn cause(error: reqwest::Error) -> String {
    let error: &dyn Error = &error.without_url();
    std::iter::successors(Some(error), |&error| error.source()).last().unwrap_or(error).to_string()
}
