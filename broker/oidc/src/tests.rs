//! A provider in memory, with tokio's paused time.

mod console;
mod issuers;
mod keys;
mod tokens;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD as BASE64, Engine as _};
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::{Value, json};
use tokio::time::{Instant, advance};

use crate::{Answer, Effect, Environment, Error, Login, Namespace, Provider, Request, Settings};

const ISSUER: &str = "https://login.example.com";
const DISCOVERY: &str = "/.well-known/openid-configuration";
/// The time at the start of each test.
const NOW: u64 = 1_800_000_000;

#[derive(Clone, Debug)]
struct World {
    began: Instant,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    /// The answer for each path. Other requests fail.
    pages: BTreeMap<&'static str, Value>,
    /// How long an answer is under way.
    delay: Duration,
    /// Path, authorization and form of each request.
    requests: Vec<[String; 3]>,
    configured_keys: Option<String>,
    stored: Option<String>,
}

impl World {
    /// A provider with key 1.
    fn new() -> Self {
        let world = Self { began: Instant::now(), state: Arc::default() };
        world.serve(DISCOVERY, discovery());
        world.publish(&[key(1)]);
        world
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    fn serve(&self, path: &'static str, page: Value) {
        self.state().pages.insert(path, page);
    }

    fn publish(&self, keys: &[Value]) {
        self.serve("/keys", json!({ "keys": keys }));
    }

    fn requests(&self, path: &str) -> Vec<[String; 3]> {
        self.state().requests.iter().filter(|request| request[0] == path).cloned().collect()
    }

    async fn node(&self) -> Arc<Provider> {
        self.node_with(|_| {}).await
    }

    /// Starts a node, and lets it try its first fetch.
    async fn node_with(&self, change: impl FnOnce(&mut Settings)) -> Arc<Provider> {
        let mut settings = Settings {
            issuer: ISSUER.to_owned(),
            audience: "tidelog".to_owned(),
            user_claim: "sub".to_owned(),
            users: Namespace::among("sso.", []),
            roles: Namespace::among("", []),
            jwks_url: None,
            roles_claim: Some("/groups".to_owned()),
        };

        change(&mut settings);
        let node = Arc::new(Provider::new(settings, Box::new(self.clone()), self.state().stored.as_deref()));
        let task = Arc::clone(&node);
        tokio::spawn(async move { task.keep_keys(drop).await });
        tokio::task::yield_now().await;
        node
    }
}

impl Environment for World {
    fn now(&self) -> Duration {
        Duration::from_secs(NOW) + self.began.elapsed()
    }

    fn send(&self, Request { url, authorization, form }: Request) -> Effect<'_, Answer> {
        let mut state = self.state();
        let path = url.trim_start_matches(ISSUER);
        state.requests.push([path.to_owned(), authorization.unwrap_or_default(), form.unwrap_or_default()]);

        let page = state.pages.get(path).cloned();
        let delay = state.delay;
        Box::pin(async move {
            pass(delay).await;
            let page = page.ok_or("connection refused")?;
            Ok(Answer {
                status: if page.get("error").is_some() { 400 } else { 200 },
                body: page.to_string().into(),
            })
        })
    }

    fn configured_keys(&self) -> Effect<'_, Option<String>> {
        Box::pin(async { Ok(self.state().configured_keys.clone()) })
    }

    fn client_secret(&self) -> Effect<'_, Option<String>> {
        Box::pin(async { Ok(Some("a+b".to_owned())) })
    }

    fn store(&self, keys: String) -> Effect<'_, ()> {
        self.state().stored = Some(keys);
        Box::pin(async { Ok(()) })
    }
}

/// Lets virtual time pass, with every timer on the way.
async fn pass(time: Duration) {
    if !time.is_zero() {
        tokio::time::timeout(time, std::future::pending::<()>()).await.unwrap_err();
    }
}

fn discovery() -> Value {
    json!({
        "issuer": ISSUER,
        "jwks_uri": format!("{ISSUER}/keys"),
        "authorization_endpoint": format!("{ISSUER}/auth?tenant=1"),
        "token_endpoint": format!("{ISSUER}/token"),
        "userinfo_endpoint": format!("{ISSUER}/me"),
        "scopes_supported": ["openid", "offline_access", "groups"],
    })
}

fn pair(number: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[number; 32]).unwrap()
}

fn key(number: u8) -> Value {
    json!({ "kty": "OKP", "crv": "Ed25519", "kid": number.to_string(), "x": BASE64.encode(pair(number).public_key()) })
}

/// `object` with other fields. `null` removes one.
fn changed(mut object: Value, changes: &Value) -> Value {
    let fields = object.as_object_mut().unwrap();
    fields.extend(changes.as_object().unwrap().clone());
    fields.retain(|_, value| !value.is_null());
    object
}

/// A token of key `number`, with changes to a good header and to good claims.
fn signed(number: u8, header: &Value, claims: &Value) -> String {
    let header = changed(json!({ "alg": "EdDSA", "kid": number.to_string() }), header);
    let claims =
        changed(json!({ "iss": ISSUER, "aud": "tidelog", "sub": "shop", "exp": NOW + 1_000_000 }), claims);
    let message = format!("{}.{}", BASE64.encode(header.to_string()), BASE64.encode(claims.to_string()));
    format!("{message}.{}", BASE64.encode(pair(number).sign(message.as_bytes())))
}

fn token_of(number: u8) -> String {
    signed(number, &json!({}), &json!({}))
}

fn token_with(claims: &Value) -> String {
    signed(1, &json!({}), claims)
}

/// Checks that `result` is an error whose text has `expected`.
#[track_caller]
fn assert_fails<T: std::fmt::Debug>(result: Result<T, Error>, expected: &str) {
    let error = result.expect_err(expected);
    let text = error.to_string();
    assert!(text.contains(expected), "expected `{expected}` in: {text}");
    assert!(!text.contains("eyJ") && !text.contains('\n') && text.len() < 400, "{text}");
    assert_eq!(error.is_undecided(), text.contains("retry"), "{text}");
}
