//! SCRAM, the login in which a client proves that it knows a password without sending it (RFC 5802).
//!
//! ```text
//! client: n,,n=USER,r=NONCE                       1. ClientFirst::parse
//! node:   r=NONCE+MORE,s=SALT,i=ITERATIONS        2. ClientFirst::challenge
//! client: c=biws,r=NONCE+MORE,p=PROOF             3. Challenge::check
//! node:   v=SIGNATURE
//! ```
//! Both sides mix random bytes into the messages, so a recorded login cannot be repeated. The
//! signature proves to the client that the node knows the user, too.
//!
//! Each step is a type, so steps cannot be left out. There is no channel binding, because
//! no Kafka client uses it.
//!
//! Not here: the keys of a user (`tidelog_tls::scram`), and unknown users (`access/authentication.rs` of the broker).

use base64::prelude::{BASE64_STANDARD, Engine as _};
use tidelog_tls::scram::ScramKeys;

use super::LoginDenial;

/// The client's first message.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ClientFirst {
    pub(super) user: String,
    /// The part about channel binding. The client repeats it in its next message.
    header: String,
    /// The message without that part.
    bare: String,
    nonce: String,
}

/// The node's first message has been sent.
#[derive(Clone, Debug)]
pub(super) struct Challenge {
    pub(super) keys: ScramKeys,
    /// All messages so far, as both sides sign them.
    messages: String,
    header: String,
    nonce: String,
}

impl ClientFirst {
    pub(super) fn parse(message: &[u8]) -> Result<Self, LoginDenial> {
        let text = std::str::from_utf8(message).map_err(|_| LoginDenial::Malformed)?;
        // The header is `n,,` or `y,,`, with the user between the commas if the client repeats it.
        let mut parts = text.splitn(3, ',');
        let flag = parts.next();
        let identity = parts.next();
        let bare = parts.next();
        let (Some("n" | "y"), Some(identity), Some(bare)) = (flag, identity, bare) else {
            return Err(LoginDenial::Malformed);
        };
        let mut fields = bare.split(',');
        let user = value(fields.next(), "n=").and_then(unescape).ok_or(LoginDenial::Malformed)?;
        let nonce =
            value(fields.next(), "r=").filter(|nonce| !nonce.is_empty()).ok_or(LoginDenial::Malformed)?;

        if !identity.is_empty() && value(Some(identity), "a=").and_then(unescape).as_ref() != Some(&user) {
            return Err(LoginDenial::OtherIdentity);
        }

        let header = text.strip_suffix(bare).unwrap_or_default().to_owned();
        Ok(Self { nonce: nonce.to_owned(), header, bare: bare.to_owned(), user })
    }

    /// Returns the node's first message. `random` must be different in each login.
    pub(super) fn challenge(self, keys: ScramKeys, random: &str) -> (Challenge, String) {
        let nonce = format!("{}{random}", self.nonce);
        let salt = BASE64_STANDARD.encode(&keys.salt);
        let message = format!("r={nonce},s={salt},i={}", keys.iterations);
        let messages = format!("{},{message}", self.bare);
        (Challenge { keys, messages, header: self.header, nonce }, message)
    }
}

impl Challenge {
    /// Checks the client's proof. Returns the node's last message, or `None` if the password is wrong.
    pub(super) fn check(&self, message: &[u8]) -> Result<Option<String>, LoginDenial> {
        let text = std::str::from_utf8(message).map_err(|_| LoginDenial::Malformed)?;
        let (signed, proof) = text.rsplit_once(",p=").ok_or(LoginDenial::Malformed)?;
        let proof = BASE64_STANDARD.decode(proof).map_err(|_| LoginDenial::Malformed)?;
        let mut fields = signed.split(',');
        let binding = value(fields.next(), "c=").and_then(|binding| BASE64_STANDARD.decode(binding).ok());

        // librdkafka before 2.6.1 writes its own part of the nonce twice. The end of the nonce proves
        // that the client answers this login.
        let is_answer = value(fields.next(), "r=").is_some_and(|nonce| nonce.ends_with(&self.nonce));
        if binding.as_deref() != Some(self.header.as_bytes()) || !is_answer {
            return Err(LoginDenial::Malformed);
        }

        let messages = format!("{},{signed}", self.messages);
        let sign = |key: &[u8]| self.keys.hash.hmac(key, messages.as_bytes());
        let signature = sign(&self.keys.stored_key);
        if proof.len() != signature.len() {
            return Err(LoginDenial::Malformed);
        }

        let client_key: Vec<u8> = proof.iter().zip(signature).map(|(one, other)| one ^ other).collect();
        let is_right = self.keys.is_client_key(&client_key);
        Ok(is_right.then(|| format!("v={}", BASE64_STANDARD.encode(sign(&self.keys.server_key)))))
    }
}

