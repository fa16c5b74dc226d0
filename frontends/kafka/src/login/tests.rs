use base64::prelude::{BASE64_STANDARD, Engine as _};
use tidelog_tls::scram::{ScramHash, ScramKeys, user_keys};
use tidelog_wire::ids::ClusterId;

use super::*;
use tidelog_server::config::Security;

const HASHES: [ScramHash; 2] = [ScramHash::Sha256, ScramHash::Sha512];
const CLUSTER: ClusterId = ClusterId(7);

/// A cluster with the user `alice`, whose password is `sesame`.
fn users() -> Users<'static> {
    let stored = user_keys(CLUSTER, "alice", "sesame");
    let keys = move |user: &str, hash| (user == "alice").then(|| ScramKeys::of_user(&stored, hash)).flatten();
    Users { keys: Box::new(keys), cluster: Box::new(|| CLUSTER) }
}

fn hashing() -> PasswordHasher {
    PasswordHasher::new(HASHING_MAX, tidelog_broker::Effects::system())
}

/// What a client sends as proof that it knows `password`. Some clients write something `before` the
/// nonce.
fn last_message(hash: ScramHash, password: &str, first: &str, challenge: &str, before: &str) -> String {
    let field = |name: &str| challenge.split(',').find_map(|field| field.strip_prefix(name)).unwrap();
    let salt = BASE64_STANDARD.decode(field("s=")).unwrap();
    let client_key = hash.client_key(password, &salt, field("i=").parse().unwrap());
    let signed = format!("c=biws,r={before}{}", field("r="));
    let messages = format!("{first},{challenge},{signed}");
    let signature = hash.hmac(&hash.digest(&client_key), messages.as_bytes());
    let proof: Vec<u8> = client_key.iter().zip(signature).map(|(one, other)| one ^ other).collect();
    format!("{signed},p={}", BASE64_STANDARD.encode(proof))
}

/// Returns the node's first message, and the result.
async fn by_scram(hash: ScramHash, user: &str, password: &str) -> (String, Result<String, LoginDenial>) {
    with_nonce(hash, user, password, "").await
}

async fn with_nonce(
    hash: ScramHash,
    user: &str,
    password: &str,
    before: &str,
) -> (String, Result<String, LoginDenial>) {
    let users = users();
    let first = format!("n={user},r=client");
    let begun = Login::Chosen(Mechanism::Scram(hash));
    let next = begun.next(&users, &hashing(), 9, format!("n,,{first}").as_bytes()).await.unwrap();
    let LoginStep::Answer { login, message } = next else { panic!("{next:?}") };
    let last = last_message(hash, password, &first, &message, before);
    let result = match login.next(&users, &hashing(), 9, last.as_bytes()).await {
        Ok(LoginStep::LoggedIn { user, .. }) => Ok(user.name),
        Ok(next) => panic!("{next:?}"),
        Err(denied) => Err(denied),
    };
    (message, result)
}

#[tokio::test]
async fn only_the_right_password_logs_a_user_in() {
    for hash in HASHES {
        assert_eq!(by_scram(hash, "alice", "sesame").await.1, Ok("alice".to_owned()));
        let wrong = Err(LoginDenial::WrongPassword { user: "alice".to_owned() });
        assert_eq!(by_scram(hash, "alice", "Sesame").await.1, wrong);
        assert_eq!(by_scram(hash, "mallory", "sesame").await.1, Err(LoginDenial::UnknownUser));
    }

    let plain = async |message: &[u8]| {
        Login::Chosen(Mechanism::Plain).next(&users(), &hashing(), 9, message).await.map(|next| match next {
            LoginStep::LoggedIn { user, message } => (user.name, message),
            LoginStep::Answer { .. } => panic!("{next:?}"),
        })
    };

    assert_eq!(plain(b"\0alice\0sesame").await, Ok(("alice".to_owned(), String::new())));
    assert_eq!(plain(b"\0alice\0x").await, Err(LoginDenial::WrongPassword { user: "alice".to_owned() }));
    assert_eq!(plain(b"\0mallory\0sesame").await, Err(LoginDenial::UnknownUser));
}

/// Story: kcat could not log in, because librdkafka before 2.6.1 writes its part of the nonce twice.
#[tokio::test]
async fn a_client_may_write_its_part_of_the_nonce_twice() {
    for hash in HASHES {
        assert_eq!(with_nonce(hash, "alice", "sesame", "client").await.1, Ok("alice".to_owned()));
    }
}

