//! Removes secrets from the texts of a bundle.
//!
//! This is the second line of defence. The first is that a bundle reads no key file and no segment, and that nodes log
//! neither passwords nor records. But a configuration or an error of a store may quote a secret.

use regex_lite::Regex;

/// What replaces a secret.
const REMOVED: &str = "REMOVED";
/// Parts of the names of keys and variables whose values are secret.
const SECRET_NAME: &str = "password|passwd|secret|token|credential|signature|authorization|(?:access|account|api|private|sas)[_.-]?key";
/// A shorter value of a variable would match harmless text.
const VALUE_BYTES_MIN: usize = 6;

pub(super) struct Redaction {
    /// The secret is between the first group of a pattern and its second one or its end.
    patterns: Vec<Regex>,
    values: Vec<String>,
}

impl Redaction {
    /// Also removes the values of those `variables` whose names suggest a secret.
    pub(super) fn new(variables: impl Iterator<Item = (String, String)>) -> Result<Self, regex_lite::Error> {
        let name = format!(r"[\w.-]*(?:{SECRET_NAME})[\w.-]*");
        let patterns = [
            r"()-----BEGIN [A-Z ]*PRIVATE KEY-----[A-Za-z0-9+/=\s\\]*(?:-----END [A-Z ]*-----)?".to_owned(),
            // A key command may have any secret, and a master key may be pasted anywhere.
            r"(?i)(key[_-]command[ =])[^\n]*".to_owned(),
            r"()[A-Za-z0-9+/]{43}=".to_owned(),
            // User and password of a URL. A password may contain `/` and `@`.
            r#"(://)[^\s"`]*(@)"#.to_owned(),
            // The query of a URL, which has the signature of a signed one.
            r#"(://[^\s"`?]*\?)[^\s"`\\]*"#.to_owned(),
            format!(r#"(?i)({name}\\?"?\s*[=:]\s*\\?")[^"\\\n]*"#),
            format!(r#"(?i)({name}\s*[=:]\s*')[^'\n]*"#),
            format!(r#"(?i)({name}\s*[=:]\s*)(?:(?:basic|bearer) )?[^\s"'\\,;]+"#),
        ];

        let is_secret = Regex::new(&format!("(?i){SECRET_NAME}"))?;
        let secrets =
            variables.filter(|(name, value)| is_secret.is_match(name) && value.len() >= VALUE_BYTES_MIN);
        Ok(Self {
            patterns: patterns.iter().map(|pattern| Regex::new(pattern)).collect::<Result<_, _>>()?,
            values: secrets.map(|(_, value)| value).collect(),
        })
    }

    pub(super) fn apply(&self, text: &str) -> String {
        let text = self.values.iter().fold(text.to_owned(), |text, value| text.replace(value, REMOVED));
        let replacement = format!("${{1}}{REMOVED}${{2}}");
        let clean = |text: &str| {
            let replace =
                |text: String, pattern: &Regex| pattern.replace_all(&text, replacement.as_str()).into_owned();
            self.patterns.iter().fold(text.to_owned(), replace)
        };
        if text.contains("PRIVATE KEY") {
            return clean(&text);
        }

        // The patterns are slow, and most lines have nothing that they could match.
        let hints = ["://", "pass", "secret", "token", "credential", "signature", "authorization", "key"];
        let line = |line: &str| {
            let lower = line.to_ascii_lowercase();
            if hints.iter().any(|hint| lower.contains(hint)) { clean(line) } else { line.to_owned() }
        };
        text.split_inclusive('\n').map(line).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_go_and_the_rest_stays() {
        let variables = [("AWS_SECRET_ACCESS_KEY", "hunter2hunter2"), ("AWS_REGION", "eu-west-1")];
        let redaction =
            Redaction::new(variables.into_iter().map(|(name, value)| (name.into(), value.into()))).unwrap();
        for (text, expected) in [
            ("s3://bob:a/b@c@bucket/folder failed", "s3://REMOVED@bucket/folder failed"),
            ("GET https://store/a?sv=1&sig=abc: 403", "GET https://store/a?REMOVED 403"),
            ("password = \"two words\" # old", "password = \"REMOVED\" # old"),
            ("key_command = \"get -p \\\"a b\\\"\"\nnode = 1", "key_command REMOVED\nnode = 1"),
            ("sasl.password='two words'", "sasl.password='REMOVED'"),
            ("{\"Session-Token\":\"abc\",\"node\":1}", "{\"Session-Token\":\"REMOVED\",\"node\":1}"),
            ("Authorization: Basic Ym9i, then", "Authorization: REMOVED, then"),
            ("signed with hunter2hunter2 in eu-west-1", "signed with REMOVED in eu-west-1"),
            ("a\n-----BEGIN PRIVATE KEY-----\nMIGH\n-----END PRIVATE KEY-----\nb", "a\nREMOVED\nb"),
            (
                "key = \"../tls/node-0.key\"\nurl = \"s3://bucket/a\"",
                "key = \"../tls/node-0.key\"\nurl = \"s3://bucket/a\"",
            ),
        ] {
            assert_eq!(redaction.apply(text), expected);
        }
    }
}