/// The value of a field with this name.
fn value<'a>(field: Option<&'a str>, name: &str) -> Option<&'a str> {
    field?.strip_prefix(name)
}

/// Names write `,` as `=2C` and `=` as `=3D`.
fn unescape(name: &str) -> Option<String> {
    let mut parts = name.split('=');
    let mut text = parts.next()?.to_owned();
    for part in parts {
        let (letter, rest) = match (part.strip_prefix("2C"), part.strip_prefix("3D")) {
            (Some(rest), _) => (',', rest),
            (None, Some(rest)) => ('=', rest),
            (None, None) => return None,
        };
        text.push(letter);
        text.push_str(rest);
    }
    (!text.is_empty()).then_some(text)
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use proptest::prelude::*;
    use tidelog_tls::scram::ScramHash;

    use super::*;

    const FIRST: &[u8] = b"n,,n=user,r=rOprNGfwEbeRWgbNEkqO";
    const MORE: &str = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
    const FINAL: &str = "c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,\
                         p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";

    fn challenge(password: &str) -> (Challenge, String) {
        let salt = BASE64_STANDARD.decode("W22ZaJ0SNY7soEsUEjb6gQ==").unwrap();
        let rounds = NonZeroU32::new(4096).unwrap();
        let keys = ScramKeys::derive(ScramHash::Sha256, password, &salt, rounds);
        ClientFirst::parse(FIRST).unwrap().challenge(keys, MORE)
    }

    /// The example in RFC 7677.
    #[test]
    fn a_login_has_the_messages_of_the_standard() {
        let (login, message) = challenge("pencil");
        let expected =
            "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096";
        assert_eq!(message, expected);
        let last = login.check(FINAL.as_bytes()).unwrap().unwrap();
        assert_eq!(last, "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
    }

    #[test]
    fn a_wrong_proof_or_a_changed_message_is_denied() {
        assert_eq!(challenge("pen").0.check(FINAL.as_bytes()), Ok(None));
        let (login, _) = challenge("pencil");
        for (from, to, expected) in [
            ("p=d", "p=e", Ok(None)),
            ("$k0,p", "$k0,x=1,p", Ok(None)),
            ("c=biws", "c=eSws", Err(LoginDenial::Malformed)),
            ("r=rOp", "r=rOq", Err(LoginDenial::Malformed)),
            (",p=", ",q=", Err(LoginDenial::Malformed)),
            ("dVQ=", "", Err(LoginDenial::Malformed)),
        ] {
            assert_eq!(login.check(FINAL.replace(from, to).as_bytes()), expected, "{from} {to}");
        }
    }

    #[test]
    fn the_first_message_names_the_user() {
        let user = |text: &str| ClientFirst::parse(text.as_bytes()).map(|first| first.user);
        assert_eq!(user("y,a=a=2Cb,n=a=2Cb,r=x,e=1"), Ok("a,b".to_owned()));
        assert_eq!(user("n,,n=3D=3D,r=x"), Ok("3D=".to_owned()));
        assert_eq!(user("n,a=root,n=guest,r=x"), Err(LoginDenial::OtherIdentity));
        for wrong in
            ["", "n,,", "n,,n=a", "n,,n=,r=x", "n,,n=a,r=", "n,,m=1,n=a,r=x", "n,,n=a=2,r=x", "p=t,,n=a,r=x"]
        {
            assert_eq!(user(wrong), Err(LoginDenial::Malformed), "{wrong}");
        }
    }

    proptest! {
        #[test]
        fn no_message_makes_a_step_panic(message in proptest::collection::vec(any::<u8>(), 0..100), text in "[a-z=,]{0,40}") {
            let (login, _) = challenge("pencil");
            for message in [&message[..], text.as_bytes()] {
                let _first = ClientFirst::parse(message);
                prop_assert!(!matches!(login.check(message), Ok(Some(_))));
            }
        }
    }
}
