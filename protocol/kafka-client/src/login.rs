//! The client's side of a login by SASL: PLAIN (RFC 4616), SCRAM (RFC 5802) and OAUTHBEARER (RFC 7628).
//!
//! 1. `SaslHandshake` chooses the mechanism.
//! 2. `SaslAuthenticate` carries its messages: two of SCRAM, or else one.
//!
//! With SCRAM, the broker must prove that it knows the keys of the password. It cannot ask for so few
//! iterations that guesses are cheap, or for so many that the client hangs.
//!
//! If the broker limits the session, the same steps renew it on the open connection (KIP-368).

use std::num::NonZeroU32;
use std::ops::RangeInclusive;
use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use rustix::rand::{GetRandomFlags, getrandom};
use tidelog_messages::kafka::{
    ApiKey, Request, Response, SaslAuthenticateRequest, SaslHandshakeRequest, Secret,
};
use tidelog_tls::scram::{ScramHash, ScramKeys};

use super::connection::{Connection, Fault};
use super::oauth::OauthClient;

pub(crate) const BEARER: &str = "OAUTHBEARER";
/// The lower limit is that of RFC 7677.
const ITERATIONS: RangeInclusive<u32> = 4096..=1_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mechanism {
    Plain,
    Scram(ScramHash),
}

impl Mechanism {
    pub(crate) const ALL: [Self; 3] =
        [Self::Plain, Self::Scram(ScramHash::Sha256), Self::Scram(ScramHash::Sha512)];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::Scram(ScramHash::Sha256) => "SCRAM-SHA-256",
            Self::Scram(ScramHash::Sha512) => "SCRAM-SHA-512",
        }
    }
}

pub(crate) enum Login {
    Password(Arc<Password>),
    Token(Box<OauthClient>),
}

impl Login {
    /// Logs in on a connection without a request in flight.
    pub(crate) async fn run(&self, connection: &mut Connection) -> Result<(), Fault> {
        let client = match self {
            Self::Password(password) => return Arc::clone(password).run(connection).await,
            Self::Token(client) => client,
        };
        let message = client.message().await?;
        choose(connection, BEARER).await?;

        let refusal = match authenticate(connection, message).await {
            Ok(answer) if answer.is_empty() => return Ok(()),
            // Kafka refuses with a JSON text, and without an error code.
            Ok(answer) => {
                Fault::Token { address: connection.address().to_owned(), cause: crate::printable(&answer) }
            }
            Err(refusal @ Fault::Refused { .. }) => refusal,
            Err(fault) => return Err(fault),
        };
        client.forget();
        Err(refusal)
    }
}

/// It has no debug output.
pub(crate) struct Password {
    pub(crate) mechanism: Mechanism,
    pub(crate) user: String,
    pub(crate) password: String,
}

impl Password {
    async fn run(self: Arc<Self>, connection: &mut Connection) -> Result<(), Fault> {
        choose(connection, self.mechanism.name()).await?;
        let Mechanism::Scram(hash) = self.mechanism else {
            authenticate(connection, format!("\0{}\0{}", self.user, self.password)).await?;
            return Ok(());
        };
        let mut random = [0_u8; 16];
        getrandom(&mut random, GetRandomFlags::empty()).map_err(|error| connection.failed(error.into()))?;

        let nonce = format!("{:032x}", u128::from_le_bytes(random));
        let challenge = authenticate(connection, format!("n,,{}", self.first_message(&nonce))).await?;
        // Many iterations take a second, which the other tasks of a node cannot spare.
        let answer = tokio::task::spawn_blocking(move || self.answer(hash, &nonce, &challenge)).await;
        let Some((proof, signature)) = answer.map_err(|error| connection.failed(error.into()))? else {
            let (min, max) = ITERATIONS.into_inner();
            let expected = format!("challenge with our nonce, a salt, and {min} to {max} iterations");
            return Err(connection.unproven(expected));
        };

        if authenticate(connection, proof).await?.split(',').next() != Some(signature.as_str()) {
            return Err(connection.unproven("signature that proves that it knows the user".to_owned()));
        }
        Ok(())
    }

