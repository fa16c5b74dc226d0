//! Logs a browser in to the web console through an OpenID Connect provider. It uses the authorization code flow
//! with PKCE (OpenID Connect Core 3.1, RFC 7636).
//!
//! Anybody can begin a login, so a node must not store anything for a visitor. Instead the browser keeps the
//! state in a cookie:
//!
//! 1. [`Console::begin`] gives the browser the cookie, and sends the browser to the provider. The cookie has
//!    a time, a random number and the page to return to.
//! 2. `state`, `nonce` and the PKCE verifier are HMACs of that cookie, with a key that only this process has.
//!    So the node can compute them again, and `state` is the signature of the cookie.
//! 3. [`Console::finish`] exchanges the code for an ID token, whose audience is the client id. If the token
//!    lacks the user or the roles, the node asks the provider's `userinfo`. The node keeps no token.

use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD as BASE64, Engine as _};
use ring::{digest, hmac};
use serde::Deserialize;
use serde_json::{Map, Value};
use tokio::sync::Mutex;
use tokio::time::Instant;
use url::{Url, form_urlencoded};

use crate::error::{Error, quoted};
use crate::http::{Discovery, Request, in_time};
use crate::token::{Claims, UnverifiedToken};
use crate::{Login, Provider};

/// Longest time for a login at the provider.
pub const FLOW_MAX: Duration = Duration::from_secs(600);
/// Visitors cause at most one request for the discovery document in this time.
const DISCOVERY_KEPT: Duration = Duration::from_secs(5);
/// Without configured scopes, the console asks for those of these that the provider lists.
const USUAL_SCOPES: [&str; 3] = ["profile", "email", "groups"];

/// The client that the provider has for the console.
#[derive(Clone, Debug)]
pub struct ConsoleSettings {
    /// Its id.
    pub client_id: String,
    /// Where the provider sends the browser back.
    pub redirect_uri: String,
    /// The scopes beside `openid`. Empty: the usual ones.
    pub scopes: Vec<String>,
}

type DiscoveryResult = Result<Arc<Discovery>, String>;

/// The logins of browsers at one node.
#[derive(Debug)]
pub struct Console {
    provider: Arc<Provider>,
    settings: ConsoleSettings,
    key: hmac::Key,
    discovery: Mutex<Option<(Instant, DiscoveryResult)>>,
}

/// The redirect and the cookie with which a browser goes to the provider.
pub struct LoginRedirect {
    /// The provider's page for the login.
    pub address: String,
    /// The value of a cookie, which [`Console::finish`] needs.
    pub cookie: String,
}

#[derive(Deserialize)]
struct Tokens {
    id_token: String,
    access_token: String,
}

impl Console {
    /// `key` must be random and secret.
    #[must_use]
    pub fn new(provider: Arc<Provider>, settings: ConsoleSettings, key: u128) -> Self {
        let key = hmac::Key::new(hmac::HMAC_SHA256, &key.to_le_bytes());
        Self { provider, settings, key, discovery: Mutex::default() }
    }

    /// Where the provider sends the browser back.
    #[must_use]
    pub fn redirect_uri(&self) -> &str {
        &self.settings.redirect_uri
    }

    /// Begins a login that leads to the page `next`. `random` must be different in each login.
    pub async fn begin(&self, next: &str, random: u128) -> Result<LoginRedirect, Error> {
        let discovery = self.discover().await?;
        let address = discovery.authorization_endpoint.as_ref().and_then(|url| Url::parse(url).ok());
        let mut address = address.ok_or_else(|| failed("it has no `authorization_endpoint`".to_owned()))?;
        let cookie =
            format!("{}.{random:032x}.{}", self.provider.environment.now().as_secs(), BASE64.encode(next));
        let mut scopes = vec!["openid"];
        scopes.extend(self.settings.scopes.iter().map(String::as_str).filter(|scope| *scope != "openid"));
        if self.settings.scopes.is_empty() {
            let listed = discovery.scopes_supported.iter().flatten().map(String::as_str);
            scopes.extend(listed.filter(|scope| USUAL_SCOPES.contains(scope)));
        }

        let challenge = digest::digest(&digest::SHA256, self.derive("verifier", &cookie).as_bytes());
        address
            .query_pairs_mut()
            .append_pair("response_type", "code")
            .append_pair("client_id", &self.settings.client_id)
            .append_pair("redirect_uri", &self.settings.redirect_uri)
            .append_pair("scope", &scopes.join(" "))
            .append_pair("state", &self.derive("state", &cookie))
            .append_pair("nonce", &self.derive("nonce", &cookie))
            .append_pair("code_challenge", &BASE64.encode(challenge))
            .append_pair("code_challenge_method", "S256");
        Ok(LoginRedirect { address: address.into(), cookie })
    }

