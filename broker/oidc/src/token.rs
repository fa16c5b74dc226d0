//! Parses a JSON Web Token (RFC 7519), and checks its claims.
//!
//! A token for another provider should fail with its real reason, and should cause no request for keys. So
//! issuer, audience and times are checked before the signature. That is safe, because these checks can only
//! refuse a token. The token's header never chooses where keys come from.

use std::collections::BTreeSet;
use std::time::Duration;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use jsonwebtoken::Algorithm;
use serde_json::Value;

use crate::error::{Error, quoted};
use crate::signatures::ALGORITHMS;
use crate::{Login, Settings};

const TOKEN_BYTES_MAX: usize = 48 << 10;
/// How far the clocks of provider and node may differ.
const CLOCK_ALLOWANCE: Duration = Duration::from_secs(60);
const MISSING: &str = "is missing";
/// Each logout token has this event.
const LOGOUT_EVENT: &str = "http://schemas.openid.net/event/backchannel-logout";

/// A token whose signature nobody has checked yet.
pub(crate) struct UnverifiedToken<'a> {
    pub(crate) text: &'a str,
    pub(crate) algorithm: Algorithm,
    pub(crate) key_id: Option<String>,
    pub(crate) claims: Claims,
}

/// A JSON object.
pub(crate) struct Claims(pub(crate) Value);

impl<'a> UnverifiedToken<'a> {
    pub(crate) fn parse(text: &'a str) -> Result<Self, Error> {
        let malformed = |found| Error::Malformed { found };
        if text.len() > TOKEN_BYTES_MAX {
            return Err(malformed("it has more than 48 KiB"));
        }

        let parts: Vec<&str> = text.splitn(4, '.').collect();
        let [header, claims, signature] = parts[..] else {
            return Err(malformed("it does not have three parts"));
        };
        let header = object(header).ok_or(malformed("its header is no JSON object in Base64"))?;
        let claims = object(claims).ok_or(malformed("its claims are no JSON object in Base64"))?;
        if header.get("crit").is_some() {
            return Err(malformed("its header demands an extension"));
        }

        let name = header.get("alg").and_then(Value::as_str).unwrap_or("none");
        if name.eq_ignore_ascii_case("none") || signature.is_empty() {
            return Err(Error::Algorithm { found: "unsigned".to_owned() });
        }

        let algorithm = name.parse::<Algorithm>().ok().filter(|algorithm| ALGORITHMS.contains(algorithm));
        let algorithm =
            algorithm.ok_or_else(|| Error::Algorithm { found: format!("signed with {}", quoted(name)) })?;
        check_purpose(&header, &claims)?;
        let key_id = header.get("kid").and_then(Value::as_str).map(str::to_owned);
        Ok(Self { text, algorithm, key_id, claims: Claims(claims) })
    }
}

/// A provider signs other tokens with the same keys (RFC 8725, section 3.11).
fn check_purpose(header: &Value, claims: &Value) -> Result<(), Error> {
    let kind =
        |part: &Value| part.get("typ").and_then(Value::as_str).unwrap_or_default().to_ascii_lowercase();
    let of_header = kind(header);
    let explicit = of_header.trim_start_matches("application/").strip_suffix("+jwt");

    // Keycloak names the purpose in a claim.
    if explicit.is_some_and(|name| !matches!(name, "at" | "id_token"))
        || matches!(kind(claims).as_str(), "refresh" | "offline" | "logout")
    {
        return Err(Error::claim("typ", "names another purpose than a login"));
    }
    if claims.get("events").is_some_and(|events| events.get(LOGOUT_EVENT).is_some()) {
        return Err(Error::claim("events", "announces a logout"));
    }
    if claims.get("cnf").is_some_and(|binding| !binding.is_null()) {
        return Err(Error::claim("cnf", "binds it to a key of the client, which a node cannot check"));
    }
    Ok(())
}

fn object(part: &str) -> Option<Value> {
    serde_json::from_slice(&BASE64_URL_SAFE_NO_PAD.decode(part).ok()?).ok().filter(Value::is_object)
}

impl Claims {
    /// Checks issuer, audience and times.
    pub(crate) fn check(&self, issuer: &str, audience: &str, now: Duration) -> Result<(), Error> {
        let found = self.text("iss")?;
        if found != issuer {
            return Err(Error::Issuer { found: quoted(found), expected: issuer.to_owned() });
        }

        let audiences = texts("aud", self.0.get("aud").ok_or_else(|| Error::claim("aud", MISSING))?)?;
        if !audiences.contains(&audience) {
            return Err(Error::Audience {
                found: quoted(&audiences.join(", ")),
                expected: audience.to_owned(),
            });
        }

        let late = now.saturating_sub(self.expires()?);
        if late > CLOCK_ALLOWANCE {
            return Err(Error::Expired { seconds: late.as_secs() });
        }

        let early = self.time("nbf")?.unwrap_or_default().saturating_sub(now);
        if early > CLOCK_ALLOWANCE { Err(Error::Early { seconds: early.as_secs() }) } else { Ok(()) }
    }

    pub(crate) fn login(&self, settings: &Settings, now: Duration) -> Result<Login, Error> {
        let user = settings.users.name("user", self.text(&settings.user_claim)?)?;
        // At some providers, people type their address themselves.
        let is_unverified =
            self.0.get("email_verified").is_some_and(|value| *value != true && *value != "true");
        if settings.user_claim == "email" && is_unverified {
            return Err(Error::claim("email", "is not verified"));
        }

        let claimed = settings.roles_claim.as_ref().map(|pointer| self.roles(pointer)).transpose()?;
        let roles = claimed.iter().flatten().map(|role| settings.roles.name("role", role));
        Ok(Login {
            user,
            roles: roles.collect::<Result<_, _>>()?,
            valid_for: self.expires()?.saturating_sub(now),
        })
    }

    /// A rule may deny something to a role. So roles that cannot be read never count as none.
    fn roles(&self, pointer: &str) -> Result<BTreeSet<String>, Error> {
        // Microsoft Entra may send this claim in the place of many groups.
        let is_omitted = pointer == "/groups" && self.0.get("hasgroups").is_some();
        if is_omitted || self.0.pointer(&format!("/_claim_names{pointer}")).is_some() {
            return Err(Error::claim(pointer, "only refers to another source"));
        }

        let Some(roles) = self.0.pointer(pointer).filter(|roles| !roles.is_null()) else {
            return Ok(BTreeSet::new());
        };
        Ok(texts(pointer, roles)?.into_iter().map(str::to_owned).collect())
    }

    pub(crate) fn text(&self, name: &str) -> Result<&str, Error> {
        let value = self.0.get(name).ok_or_else(|| Error::claim(name, MISSING))?;
        value
            .as_str()
            .filter(|text| !text.is_empty())
            .ok_or_else(|| Error::claim(name, "is empty, or no text"))
    }

    fn expires(&self) -> Result<Duration, Error> {
        self.time("exp")?.ok_or_else(|| Error::claim("exp", MISSING))
    }

    fn time(&self, name: &str) -> Result<Option<Duration>, Error> {
        let Some(value) = self.0.get(name) else { return Ok(None) };
        let time = value.as_f64().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
        time.map(Some).ok_or_else(|| Error::claim(name, "is no number of seconds since 1970"))
    }
}

fn texts<'a>(name: &str, value: &'a Value) -> Result<Vec<&'a str>, Error> {
    let values = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    let texts: Option<Vec<_>> = values.iter().map(Value::as_str).collect();
    texts.ok_or_else(|| Error::claim(name, "is neither a text nor a list of texts"))
}
