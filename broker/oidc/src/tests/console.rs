use base64::prelude::BASE64_STANDARD;
use ring::digest::{SHA256, digest};

use super::*;
use crate::{Console, ConsoleSettings, FLOW_MAX};

/// A browser that is at the provider.
struct Browser {
    world: World,
    console: Console,
    cookie: String,
    asked: BTreeMap<String, String>,
}

fn fields(form: &str) -> BTreeMap<String, String> {
    url::form_urlencoded::parse(form.as_bytes()).into_owned().collect()
}

impl Browser {
    async fn begin() -> Self {
        let world = World::new();
        let redirect_uri = "https://node/console/oidc".to_owned();
        let settings = ConsoleSettings { client_id: "console".to_owned(), redirect_uri, scopes: Vec::new() };
        let console = Console::new(world.node().await, settings, 7);
        let begun = console.begin("/console/groups", 1).await.unwrap();
        Self { world, console, cookie: begun.cookie, asked: fields(begun.address.split_once('?').unwrap().1) }
    }

    /// Returns with a code for an ID token with these changes.
    async fn finish(&self, changes: Value) -> Result<(Login, String), Error> {
        let claims =
            changed(json!({ "aud": "console", "nonce": self.asked["nonce"], "groups": ["ops"] }), &changes);
        self.world.serve("/token", json!({ "id_token": token_with(&claims), "access_token": "opaque" }));
        self.return_with(&self.cookie, "code=abc").await
    }

    async fn return_with(&self, cookie: &str, query: &str) -> Result<(Login, String), Error> {
        let query = Vec::from_iter(fields(&format!("{query}&state={}", self.asked["state"])));
        self.console.finish(cookie, &query).await
    }
}

#[tokio::test(start_paused = true)]
async fn a_code_is_exchanged_with_the_secret_and_the_verifier() {
    let browser = Browser::begin().await;
    assert_eq!([&browser.asked["scope"], &browser.asked["tenant"]], ["openid groups", "1"]);
    let (login, next) = browser.finish(json!({})).await.unwrap();
    assert_eq!((login.user.as_str(), login.roles.len(), next.as_str()), ("sso.shop", 1, "/console/groups"));

    let [_, authorization, form] = browser.world.requests("/token").remove(0);
    assert_eq!(authorization, format!("Basic {}", BASE64_STANDARD.encode("console:a%2Bb")));
    let verifier = &fields(&form)["code_verifier"];
    assert_eq!(BASE64.encode(digest(&SHA256, verifier.as_bytes())), browser.asked["code_challenge"]);
    assert!(browser.asked.values().all(|value| value != verifier));
}

#[tokio::test(start_paused = true)]
async fn only_the_browser_that_began_a_login_completes_it_within_ten_minutes() {
    let browser = Browser::begin().await;
    let other = browser.console.begin("/console/groups", 2).await.unwrap().cookie;
    for cookie in [String::new(), other, format!("{}AAAA", browser.cookie)] {
        assert_fails(browser.return_with(&cookie, "code=abc").await, "has not begun");
    }
    assert_fails(browser.return_with(&browser.cookie, "error=access_denied").await, "`access_denied`");
    advance(FLOW_MAX + Duration::from_secs(1)).await;
    assert_fails(browser.finish(json!({})).await, "has not begun");
    assert!(browser.world.requests("/token").is_empty());
}

#[tokio::test(start_paused = true)]
async fn an_id_token_belongs_to_this_login_and_this_client() {
    let browser = Browser::begin().await;
    assert_fails(browser.finish(json!({ "nonce": "old" })).await, "another login");
    assert_fails(browser.finish(json!({ "nonce": null })).await, "`nonce`");
    assert_fails(browser.finish(json!({ "aud": "tidelog" })).await, "E2706");
    assert_fails(browser.finish(json!({ "aud": ["console", "x"], "azp": "x" })).await, "another client");
}

#[tokio::test(start_paused = true)]
async fn missing_roles_come_from_userinfo_about_the_same_user() {
    let browser = Browser::begin().await;
    let without_roles = || json!({ "groups": null });
    assert_fails(browser.finish(without_roles()).await, "E2712");
    browser.world.serve("/me", json!({ "sub": "admin", "groups": ["root"] }));
    assert_fails(browser.finish(without_roles()).await, "another user");
    browser.world.serve("/me", json!({ "sub": "shop", "groups": ["sales"] }));
    assert_eq!(browser.finish(without_roles()).await.unwrap().0.roles, ["sales".to_owned()].into());
    assert_eq!(browser.world.requests("/me")[0][1], "Bearer opaque");
}
