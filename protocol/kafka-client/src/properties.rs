//! The syntax of a Kafka client's properties file, as Java and librdkafka write it.
//!
//! Java has escapes and continued lines. librdkafka has neither, so its user and password are literal.
//!
//! Not here: the meaning of the keys, see `security`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use regex_lite::Regex;

/// Keys of librdkafka whose values may have any character.
const LITERAL: [&str; 3] = ["sasl.username", "sasl.password", "sasl.oauthbearer.client.secret"];

/// The keys that nobody has taken yet. It has passwords, so it has no debug output.
pub struct Properties {
    values: BTreeMap<String, String>,
    /// Relative paths start here.
    pub(crate) folder: PathBuf,
}

impl Properties {
    /// The last value of a key holds. Relative paths in values start at `folder`.
    #[must_use]
    pub fn parse(text: &str, folder: &Path) -> Self {
        let mut values = BTreeMap::new();
        let mut lines = text.lines().map(str::trim_start);
        while let Some(line) = lines.next() {
            if line.is_empty() || line.starts_with(['#', '!']) {
                continue;
            }

            let (key, rest) = line.split_at(line.find(['=', ':', ' ', '\t']).unwrap_or(line.len()));
            let rest = rest.trim_start();
            let mut value = rest.strip_prefix(['=', ':']).unwrap_or(rest).to_owned();
            if !LITERAL.contains(&key) {
                while value.chars().rev().take_while(|last| *last == '\\').count() % 2 == 1 {
                    value.pop();
                    value.push_str(lines.next().unwrap_or_default());
                }
                value = unescape(&value);
            }
            values.insert(key.to_owned(), value.trim().to_owned());
        }
        Self { values, folder: folder.to_owned() }
    }

    /// Removes a key, and returns its value, which may be empty.
    pub fn remove(&mut self, key: &str) -> Option<String> {
        self.values.remove(key)
    }

    /// As [`Self::remove`], but an empty value counts as none.
    pub fn take(&mut self, key: &str) -> Option<String> {
        self.remove(key).filter(|value| !value.is_empty())
    }

    /// The remaining keys. A stray line may be a part of a secret, so only words like Kafka's keys count.
    #[must_use]
    pub fn remaining(self) -> Vec<String> {
        let is_key = |key: &String| {
            let is_plain = key.chars().all(|letter| letter.is_ascii_lowercase() || letter == '.');
            is_plain && (key.contains('.') || key == "acks")
        };
        self.values.into_keys().filter(is_key).collect()
    }
}

/// The value of an option in `sasl.jaas.config`, which is `MODULE required NAME="VALUE" …;`.
pub(crate) fn jaas_option(config: &str, name: &str) -> Option<String> {
    jaas_options(config).into_iter().find(|(found, _)| found == name).map(|(_, value)| value)
}

/// All of them, with their names.
pub(crate) fn jaas_options(config: &str) -> Vec<(String, String)> {
    let Ok(option) = Regex::new(r#"(\w+)\s*=\s*(?:"((?:[^"\\]|\\.)*)"|'((?:[^'\\]|\\.)*)'|([^\s;]+))"#)
    else {
        return Vec::new();
    };
    let options = option.captures_iter(config).filter_map(|found| {
        let value = found.get(2).or(found.get(3)).or(found.get(4))?;
        Some((found.get(1)?.as_str().to_owned(), unescape(value.as_str())))
    });
    options.collect()
}

/// Restores the line breaks of a PEM text, which a continued line has lost.
pub(crate) fn pem_lines(value: &str) -> String {
    let lines = |part: &str| {
        if part.starts_with("BEGIN ") || part.starts_with("END ") {
            format!("-----{part}-----\n")
        } else {
            part.split_whitespace().flat_map(|line| [line, "\n"]).collect::<String>()
        }
    };
    value.split("-----").map(lines).collect()
}

fn unescape(text: &str) -> String {
    let mut plain = String::new();
    let mut letters = text.chars();
    while let Some(letter) = letters.next() {
        if letter != '\\' {
            plain.push(letter);
            continue;
        }
        plain.extend(match letters.next() {
            Some('n') => Some('\n'),
            Some('r') => Some('\r'),
            Some('t') => Some('\t'),
            Some('u') => {
                let digits: String = letters.by_ref().take(4).collect();
                u32::from_str_radix(&digits, 16).ok().and_then(char::from_u32)
            }
            other => other,
        });
    }
    plain
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_have_the_escapes_of_java_except_for_the_password_of_librdkafka() {
        let text =
            "# a=0\r\n a.a = 1 \r\nb.b:x\\\n   y\\\\\nc.c \\u00e4\\=\nsasl.password=a\\n=\\\nd.d=\nStray\n";

        let mut properties = Properties::parse(text, Path::new(""));

        for (key, value) in [("a.a", "1"), ("b.b", "xy\\"), ("c.c", "ä="), ("sasl.password", "a\\n=\\")] {
            assert_eq!(properties.take(key).as_deref(), Some(value), "{key}");
        }
        assert_eq!(properties.remaining(), ["d.d"]);
    }

    #[test]
    fn an_option_of_jaas_is_not_found_inside_of_another() {
        let config = r#"a.Module required password = "username=x \"; y" username='b c' token=d;"#;

        let found = ["username", "password", "token", "name"].map(|name| jaas_option(config, name));

        let expected = [Some("b c"), Some("username=x \"; y"), Some("d"), None];
        assert_eq!(found.each_ref().map(Option::as_deref), expected);
    }
}