    /// The first message of SCRAM, without its header.
    fn first_message(&self, nonce: &str) -> String {
        format!("n={},r={nonce}", self.user.replace('=', "=3D").replace(',', "=2C"))
    }

    /// The client's last message, and the one that the broker must send. `None` if the challenge is invalid.
    fn answer(&self, hash: ScramHash, nonce: &str, challenge: &str) -> Option<(String, String)> {
        let mut fields = challenge.split(',');
        let nonces = fields.next()?.strip_prefix("r=").filter(|nonces| nonces.starts_with(nonce))?;
        let salt = BASE64_STANDARD.decode(fields.next()?.strip_prefix("s=")?).ok()?;
        let iterations = fields.next()?.strip_prefix("i=")?.parse::<NonZeroU32>().ok()?;
        if !ITERATIONS.contains(&iterations.get()) {
            return None;
        }

        // `biws` is the header `n,,` in Base64.
        let unsigned = format!("c=biws,r={nonces}");
        let messages = format!("{},{challenge},{unsigned}", self.first_message(nonce));
        let keys = ScramKeys::derive(hash, &self.password, &salt, iterations);
        let client_key = hash.client_key(&self.password, &salt, iterations);
        let signature = hash.hmac(&keys.stored_key, messages.as_bytes());
        let proof: Vec<u8> = client_key.iter().zip(signature).map(|(one, other)| one ^ other).collect();
        let expected = BASE64_STANDARD.encode(hash.hmac(&keys.server_key, messages.as_bytes()));
        Some((format!("{unsigned},p={}", BASE64_STANDARD.encode(proof)), format!("v={expected}")))
    }
}

async fn choose(connection: &mut Connection, mechanism: &str) -> Result<(), Fault> {
    let request = Request::SaslHandshake(SaslHandshakeRequest { mechanism: mechanism.to_owned() });
    let Response::SaslHandshake(chosen) = connection.before_login(&request).await? else {
        unreachable!("the decoder gets the API of the request");
    };
    let offered = format!("it offers the mechanisms [{}]", chosen.mechanisms.join(", "));
    connection.check(ApiKey::SaslHandshake, chosen.error_code, Some(&offered))
}

/// Sends a message of the mechanism, and returns that of the broker.
async fn authenticate(connection: &mut Connection, message: String) -> Result<String, Fault> {
    let request = SaslAuthenticateRequest { auth_bytes: Secret(Bytes::from(message)) };
    let Response::SaslAuthenticate(response) =
        connection.before_login(&Request::SaslAuthenticate(request)).await?
    else {
        unreachable!("the decoder gets the API of the request");
    };
    connection.check(ApiKey::SaslAuthenticate, response.error_code, response.error_message.as_deref())?;
    connection.begin_session(response.session_lifetime_ms);
    Ok(String::from_utf8_lossy(&response.auth_bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The example in RFC 7677.
    #[test]
    fn scram_has_the_messages_of_the_standard_and_refuses_a_weak_or_foreign_challenge() {
        let hash = ScramHash::Sha256;
        let nonce = "rOprNGfwEbeRWgbNEkqO";
        let login = |user: &str| Password {
            mechanism: Mechanism::Scram(hash),
            user: user.to_owned(),
            password: "pencil".to_owned(),
        };
        let nonces = format!("r={nonce}%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0");
        let challenge = format!("{nonces},s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096");

        let (proof, signature) = login("user").answer(hash, nonce, &challenge).unwrap();

        assert_eq!(proof, format!("c=biws,{nonces},p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ="));
        assert_eq!(signature, "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
        for (from, to) in [("r=rOp", "r=rOq"), ("i=4096", "i=4095"), ("i=4096", "i=1000001")] {
            assert_eq!(login("user").answer(hash, nonce, &challenge.replace(from, to)), None, "{to}");
        }
        assert_eq!(login("a=,b").first_message("x"), "n=a=3D=2Cb,r=x");
    }
}