    /// Completes the login of a browser that returns with this `query`. Also returns the page `next`.
    pub async fn finish(&self, cookie: &str, query: &[(String, String)]) -> Result<(Login, String), Error> {
        let field =
            |name: &str| query.iter().find(|(found, _)| found == name).map(|(_, value)| value.as_str());
        let next = field("state").and_then(|state| self.next_page(cookie, state));
        let next = next.ok_or_else(|| {
            refused("this browser has not begun it at this node within the last 10 minutes")
        })?;
        let no_code = || {
            refused(&format!("the provider answers {}", quoted(field("error").unwrap_or("without a code"))))
        };
        let code = field("code").ok_or_else(no_code)?;
        let discovery = self.discover().await?;
        let tokens = self.exchange(&discovery, cookie, code).await.map_err(failed)?;
        let id_token = UnverifiedToken::parse(&tokens.id_token)?;
        let mut claims = self.provider.claims(id_token, &self.settings.client_id).await?;

        if claims.text("nonce")? != self.derive("nonce", cookie) {
            return Err(refused("the ID token belongs to another login"));
        }
        if claims.0.get("azp").is_some_and(|client| *client != self.settings.client_id) {
            return Err(refused("the ID token belongs to another client"));
        }

        self.complete(&discovery, &mut claims, &tokens.access_token).await?;
        Ok((claims.login(&self.provider.settings, self.provider.environment.now())?, next))
    }

    /// The page in the cookie, if that is ours, fresh, and belongs to `state`.
    fn next_page(&self, cookie: &str, state: &str) -> Option<String> {
        hmac::verify(&self.key, format!("state {cookie}").as_bytes(), &BASE64.decode(state).ok()?).ok()?;
        let mut parts = cookie.split('.');
        let age = self.provider.environment.now().abs_diff(Duration::from_secs(parts.next()?.parse().ok()?));
        String::from_utf8(BASE64.decode(parts.nth(1)?).ok()?).ok().filter(|_| age <= FLOW_MAX)
    }

    fn derive(&self, purpose: &str, cookie: &str) -> String {
        BASE64.encode(hmac::sign(&self.key, format!("{purpose} {cookie}").as_bytes()))
    }

    async fn exchange(&self, discovery: &Discovery, cookie: &str, code: &str) -> Result<Tokens, String> {
        let environment = &*self.provider.environment;
        let client = &self.settings.client_id;
        let url = discovery.token_endpoint.clone().ok_or("it has no `token_endpoint`")?;
        // RFC 6749, 2.3.1 encodes both parts once more than basic logins do.
        let encoded = |text: &str| form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>();
        let basic =
            |secret: String| BASE64_STANDARD.encode(format!("{}:{}", encoded(client), encoded(&secret)));
        let authorization =
            in_time(environment.client_secret()).await?.map(|secret| format!("Basic {}", basic(secret)));
        let form = form_urlencoded::Serializer::new(String::new())
            .append_pair("grant_type", "authorization_code")
            .append_pair("code", code)
            .append_pair("redirect_uri", &self.settings.redirect_uri)
            .append_pair("code_verifier", &self.derive("verifier", cookie))
            .extend_pairs(authorization.is_none().then_some(("client_id", client)))
            .finish();
        Request { url, authorization, form: Some(form) }.send(environment).await
    }

    /// Adds the claims of `userinfo` if the ID token lacks the user or the roles.
    async fn complete(
        &self,
        discovery: &Discovery,
        claims: &mut Claims,
        access_token: &str,
    ) -> Result<(), Error> {
        let settings = &self.provider.settings;
        let is_complete = claims.0.get(&settings.user_claim).is_some()
            && settings.roles_claim.as_ref().is_none_or(|roles| claims.0.pointer(roles).is_some());
        let Some(url) = discovery.userinfo_endpoint.clone().filter(|_| !is_complete) else { return Ok(()) };
        let request = Request { authorization: Some(format!("Bearer {access_token}")), ..Request::get(url) };
        let mut more: Map<String, Value> = request.send(&*self.provider.environment).await.map_err(failed)?;
        if more.get("sub").and_then(Value::as_str) != Some(claims.text("sub")?) {
            return Err(refused("`userinfo` describes another user than the ID token"));
        }
        if let Some(claims) = claims.0.as_object_mut() {
            // The signed claims win.
            more.append(claims);
            *claims = more;
        }
        Ok(())
    }

    async fn discover(&self) -> Result<Arc<Discovery>, Error> {
        let mut last = self.discovery.lock().await;
        if let Some((_, found)) = last.as_ref().filter(|(at, _)| at.elapsed() < DISCOVERY_KEPT) {
            return found.clone().map_err(failed);
        }

        let found =
            Discovery::fetch(&*self.provider.environment, &self.provider.settings.issuer).await.map(Arc::new);
        *last = Some((Instant::now(), found.clone()));
        found.map_err(failed)
    }
}

fn refused(found: &str) -> Error {
    Error::Flow { found: found.to_owned() }
}

const fn failed(cause: String) -> Error {
    Error::Exchange { cause }
}
