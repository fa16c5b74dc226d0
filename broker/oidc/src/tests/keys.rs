use super::*;
use crate::is_private_url;
use crate::keys::{REFRESH_EVERY, TRUSTED_FOR};

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn the_first_token_of_a_new_key_waits_and_the_old_key_ends_with_the_regular_refresh() {
    let world = World::new();
    let node = world.node().await;
    world.publish(&[key(2)]);
    node.verify(&token_of(2)).await.unwrap();
    node.verify(&token_of(1)).await.unwrap();
    pass(REFRESH_EVERY - world.began.elapsed()).await;
    assert_fails(node.verify(&token_of(1)).await, "no key `1`");

    world.publish(&[key(3)]);
    pass(REFRESH_EVERY + SECOND).await;
    assert_fails(node.verify(&token_of(2)).await, "no key `2`");
    world.publish(&[key(3), key(4)]);
    node.verify(&signed(4, &json!({ "kid": null }), &json!({}))).await.unwrap();
}

/// Regression: the node refused all tokens until its regular refresh.
#[tokio::test(start_paused = true)]
async fn a_new_key_with_the_old_id_is_fetched_after_its_first_token() {
    let world = World::new();
    let node = world.node().await;
    let old_id = json!({ "kid": "1" });
    world.publish(&[changed(key(2), &old_id)]);
    let token = signed(2, &old_id, &json!({}));
    assert_fails(node.verify(&token).await, "E2703");
    pass(6 * SECOND).await;
    node.verify(&token).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn keys_that_were_under_way_before_a_token_do_not_refuse_it() {
    let world = World::new();
    world.state().delay = SECOND / 2;
    let node = world.node().await;
    pass(SECOND * 3 / 4).await;
    world.publish(&[key(2)]);
    node.verify(&token_of(2)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn forged_tokens_cause_one_fetch_in_five_seconds() {
    let world = World::new();
    let node = world.node().await;
    let mut logins = tokio::task::JoinSet::new();
    for number in 2..100 {
        let node = Arc::clone(&node);
        logins.spawn(async move { assert_fails(node.verify(&token_of(number)).await, "E2704") });
        pass(SECOND / 10).await;
    }

    logins.join_all().await;
    assert_eq!(world.requests("/keys").len(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_restarted_node_trusts_its_stored_keys_for_a_day_and_then_cannot_decide() {
    let world = World::new();
    world.node().await;
    world.state().pages.remove(DISCOVERY);
    advance(TRUSTED_FOR - 60 * SECOND).await;

    let node = world.node().await;
    node.verify(&token_of(1)).await.unwrap();
    assert!(node.has_keys().await && node.status().failure.is_some());
    assert_fails(node.verify(&token_of(2)).await, "connection refused");
    assert!(!world.node_with(|settings| settings.issuer.push_str("/other")).await.has_keys().await);

    pass(60 * SECOND).await;
    assert!(!node.has_keys().await);
    assert_fails(node.verify(&token_of(1)).await, "E2710");

    world.serve(DISCOVERY, discovery());
    node.verify(&token_of(1)).await.unwrap();
    assert_eq!(node.status().failure, None);
}

#[tokio::test(start_paused = true)]
async fn a_provider_that_misbehaves_gives_no_keys_and_refuses_no_token() {
    let document = |changes| changed(discovery(), &changes);
    for (path, page, expected) in [
        (DISCOVERY, document(json!({ "issuer": "https://other" })), "calls itself `https://other`"),
        (DISCOVERY, document(json!({ "jwks_uri": "http://login.example.com/keys" })), "with TLS"),
        (DISCOVERY, document(json!({ "token_endpoint": "http://127.0.0.1/token" })), "with TLS"),
        ("/keys", json!({ "error": "busy" }), "status 400 and `busy`"),
        ("/keys", json!("<html>"), "JSON of OpenID Connect"),
        ("/keys", json!({ "keys": [] }), "has no key for"),
        ("/keys", json!({ "keys": [key(1), "x".repeat(1 << 20)] }), "more than"),
    ] {
        let world = World::new();
        world.serve(path, page);
        assert_fails(world.node().await.verify(&token_of(1)).await, expected);
    }

    let silent = World::new();
    silent.state().delay = TRUSTED_FOR;
    assert_fails(silent.node().await.verify(&token_of(1)).await, "no answer within");
}

#[tokio::test(start_paused = true)]
async fn a_file_replaces_the_provider_and_damaged_stored_keys_are_ignored() {
    let world = World::new();
    world.state().stored = Some("{\"issuer\"".to_owned());
    world.state().configured_keys = Some(json!({ "keys": [key(2)] }).to_string());
    let node = world.node().await;
    node.verify(&token_of(2)).await.unwrap();
    assert_fails(node.verify(&token_of(1)).await, "E2704");
    assert!(world.state().requests.is_empty());
}

/// Regression: the keys of a replaced address still signed tokens for 5 minutes.
#[tokio::test(start_paused = true)]
async fn another_address_of_the_keys_ends_the_stored_ones() {
    let world = World::new();
    world.node().await.verify(&token_of(1)).await.unwrap();
    world.serve("/new-keys", json!({ "keys": [key(2)] }));

    let node = world.node_with(|settings| settings.jwks_url = Some(format!("{ISSUER}/new-keys"))).await;
    node.verify(&token_of(2)).await.unwrap();
    assert_fails(node.verify(&token_of(1)).await, "E2704");
}

#[test]
fn only_this_machine_needs_no_tls() {
    for url in ["https://a.example/b", "http://localhost:1", "http://127.0.0.2", "http://[::1]:1"] {
        assert!(is_private_url(url), "{url}");
    }
    for url in
        ["http://a.example", "http://localhost.example", "https://a:b@c", "file:///a", " https://a", "a"]
    {
        assert!(!is_private_url(url), "{url}");
    }
}
