//! Sends requests to an OpenID Connect provider, and reads its discovery document.
//!
//! These requests carry secrets, and their answers decide who may log in. So each request uses TLS, or stays
//! on this machine. The duration of a request and the size of its answer have limits. An answer may contain a
//! token, so an error quotes only the code of an OAuth error.

use std::time::Duration;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use url::{Host, Url};

use crate::error::quoted;
use crate::{Effect, Environment};

/// Largest answer of a provider.
pub const ANSWER_BYTES_MAX: usize = 1 << 20;
const EFFECT_MAX: Duration = Duration::from_secs(5);

/// A request for JSON. It may have secrets, so it has no debug output.
pub struct Request {
    /// Where it goes.
    pub url: String,
    /// The value of the header `Authorization`.
    pub authorization: Option<String>,
    /// The body of a POST, as `application/x-www-form-urlencoded`. `None` for a GET.
    pub form: Option<String>,
}

/// The answer to a [`Request`].
pub struct Answer {
    /// The status of HTTP.
    pub status: u16,
    /// Its bytes.
    pub body: Vec<u8>,
}

/// The parts of a discovery document that logins need.
#[derive(Debug, Deserialize)]
pub(crate) struct Discovery {
    issuer: String,
    pub(crate) jwks_uri: String,
    pub(crate) authorization_endpoint: Option<String>,
    pub(crate) token_endpoint: Option<String>,
    pub(crate) userinfo_endpoint: Option<String>,
    pub(crate) scopes_supported: Option<Vec<String>>,
}

/// Whether a URL has TLS or names this machine, and has no password.
#[must_use]
pub fn is_private_url(text: &str) -> bool {
    let Ok(url) = Url::parse(text) else { return false };
    let is_local = url.host().is_some_and(|host| match host {
        Host::Domain(name) => name == "localhost",
        Host::Ipv4(address) => address.is_loopback(),
        Host::Ipv6(address) => address.is_loopback(),
    });
    let is_plain = url.username().is_empty()
        && url.password().is_none()
        && text.bytes().all(|byte| byte.is_ascii_graphic());
    is_plain && (url.scheme() == "https" || url.scheme() == "http" && is_local)
}

impl Discovery {
    pub(crate) async fn fetch(environment: &dyn Environment, issuer: &str) -> Result<Self, String> {
        let url = format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'));
        let found: Self = Request::get(url).send(environment).await?;
        if found.issuer != issuer {
            return Err(format!("it calls itself {}, but its `issuer` is `{issuer}`", quoted(&found.issuer)));
        }

        // A provider on another machine must not send the node to a local port without TLS.
        let is_safe =
            |url: &&String| is_private_url(url) && (url.starts_with("https:") || issuer.starts_with("http:"));
        let others = [&found.authorization_endpoint, &found.token_endpoint, &found.userinfo_endpoint];
        if let Some(url) = others.into_iter().flatten().chain([&found.jwks_uri]).find(|url| !is_safe(url)) {
            return Err(format!(
                "its discovery document names {}, expected an address with TLS",
                quoted(url)
            ));
        }
        Ok(found)
    }
}

impl Request {
    pub(crate) const fn get(url: String) -> Self {
        Self { url, authorization: None, form: None }
    }

    pub(crate) async fn send<T: DeserializeOwned>(self, environment: &dyn Environment) -> Result<T, String> {
        let url = quoted(&self.url);
        let Answer { status, body } =
            in_time(environment.send(self)).await.map_err(|cause| format!("{url}: {cause}"))?;
        if body.len() > ANSWER_BYTES_MAX {
            return Err(format!("{url} answers with more than {ANSWER_BYTES_MAX} bytes"));
        }
        if status != 200 {
            let answer: Value = serde_json::from_slice(&body).unwrap_or_default();
            let code =
                answer.get("error").and_then(Value::as_str).map(|code| format!(" and {}", quoted(code)));
            return Err(format!("{url} answers with status {status}{}", code.unwrap_or_default()));
        }

        serde_json::from_slice(&body)
            .map_err(|_| format!("{url} does not answer with the JSON of OpenID Connect"))
    }
}

pub(crate) async fn in_time<T>(effect: Effect<'_, T>) -> Result<T, String> {
    let late = |_| Err(format!("no answer within {} s", EFFECT_MAX.as_secs()));
    tokio::time::timeout(EFFECT_MAX, effect).await.unwrap_or_else(late)
}
