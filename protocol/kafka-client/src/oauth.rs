//! Gets the token for OAUTHBEARER from a provider, by client credentials (RFC 6749, 4.4).
//!
//! The keys are those of Java's client and of librdkafka (KIP-768). The secret goes only to the configured address: with
//! TLS or on this machine, and without redirects. All connections of a process share a token for half of its life, because
//! providers limit how many they issue.

use std::error::Error;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use reqwest::header::CONTENT_TYPE;
use reqwest::redirect::Policy;
use reqwest::{Certificate, Client};
use rustls::pki_types::CertificateDer;
use serde_json::Value;
use tokio::time::Instant;
use url::{Url, form_urlencoded};

use crate::connection::Fault;
use crate::printable;
use crate::properties::{Properties, jaas_options};

const URL_KEY: &str = "sasl.oauthbearer.token.endpoint.url";
const ANSWER_MAX: Duration = Duration::from_secs(10);
const ANSWER_BYTES_MAX: usize = 256 << 10;
const SHARED_MAX: Duration = Duration::from_secs(1800);

/// The last token of each client, and until when it is used.
type Tokens = Vec<(OauthClient, String, Instant)>;
static TOKENS: Mutex<Tokens> = Mutex::new(Vec::new());

/// It has a secret, so it has no debug output.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct OauthClient {
    url: Url,
    id: String,
    secret: String,
    scope: Option<String>,
    /// Each is `NAME=VALUE`.
    extensions: Vec<String>,
    /// `None`: those of the operating system.
    authorities: Option<Vec<CertificateDer<'static>>>,
}

impl OauthClient {
    pub(crate) fn of(
        properties: &mut Properties,
        jaas: &str,
        authorities: Option<Vec<CertificateDer<'static>>>,
    ) -> Result<Self, String> {
        let is_private = |url: &Url| {
            let is_local = matches!(url.host_str(), Some("localhost" | "127.0.0.1" | "[::1]"));
            url.scheme() == "https" || url.scheme() == "http" && is_local
        };
        let url = properties.take(URL_KEY).and_then(|url| Url::parse(&url).ok()).filter(is_private);
        let url = url.ok_or_else(|| {
            format!("`{URL_KEY}` is missing or wrong: write the provider's https:// address for tokens")
        })?;

        for implied in [
            "sasl.oauthbearer.method",
            "sasl.oauthbearer.header.urlencode",
            "sasl.login.callback.handler.class",
        ] {
            properties.remove(implied);
        }

        let options = jaas_options(jaas);
        let mut value = |key: &str, option: &str| {
            let [short, long] = ["", "client.credentials."]
                .map(|part| properties.take(&format!("sasl.oauthbearer.{part}{key}")));
            short
                .or(long)
                .or_else(|| options.iter().find(|(name, _)| name == option).map(|(_, value)| value.clone()))
        };

        let missing = |key: &str| format!("the login has no `sasl.oauthbearer.{key}`: add it");
        let id = value("client.id", "clientId").ok_or_else(|| missing("client.id"))?;
        let secret = value("client.secret", "clientSecret").ok_or_else(|| missing("client.secret"))?;
        let scope = value("scope", "scope");
        let listed = value("extensions", "").unwrap_or_default();
        let of_java = options
            .iter()
            .filter_map(|(name, value)| Some(format!("{}={value}", name.strip_prefix("extension_")?)));
        let extensions =
            listed.split_terminator(',').map(|pair| pair.trim().to_owned()).chain(of_java).collect();
        Ok(Self { url, id, secret, scope, extensions, authorities })
    }

    /// The only message of the mechanism (RFC 7628).
    pub(crate) async fn message(&self) -> Result<String, Fault> {
        let shared = tokens().iter().find(|(client, ..)| client == self).map(|(_, token, _)| token.clone());
        let token = match shared {
            Some(token) => token,
            None => self.fetch().await?,
        };
        let extensions: String = self.extensions.iter().flat_map(|pair| [pair.as_str(), "\x01"]).collect();
        Ok(format!("n,,\x01auth=Bearer {token}\x01{extensions}\x01"))
    }

    /// The next login gets a new token.
    pub(crate) fn forget(&self) {
        tokens().retain(|(client, ..)| client != self);
    }

    async fn fetch(&self) -> Result<String, Fault> {
        let asked = Instant::now();
        let address = self.url.origin().ascii_serialization();
        let unreachable = |cause: String| Fault::Connection {
            address: address.clone(),
            source: std::io::Error::other(cause),
        };
        let (status, answer) = self.ask().await.map_err(|error| unreachable(cause(error)))?;
        if status == 429 || status >= 500 {
            return Err(unreachable(format!("the provider answers with status {status}")));
        }

        let Some(token) = answer.get("access_token").and_then(Value::as_str) else {
            let code = printable(answer.get("error").and_then(Value::as_str).unwrap_or("no token"));
            return Err(Fault::Token {
                address,
                cause: format!("the provider answers with status {status} and {code}"),
            });
        };

        let life = Duration::from_secs(answer.get("expires_in").and_then(Value::as_u64).unwrap_or(0));
        self.forget();
        tokens().push((self.clone(), token.to_owned(), asked + SHARED_MAX.min(life / 2)));
        Ok(token.to_owned())
    }

    async fn ask(&self) -> reqwest::Result<(u16, Value)> {
        tidelog_tls::install_provider();
        let client = Client::builder().redirect(Policy::none()).timeout(ANSWER_MAX).user_agent("tidelog");
        let client = match &self.authorities {
            _ if self.url.scheme() == "http" => client.no_proxy().tls_certs_only([]),
            Some(all) => client.tls_certs_only(all.iter().filter_map(|one| Certificate::from_der(one).ok())),
            None => client,
        };
        let encoded = |text: &str| form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>();
        let scope = self.scope.as_ref().map(|scope| format!("&scope={}", encoded(scope))).unwrap_or_default();
        let request =
            client.build()?.post(self.url.clone()).basic_auth(encoded(&self.id), Some(encoded(&self.secret)));
        let request = request.header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        let mut response = request.body(format!("grant_type=client_credentials{scope}")).send().await?;
        let mut body = Vec::new();

        while body.len() <= ANSWER_BYTES_MAX
            && let Some(chunk) = response.chunk().await?
        {
            body.extend_from_slice(&chunk);
        }
        Ok((response.status().as_u16(), serde_json::from_slice(&body).unwrap_or_default()))
    }
}

/// The tokens that are still in use.
fn tokens() -> MutexGuard<'static, Tokens> {
    let mut tokens = TOKENS.lock();
    tokens.retain(|(.., until)| Instant::now() < *until);
    tokens
}

/// The innermost cause, such as "connection refused".
fn cause(error: reqwest::Error) -> String {
    let error: &dyn Error = &error.without_url();
    printable(
        &std::iter::successors(Some(error), |&error| error.source()).last().unwrap_or(error).to_string(),
    )
}
