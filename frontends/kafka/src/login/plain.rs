//! The only message of SASL PLAIN (RFC 4616): `IDENTITY NUL USER NUL PASSWORD`.

use super::LoginDenial;

/// Returns user and password. The identity is empty, or the user again.
pub(super) fn parse(message: &[u8]) -> Result<(String, String), LoginDenial> {
    let text = std::str::from_utf8(message).map_err(|_| LoginDenial::Malformed)?;
    let parts: Vec<&str> = text.splitn(4, '\0').collect();
    match parts[..] {
        [_, "", _] | [_, _, ""] => Err(LoginDenial::Malformed),
        [identity, user, password] if identity.is_empty() || identity == user => {
            Ok((user.to_owned(), password.to_owned()))
        }
        [_, _, _] => Err(LoginDenial::OtherIdentity),
        _ => Err(LoginDenial::Malformed),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_has_three_parts() {
        let parsed = Ok(("alice".to_owned(), "a b".to_owned()));
        assert_eq!(parse(b"\0alice\0a b"), parsed);
        assert_eq!(parse(b"alice\0alice\0a b"), parsed);
        assert_eq!(parse(b"root\0alice\0a b"), Err(LoginDenial::OtherIdentity));
        for wrong in [&b""[..], b"\0alice", b"\0alice\0", b"\0\0a", b"\0alice\0a\0b", b"\0alice\0\xff"] {
            assert_eq!(parse(wrong), Err(LoginDenial::Malformed), "{wrong:?}");
        }
    }
}
