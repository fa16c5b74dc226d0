//! Parses the URL of an archive.
//!
//! Stores differ in the characters that they allow in names. In the names of buckets and folders, the parser
//! accepts only the characters that every store supports. Any other character is a typing error, or a store
//! would escape it in a surprising way.
//!
//! An invalid URL may contain a password, so the error shows only a part of the URL.

use std::path::PathBuf;

use crate::objects::ObjectError;

/// Where the objects are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Location {
    Directory(PathBuf),
    S3 { bucket: String },
    Azure { container: String },
    Google { bucket: String },
}

/// A parsed URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Address {
    pub(super) place: Location,
    /// The folder in the bucket. Empty, or ends with `/`.
    pub(super) folder: String,
}

impl Address {
    pub(super) fn parse(url: &str) -> Result<Self, ObjectError> {
        let invalid = |problem: &str| ObjectError::Url { url: shown(url), problem: problem.to_owned() };
        let forms = "expected s3://BUCKET/FOLDER, az://CONTAINER/FOLDER, gs://BUCKET/FOLDER or file:///PATH";
        let (scheme, rest) = url.split_once("://").ok_or_else(|| invalid(forms))?;
        if rest.contains(['@', '?', '#', '%']) {
            return Err(invalid(
                "it contains `@`, `?`, `#` or `%`; set credentials in the environment instead",
            ));
        }
        if scheme == "file" {
            if !rest.starts_with('/') {
                return Err(invalid("the path must be absolute, with three slashes: file:///PATH"));
            }
            return Ok(Self { place: Location::Directory(rest.into()), folder: String::new() });
        }

        let (bucket, folder) = rest.split_once('/').unwrap_or((rest, ""));
        let folder = folder.trim_end_matches('/');
        let is_plain = |name: &str| {
            let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
            !name.is_empty() && name != "." && name != ".." && name.bytes().all(plain)
        };
        if !is_plain(bucket) || !(folder.is_empty() || folder.split('/').all(is_plain)) {
            return Err(invalid("names must consist of ASCII letters, digits, `-`, `_` and `.`"));
        }

        let bucket = bucket.to_owned();
        let place = match scheme {
            "s3" => Location::S3 { bucket },
            "az" => Location::Azure { container: bucket },
            "gs" => Location::Google { bucket },
            _ => return Err(invalid(forms)),
        };
        let folder = if folder.is_empty() { String::new() } else { format!("{folder}/") };
        Ok(Self { place, folder })
    }
}

/// An invalid URL without its part that may be secret.
fn shown(url: &str) -> String {
    match url.find(['@', '?', '#', '%']) {
        None => url.chars().take(200).collect(),
        Some(_) => url.split_once("://").map_or("…".to_owned(), |(scheme, _)| format!("{scheme}://…")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_store_has_its_url() {
        let parse = |url: &str| Address::parse(url).unwrap();
        let s3 = Location::S3 { bucket: "logs".to_owned() };
        assert_eq!(parse("s3://logs"), Address { place: s3.clone(), folder: String::new() });
        assert_eq!(parse("s3://logs/prod/eu/"), Address { place: s3, folder: "prod/eu/".to_owned() });
        assert_eq!(parse("az://logs").place, Location::Azure { container: "logs".to_owned() });
        assert_eq!(parse("gs://logs").place, Location::Google { bucket: "logs".to_owned() });
        assert_eq!(parse("file:///mnt/my archive").place, Location::Directory("/mnt/my archive".into()));
    }

    #[test]
    fn an_invalid_url_is_refused_without_its_secrets() {
        for url in
            ["logs", "s3://", "http://host/x", "file://mnt", "s3://logs//x", "s3://logs/../x", "s3://lögs"]
        {
            assert!(matches!(Address::parse(url), Err(ObjectError::Url { .. })), "{url}");
        }
        for url in ["s3://key:secret@logs/x", "az://logs?sig=secret", "key:secret@host"] {
            let error = Address::parse(url).unwrap_err().to_string();
            assert!(!error.contains("secret"), "{error}");
        }
    }
}
