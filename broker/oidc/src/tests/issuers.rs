use super::*;
use crate::Issuers;

/// It is no address.
const PODS: &str = "kubernetes/serviceaccount";

/// People have key 1, and their roles have no prefix. Pods have key 2, at an address of their own.
async fn people_and_pods() -> (Issuers, World) {
    let users = |prefix| Namespace::among(prefix, ["sso.", "sso.pods."]);
    let roles = |prefix| Namespace::among(prefix, ["", "pods."]);
    let people = World::new()
        .node_with(|settings| {
            settings.users = users("sso.");
            settings.roles = roles("");
        })
        .await;

    let world = World::new();
    world.serve("https://pods.example.com/jwks", json!({ "keys": [key(2)] }));
    let pods = world
        .node_with(|settings| {
            settings.issuer = PODS.to_owned();
            settings.jwks_url = Some("https://pods.example.com/jwks".to_owned());
            settings.audience = "broker".to_owned();
            settings.users = users("sso.pods.");
            settings.roles = roles("pods.");
        })
        .await;
    (Issuers(vec![people, pods]), world)
}

fn pod_token(number: u8, claims: &Value) -> String {
    signed(number, &json!({}), &changed(json!({ "iss": PODS, "aud": "broker" }), claims))
}

#[tokio::test(start_paused = true)]
async fn each_issuer_has_its_own_keys_audience_and_names() {
    let (issuers, of_pods) = people_and_pods().await;
    let claims = json!({ "groups": ["ops"] });

    let person = issuers.verify(&token_with(&claims)).await.unwrap();
    let pod = issuers.verify(&pod_token(2, &claims)).await.unwrap();

    assert_eq!((person.user.as_str(), person.roles), ("sso.shop", ["ops".to_owned()].into()));
    assert_eq!((pod.user.as_str(), pod.roles), ("sso.pods.shop", ["pods.ops".to_owned()].into()));
    assert!(of_pods.state().requests.iter().all(|request| !request[0].contains(DISCOVERY)));
    assert_fails(issuers.verify(&pod_token(1, &claims)).await, "E2704");
    assert_fails(issuers.verify(&token_of(2)).await, "E2704");
    assert_fails(issuers.verify(&pod_token(2, &json!({ "aud": "tidelog" }))).await, "E2706");

    let expected = format!("expected `{ISSUER}` or `{PODS}`");
    assert_fails(issuers.verify(&token_with(&json!({ "iss": "other" }))).await, &expected);
}

#[tokio::test(start_paused = true)]
async fn an_issuer_with_a_shorter_prefix_cannot_name_the_users_or_roles_of_another() {
    let (issuers, _) = people_and_pods().await;

    let user = issuers.verify(&token_with(&json!({ "sub": "pods.shop" }))).await;
    let role = issuers.verify(&token_with(&json!({ "groups": ["ops", "pods.ops"] }))).await;

    assert_fails(user, "E2830 the token names the user `sso.pods.shop`");
    assert_fails(role, "E2830 the token names the role `pods.ops`");
    issuers.verify(&token_with(&json!({ "sub": "pods", "groups": ["pods"] }))).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_issuer_that_is_down_stops_only_its_own_tokens() {
    let (issuers, of_pods) = people_and_pods().await;
    of_pods.state().pages.clear();

    assert_fails(issuers.verify(&pod_token(3, &json!({}))).await, "E2710");
    issuers.verify(&token_of(1)).await.unwrap();
}
