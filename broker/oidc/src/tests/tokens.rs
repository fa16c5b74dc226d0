use super::*;

/// A key and a token that Node.js has made.
fn vector(name: &str) -> (Value, String) {
    let all: Value = serde_json::from_str(include_str!("../../testdata/vectors.json")).unwrap();
    (all[name]["key"].clone(), all[name]["token"].as_str().unwrap().to_owned())
}

async fn verify_with(listed: Value, token: &str) -> Result<Login, Error> {
    let world = World::new();
    world.publish(&[json!("no key"), json!({ "kty": "future" }), key(1), listed]);
    world.node().await.verify(token).await
}

#[tokio::test(start_paused = true)]
async fn each_algorithm_accepts_its_signature_and_no_other_claims() {
    for name in ["RS256", "PS256", "ES256", "EdDSA"] {
        let (key, token) = vector(name);
        let user = "sso.shop".to_owned();
        let roles = ["ops".to_owned()].into();
        let login = Login { user, roles, valid_for: Duration::from_secs(600) };
        assert_eq!(verify_with(key.clone(), &token).await, Ok(login), "{name}");

        let claims = |token: &str| token.split('.').nth(1).unwrap().to_owned();
        let forged = token.replace(&claims(&token), &claims(&token_with(&json!({ "sub": "admin" }))));
        assert_fails(verify_with(key, &forged).await, "E2703");
    }
}

#[tokio::test(start_paused = true)]
async fn a_key_verifies_only_what_the_provider_allows() {
    let (key, token) = vector("RS256");
    let with = async |changes: Value| verify_with(changed(key.clone(), &changes), &token).await;
    assert_fails(with(json!({ "alg": "PS256" })).await, "E2703");
    assert_fails(with(json!({ "use": "enc" })).await, "E2704");
    assert_fails(with(json!({ "key_ops": ["encrypt"] })).await, "E2704");
    let with_sign_byte = [vec![0], BASE64.decode(key["n"].as_str().unwrap()).unwrap()].concat();
    with(json!({ "alg": "RS256", "use": "sig", "n": BASE64.encode(with_sign_byte) })).await.unwrap();

    let (short, token) = vector("short");
    assert_fails(verify_with(short, &token).await, "E2703");
    let symmetric = json!({ "kty": "oct", "kid": "2", "k": BASE64.encode(pair(2).public_key()) });
    assert_fails(verify_with(symmetric, &token_of(2)).await, "E2704");
}

#[tokio::test(start_paused = true)]
async fn a_bad_token_is_refused_with_its_reason_and_without_a_request() {
    let world = World::new();
    let node = world.node().await;
    let header = |header| signed(1, &header, &json!({}));
    let claims = |claims| token_with(&claims);
    for (token, expected) in [
        ("opaque".to_owned(), "three parts"),
        (format!("{}.a.b", token_of(1)), "three parts"),
        ("a.b.c".to_owned(), "its header"),
        ("e30.W10.c".to_owned(), "its claims"),
        (claims(json!({ "x": "x".repeat(50_000) })), "48 KiB"),
        (header(json!({ "crit": ["x"] })), "an extension"),
        (header(json!({ "alg": "nOne" })), "is unsigned"),
        (format!("{}.", token_of(1).rsplit_once('.').unwrap().0), "is unsigned"),
        (header(json!({ "alg": "HS256" })), "signed with `HS256`"),
        (header(json!({ "alg": "ES256" })), "E2703"),
        (signed(2, &json!({ "kid": "1", "jwk": key(2), "jku": ISSUER }), &json!({})), "E2703"),
        (signed(2, &json!({}), &json!({ "iss": "a\nb".repeat(999) })), "the issuer `a?ba?b"),
        (claims(json!({ "iss": format!("{ISSUER}/") })), "E2705"),
        (claims(json!({ "aud": ["console", "tidelog2"] })), "the audience `console, tidelog2`"),
        (claims(json!({ "aud": [] })), "E2706"),
        (claims(json!({ "exp": NOW - 61 })), "expired 61 s ago"),
        (claims(json!({ "nbf": NOW + 61 })), "for another 61 s"),
        (claims(json!({ "iss": null })), "`iss` of the token is missing"),
        (claims(json!({ "aud": null })), "`aud` of the token is missing"),
        (claims(json!({ "exp": null })), "`exp` of the token is missing"),
        (claims(json!({ "sub": null })), "`sub` of the token is missing"),
        (claims(json!({ "sub": "" })), "is empty"),
        (claims(json!({ "exp": 1e300 })), "no number of seconds"),
        (claims(json!({ "nbf": "soon" })), "no number of seconds"),
        (claims(json!({ "groups": ["ops", 7] })), "nor a list of texts"),
        (claims(json!({ "_claim_names": { "groups": "src1" } })), "another source"),
        // Regression: this counted as no roles, and so escaped their denials.
        (claims(json!({ "hasgroups": true })), "another source"),
    ] {
        assert_fails(node.verify(&token).await, expected);
    }
    assert_eq!((world.began.elapsed(), world.requests("/keys").len()), (Duration::ZERO, 1));
}

/// Regression: logout tokens, refresh tokens and tokens that are bound to a key logged in as bearer tokens.
#[tokio::test(start_paused = true)]
async fn a_token_for_another_purpose_is_no_login() {
    let node = World::new().node().await;
    let typed = |kind: &str| signed(1, &json!({ "typ": kind }), &json!({ "typ": "Bearer" }));
    let logout = json!({ "events": { "http://schemas.openid.net/event/backchannel-logout": {} } });
    for (token, expected) in [
        (typed("logout+jwt"), "another purpose"),
        (typed("application/SecEvent+JWT"), "another purpose"),
        (token_with(&json!({ "typ": "Refresh" })), "another purpose"),
        (token_with(&logout), "a logout"),
        (token_with(&json!({ "cnf": { "jkt": "a" } })), "a key of the client"),
    ] {
        assert_fails(node.verify(&token).await, expected);
    }

    for kind in ["JWT", "at+jwt", "application/at+JWT"] {
        node.verify(&typed(kind)).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn clocks_may_differ_by_a_minute() {
    let token = token_with(&json!({ "exp": NOW - 60, "nbf": NOW + 60, "aud": ["other", "tidelog"] }));
    assert_eq!(World::new().node().await.verify(&token).await.unwrap().valid_for, Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn the_settings_choose_the_claims_for_user_and_roles() {
    let settings = |settings: &mut Settings| {
        settings.user_claim = "email".to_owned();
        settings.roles_claim = Some("/realm/roles".to_owned());
    };
    let node = World::new().node_with(settings).await;
    let claims = json!({ "email": "a@example.com", "realm": { "roles": "Sales EU" }, "groups": ["x"] });
    let login = node.verify(&token_with(&claims)).await.unwrap();
    assert_eq!((login.user.as_str(), login.roles), ("sso.a@example.com", ["Sales EU".to_owned()].into()));

    let unverified = changed(claims, &json!({ "email_verified": false }));
    assert_fails(node.verify(&token_with(&unverified)).await, "is not verified");
}

#[tokio::test(start_paused = true)]
async fn no_token_survives_a_changed_or_missing_byte() {
    let node = World::new().node().await;
    let token = token_of(1).into_bytes();
    for at in 0..token.len() {
        let mut flipped = token.clone();
        flipped[at] ^= 1;
        for damaged in [&flipped[..], &token[..at]] {
            assert!(!node.verify(std::str::from_utf8(damaged).unwrap()).await.unwrap_err().is_undecided());
        }
    }
}