/// Story: the salt of a user was the same for both hash functions, and that of an unknown user was not. So
/// two logins revealed whether a user exists.
#[tokio::test]
async fn an_unknown_user_gets_the_challenge_of_a_known_one() {
    let salts = async |user: &str| {
        let [one, other] = HASHES.map(|hash| by_scram(hash, user, "x"));
        let one = one.await.0;
        let other = other.await.0;
        assert_eq!(one, other, "{user}");
        one
    };

    let known = salts("alice").await;
    let unknown = salts("mallory").await;
    assert_eq!(salts("mallory").await, unknown, "the same each time");

    let shape = |message: &str| (message.len(), message.rsplit(',').next().map(str::to_owned));
    assert_eq!(shape(&known), shape(&unknown));
    assert_ne!(known, unknown);
    assert_ne!(salts("mallory2").await, unknown, "a salt of its own");
    let expected = BASE64_STANDARD.encode(ScramKeys::of_nobody(CLUSTER, "alice", HASHES[0]).salt);
    assert!(known.contains(&format!(",s={expected},")), "as if there were no such user");
}

#[tokio::test]
async fn a_mechanism_is_chosen_once_and_before_the_first_message() {
    let users = users();
    let offered = Mechanism::offered(Security::SaslPlaintext, false, true);
    let names: Vec<&str> = offered.iter().map(|mechanism| mechanism.name()).collect();
    assert_eq!(names, ["SCRAM-SHA-256", "SCRAM-SHA-512"], "nobody may send a password in the open");
    assert_eq!(Mechanism::offered(Security::SaslPlaintext, true, false).len(), 3);
    assert_eq!(Mechanism::offered(Security::SaslTls, false, true).len(), 4);

    let ask = |login: &Login, name: &str| {
        let request = SaslHandshakeRequest { mechanism: name.to_owned() };
        let (response, login) = login.choose(&offered, &request);
        assert_eq!(response.mechanisms, names);
        (response.error_code, login)
    };

    let (error, chosen) = ask(&Login::Begun, "SCRAM-SHA-256");
    assert_eq!(error, ErrorCode::NONE);
    let chosen = chosen.unwrap();
    for (login, name, expected) in [
        (&Login::Begun, "PLAIN", ErrorCode::UNSUPPORTED_SASL_MECHANISM),
        (&Login::Begun, "GSSAPI", ErrorCode::UNSUPPORTED_SASL_MECHANISM),
        (&chosen, "SCRAM-SHA-256", ErrorCode::ILLEGAL_SASL_STATE),
    ] {
        let (error, login) = ask(login, name);
        assert_eq!((error, login.is_err()), (expected, true));
    }

    assert_eq!(
        Login::Begun.next(&users, &hashing(), 9, b"n,,n=alice,r=x").await.err(),
        Some(LoginDenial::Malformed)
    );
}

/// Kafka's tools set the password of one mechanism at a time.
#[tokio::test]
async fn a_password_in_plain_text_works_with_the_keys_of_either_mechanism() {
    for stored in HASHES {
        let both = users();
        let keys = Box::new(move |user: &str, hash| (both.keys)(user, hash).filter(|_| hash == stored));
        let users = Users { keys, cluster: Box::new(|| CLUSTER) };
        let next = Login::Chosen(Mechanism::Plain).next(&users, &hashing(), 9, b"\0alice\0sesame").await;
        assert!(matches!(next, Ok(LoginStep::LoggedIn { .. })), "{stored:?}: {next:?}");
    }
}

/// Regression: a node that lacked a new user closed the connection after the proof, which ends a consumer of kafkajs.
#[tokio::test]
async fn a_proof_counts_for_a_user_who_arrives_after_the_challenge_with_the_same_salt() {
    for (cluster, password, expected) in
        [(CLUSTER, "sesame", Some(true)), (CLUSTER, "wrong", Some(false)), (ClusterId(8), "sesame", None)]
    {
        let nobody = Users { keys: Box::new(|_: &str, _| None), cluster: Box::new(move || cluster) };
        let begun = Login::Chosen(Mechanism::Scram(ScramHash::Sha256));
        let next = begun.next(&nobody, &hashing(), 9, b"n,,n=alice,r=client").await.unwrap();
        let LoginStep::Answer { login, message } = next else { panic!("{next:?}") };
        let last = last_message(ScramHash::Sha256, password, "n=alice,r=client", &message, "");
        let is_accepted = match login.refreshed(&users()) {
            Some(login) => Some(login.next(&users(), &hashing(), 9, last.as_bytes()).await.is_ok()),
            None => None,
        };
        assert_eq!(is_accepted, expected, "{cluster} {password}");
    }
}
