//! A program should need one string from its environment to reach a cluster.
//!
//! | URL | the client proves itself with |
//! |---|---|
//! | `tidelog://USER:PASSWORD@HOST:PORT?ca=FILE` | a password |
//! | `tidelog://HOST:PORT?ca=FILE&token_file=FILE` | a token |
//! | `file:///PATH/client.toml` | the certificate of that profile |
//!
//! The list of hosts is as in the URLs of PostgreSQL and MongoDB, which the crate `url` cannot parse. No error repeats a part of the
//! URL, because a mistake can put the password into any part.

use std::path::PathBuf;

use percent_encoding::percent_decode_str;
use tidelog_wire::address::{Address, Host};

use crate::error::ClientError;
use crate::login::Login;

/// The port of a host that the URL names without one.
const DEFAULT_PORT: u16 = 7400;

/// What a URL says.
#[derive(Debug)]
pub(crate) enum ClusterUrl {
    Profile(PathBuf),
    Hosts {
        /// Each is `host:port`. Never empty.
        addresses: Vec<String>,
        ca: PathBuf,
        login: Option<Login>,
    },
}

impl ClusterUrl {
    pub(crate) fn parse(url: &str) -> Result<Self, ClientError> {
        Self::parse_parts(url).map_err(|reason| ClientError::Url { reason })
    }

    fn parse_parts(url: &str) -> Result<Self, &'static str> {
        if let Some(path) = url.strip_prefix("file://") {
            return Ok(Self::Profile(decoded(path)?.into()));
        }

        let rest =
            url.strip_prefix("tidelog://").ok_or("it begins with neither `tidelog://` nor `file://`")?;
        let (authority, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (mut login, hosts) = match authority.rsplit_once('@') {
            Some((user_info, hosts)) => (Some(password_login(user_info)?), hosts),
            None => (None, authority),
        };
        let addresses = hosts.trim_end_matches('/').split(',').map(address).collect::<Result<_, _>>()?;

        let mut ca = None;
        for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
            match parameter.split_once('=') {
                Some(("ca", path)) if ca.is_none() => ca = Some(decoded(path)?.into()),
                Some(("token_file", path)) if login.is_none() => {
                    login = Some(Login::token_file(decoded(path)?));
                }
                Some(("ca" | "token_file", _)) => return Err("it has two logins or two authorities"),
                Some(_) | None => return Err("it has another parameter than `ca` and `token_file`"),
            }
        }

        let ca = ca.ok_or("it lacks the parameter `ca`, with the file `ca.pem` of the cluster")?;
        Ok(Self::Hosts { addresses, ca, login })
    }
}

fn password_login(user_info: &str) -> Result<Login, &'static str> {
    let (user, password) = user_info.split_once(':').ok_or("it has a user without a password")?;
    Ok(Login::password(decoded(user)?, decoded(password)?))
}

fn address(text: &str) -> Result<String, &'static str> {
    let without_port = || {
        let host: Host = text.trim_start_matches('[').trim_end_matches(']').parse().ok()?;
        Some(Address::new(host, DEFAULT_PORT))
    };
    let address = text.parse::<Address>().ok().or_else(without_port);
    let address = address.ok_or("a host is not valid; a `?` in a password must be written as `%3F`")?;
    Ok(address.to_string())
}

fn decoded(text: &str) -> Result<String, &'static str> {
    Ok(percent_decode_str(text)
        .decode_utf8()
        .map_err(|_| "it is not UTF-8 after percent decoding")?
        .into_owned())
}

#[cfg(test)]
mod tests {
    use tidelog_messages::protocol::LoginProof;

    use super::*;

    #[tokio::test]
    async fn a_url_has_a_login_several_hosts_and_an_authority() {
        let url = "tidelog://al%20ice:p@ss:w%3Frd@one.example,10.0.0.2:9,[::1]/?ca=/etc/my%20ca.pem";
        let Ok(ClusterUrl::Hosts { addresses, ca, login }) = ClusterUrl::parse(url) else { panic!("{url}") };

        assert_eq!(addresses, ["one.example:7400", "10.0.0.2:9", "[::1]:7400"]);
        assert_eq!(ca, PathBuf::from("/etc/my ca.pem"));
        let expected = LoginProof::Password { user: "al ice".to_owned(), password: "p@ss:w?rd".to_owned() };
        assert_eq!(login.unwrap().proof().await.unwrap(), expected);
    }

    #[test]
    fn an_error_says_what_is_wrong_and_never_shows_the_password() {
        for (url, expected) in [
            ("kafka://alice:sesame@host?ca=f", "neither"),
            ("tidelog://alice:sesame@host", "lacks the parameter `ca`"),
            ("tidelog://sesame@host?ca=f", "without a password"),
            ("tidelog://alice:sesame?x@host?ca=f", "%3F"),
            ("tidelog://alice:sesame@?ca=f", "a host is not valid"),
            ("tidelog://alice:sesame@host?ca=f&token_file=t", "two logins"),
            ("tidelog://host?ca=f&password=sesame", "another parameter"),
        ] {
            let error = ClusterUrl::parse(url).unwrap_err().to_string();
            assert!(error.contains(expected) && !error.contains("sesame"), "{error}");
        }
    }
}
